"""Lists the documented interfaces of a version, except for its Python names, one per line.

    python -m tests.released.offered TOP

It prints JSON with a list of lines for each kind. TOP contains that version's golden files, two of which name
the JSON fields and the metrics. The kind `commands must be given` lists the required arguments.
"""

import inspect
import json
import sys
from collections.abc import Iterator
from dataclasses import fields
from pathlib import Path
from typing import Any
from unittest import mock

import click

import bkctl.errors
from bkctl.admin.http.autorecovery_routes import AutorecoveryRoutes
from bkctl.admin.http.bookie_routes import BookieRoutes
from bkctl.admin.http.cluster_routes import ClusterRoutes
from bkctl.admin.http.server import HttpServer
from bkctl.cli.command_tree import CommandNode, nodes
from bkctl.cli.exit_codes import ExitCode, exit_code_of
from bkctl.cli.options import SHARED_OPTIONS
from bkctl.cli.parameters import choices, spellings, takes_value
from bkctl.config.bookie import ALIASES, BookieSettings
from bkctl.monitoring import health_codes

GOLDEN_JSON = "tests/golden/data/command_shapes.json"
GOLDEN_METRICS = "tests/unit/admin/metrics.txt"
REQUIRED = "commands must be given"


def offered(top: Path) -> dict[str, list[str]]:
    found = {
        "commands": _commands(),
        REQUIRED: _command_needs(),
        "exit codes": (f"{code.name} {code.value}" for code in ExitCode),
        "errors": _errors(),
        "configuration": (
            *(each.metadata["key"] for each in fields(BookieSettings) if each.metadata),
            *ALIASES,
        ),
        "health codes": health_codes.EXPLANATIONS,
        "HTTP": _routes(),
        "JSON": _json_fields(json.loads((top / GOLDEN_JSON).read_text())),
        "metrics": (top / GOLDEN_METRICS).read_text().splitlines(),
    }
    return {kind: sorted(lines) for kind, lines in found.items()}


def _commands() -> Iterator[str]:
    for node in nodes():
        yield node.line
        for option in [*node.options, *_hidden_aliases(node), *(() if node.path else SHARED_OPTIONS)]:
            for spelling in spellings(option):
                yield f"{node.line} {spelling}{' VALUE' if takes_value(option) else ''}"
                yield from (f"{node.line} {spelling} {choice}" for choice in choices(option))
        for argument in node.arguments:
            yield from (f"{node.line} {choice}" for choice in choices(argument))


def _hidden_aliases(node: CommandNode) -> list[click.Option]:
    """Return the aliases of visible options, which the manual lists although the help omits them."""
    visible = {option.name for option in node.options}
    return [p for p in node.command.params if isinstance(p, click.Option) and p.hidden and p.name in visible]


def _command_needs() -> Iterator[str]:
    """Yield the required options and arguments. Arguments go by position, because their names may change."""
    for node in nodes():
        yield from (f"{node.line} {spellings(option)[0]}" for option in node.options if option.required)
        yield from (f"{node.line} argument {position}" for position in _required_arguments(node))


def _required_arguments(node: CommandNode) -> Iterator[int]:
    return (position for position, argument in enumerate(node.arguments, 1) if argument.required)


def _errors() -> Iterator[str]:
    for name, value in vars(bkctl.errors).items():
        if not inspect.isclass(value) or not issubclass(value, bkctl.errors.BkctlError):
            continue
        yield f"{name} exit code {exit_code_of(value('what happened'))}"
        yield from (f"{name} is {base.__name__}" for base in value.__mro__[1:-2])
        if issubclass(value, bkctl.errors.BookKeeperError):
            yield f"{name}.code {value.code}"
            yield f"{name}.retriable {value.retriable}"


def _routes() -> Iterator[str]:
    parts = (
        BookieRoutes(mock.Mock(), mock.Mock()),
        ClusterRoutes(mock.Mock()),
        AutorecoveryRoutes(mock.Mock(), mock.Mock()),
    )
    server = HttpServer(mock.Mock(), {path: each for part in parts for path, each in part.handlers.items()})
    app = server._runner.app
    return (route.resource.canonical for route in app.router.routes() if route.resource is not None)


def _json_fields(shapes: dict[str, Any]) -> Iterator[str]:
    for command, shape in shapes.items():
        yield f"{command}: kind {shape['kind']}"
        yield from (f"{command}: {key}" for key in shape["keys"])


if __name__ == "__main__":
    json.dump(offered(Path(sys.argv[1])), sys.stdout, indent=0, ensure_ascii=False)
    print()
