"""Lists the interfaces that a version offers to programs and scripts, one per line.

    python -m tests.released.offered TOP

It prints JSON with a list of lines for each kind. TOP contains that version's golden files, two of which name
the JSON fields and the metrics. The kinds `... must be given` list the required arguments.
"""

import enum
import inspect
import json
import sys
from collections.abc import Iterator
from dataclasses import fields, is_dataclass
from pathlib import Path
from types import ModuleType
from typing import Any, NewType
from unittest import mock

import click
from google.protobuf.descriptor import FieldDescriptor

import bkctl.errors
import bkctl.types
from bkctl.admin.http.autorecovery_routes import AutorecoveryRoutes
from bkctl.admin.http.bookie_routes import BookieRoutes
from bkctl.admin.http.cluster_routes import ClusterRoutes
from bkctl.admin.http.server import HttpServer
from bkctl.admin.v1 import admin_pb2
from bkctl.cli.command_tree import CommandNode, nodes
from bkctl.cli.exit_codes import ExitCode, exit_code_of
from bkctl.cli.options import SHARED_OPTIONS
from bkctl.cli.parameters import choices, spellings, takes_value
from bkctl.client.blocking import BlockingBookKeeper, BlockingLedgerReader, BlockingLedgerWriter
from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.reader import LedgerReader, PollResult
from bkctl.client.recovery import RecoveryReport
from bkctl.client.settings import ClientSettings
from bkctl.client.writer import LedgerWriter
from bkctl.client.writer_adv import LedgerWriterAdv
from bkctl.config.bookie import ALIASES, BookieSettings
from bkctl.monitoring import health_codes
from bkctl.quorum.reads import Entry

GOLDEN_JSON = "tests/golden/data/command_shapes.json"
GOLDEN_METRICS = "tests/unit/admin/metrics.txt"
NEEDS = " must be given"

_LIBRARY = (
    BookKeeper, LedgerWriter, LedgerWriterAdv, LedgerReader, PollResult, RecoveryReport, Entry,
    ClientSettings, BlockingBookKeeper, BlockingLedgerWriter, BlockingLedgerReader,
)  # fmt: skip
_CALLBACKS = {"adds_stored", "add_failed", "channel_lost"}  # channels call these on writers


def offered(top: Path) -> dict[str, list[str]]:
    found = {
        "commands": _commands(),
        f"commands{NEEDS}": _command_needs(),
        "exit codes": (f"{code.name} {code.value}" for code in ExitCode),
        "errors": _errors(),
        "types": _types(),
        f"types{NEEDS}": (line for cls in _classes(bkctl.types) for line in _needed(cls.__name__, cls)),
        "library": (line for cls in _LIBRARY for line in _members(cls)),
        f"library{NEEDS}": (line for cls in _LIBRARY for line in _member_needs(cls)),
        "configuration": (
            *(each.metadata["key"] for each in fields(BookieSettings) if each.metadata),
            *ALIASES,
        ),
        "health codes": health_codes.EXPLANATIONS,
        "HTTP": _routes(),
        "gRPC": _schema(),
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
    """Returns the spellings of visible options that still work although the help omits them."""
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


def _types() -> Iterator[str]:
    for cls in _classes(bkctl.types):
        if issubclass(cls, enum.Enum):
            yield from (f"{cls.__name__}.{member.name} {member.value}" for member in cls)
        else:
            yield from _members(cls)
    yield from (name for name, value in vars(bkctl.types).items() if isinstance(value, NewType))
    yield f"INVALID_ENTRY_ID {bkctl.types.INVALID_ENTRY_ID}"


def _classes(module: ModuleType) -> list[Any]:
    return [
        value
        for value in vars(module).values()
        if getattr(value, "__module__", "") == module.__name__ and inspect.isclass(value)
    ]


def _members(cls: Any) -> Iterator[str]:
    """Yield a class's attributes, its methods, and their parameter names."""
    yield cls.__name__
    for name, value in _public(cls).items():
        yield f"{cls.__name__}.{name}"
        if callable(value):
            yield from (f"{cls.__name__}.{name}({each})" for each in inspect.signature(value).parameters)


def _member_needs(cls: Any) -> Iterator[str]:
    for name, value in _public(cls).items():
        if callable(value):
            yield from _needed(f"{cls.__name__}.{name}", value)


def _needed(name: str, function: Any) -> Iterator[str]:
    for parameter in inspect.signature(function).parameters.values():
        is_variadic = parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
        if parameter.default is parameter.empty and not is_variadic:
            yield f"{name}({parameter.name})"


def _public(cls: Any) -> dict[str, Any]:
    """Return the public members. Dataclass fields map to None instead of their defaults or descriptors."""
    names = [name for name in dir(cls) if not name.startswith("_") and name not in _CALLBACKS]
    found = {name: getattr(cls, name) for name in names if not hasattr(tuple, name)}
    return found | dict.fromkeys((each.name for each in fields(cls)) if is_dataclass(cls) else ())


def _routes() -> Iterator[str]:
    parts = (
        BookieRoutes(mock.Mock(), mock.Mock()),
        ClusterRoutes(mock.Mock()),
        AutorecoveryRoutes(mock.Mock(), mock.Mock()),
    )
    server = HttpServer(mock.Mock(), {path: each for part in parts for path, each in part.handlers.items()})
    app = server._runner.app
    return (route.resource.canonical for route in app.router.routes() if route.resource is not None)


def _schema() -> Iterator[str]:
    """Yield the gRPC schema. Field numbers and types matter on the wire, and names matter to programs."""
    for service in admin_pb2.DESCRIPTOR.services_by_name.values():
        for method in service.methods:
            answer = f"{'stream ' if method.server_streaming else ''}{method.output_type.name}"
            yield f"{service.full_name}/{method.name} {method.input_type.name} {answer}"
    waiting = list(admin_pb2.DESCRIPTOR.message_types_by_name.values())
    while waiting:
        message = waiting.pop()
        waiting.extend(message.nested_types)
        yield from (f"{message.full_name} {each.number} {each.name} {_type(each)}" for each in message.fields)
        for kind in message.enum_types:
            yield from (f"{kind.full_name} {value.number} {value.name}" for value in kind.values)


def _type(field: FieldDescriptor) -> str:
    named = field.message_type or field.enum_type
    name = named.name if named is not None else f"type {field.type}"
    return f"{name}{' repeated' if field.is_repeated else ''}"


def _json_fields(shapes: dict[str, Any]) -> Iterator[str]:
    for command, shape in shapes.items():
        yield f"{command}: kind {shape['kind']}"
        yield from (f"{command}: {key}" for key in shape["keys"])


if __name__ == "__main__":
    json.dump(offered(Path(sys.argv[1])), sys.stdout, indent=0, ensure_ascii=False)
    print()
