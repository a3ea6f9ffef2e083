"""Describes every public name of the released Python modules, as lines that later versions must keep.

    python -m tests.released.python_api

prints the description as JSON: a list of lines for each name. A module's public names are those in its
`__all__`, or else those that it defines without a leading underscore.
"""

import ast
import enum
import functools
import inspect
import json
import logging
import sys
import textwrap
from collections.abc import Callable, Iterator
from dataclasses import fields, is_dataclass
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any, TypeVar

MODULES = (
    "bkctl.errors",
    "bkctl.types",
    "bkctl.client",
    "bkctl.client.blocking",
    "bkctl.client.bookkeeper",
    "bkctl.client.reader",
    "bkctl.client.recovery",
    "bkctl.client.settings",
    "bkctl.client.writer",
    "bkctl.client.writer_adv",
    "bkctl.admin.v1.admin_pb2",
    "bkctl.streams",
    "bkctl.operations",
)
SINGLE_NAMES = ("bkctl.quorum.reads:Entry",)
# Public methods return these classes. Their members are released, but their modules are not.
RETURNED = {
    "BlockingLogReader": "bkctl.streams.blocking",
    "BlockingLogWriter": "bkctl.streams.blocking",
    "Gap": "bkctl.streams.reader_state",
    "Positions": "bkctl.streams.positions",
    "Subscriber": "bkctl.streams.retention",
    "Upkeep": "bkctl.streams.retention",
}
REQUIRED = " is required"

_PROTOCOLS = ("__enter__", "__exit__", "__aenter__", "__aexit__", "__iter__", "__aiter__")
# Applications construct these, and all dataclasses and named tuples. The library constructs the others.
_CONSTRUCTED = ("BlockingBookKeeper", "BlockingBookKeeperAdmin", "BlockingLogNamespace")


def public_names() -> Iterator[str]:
    """Yields `module:name` for each public name of this version, and `:name` for each returned class."""
    for name in MODULES:
        if module := _imported(name):
            yield from (f"{name}:{each}" for each in _defined(module))
    yield from SINGLE_NAMES
    yield from (f":{name}" for name, module in RETURNED.items() if _imported(module))


def describe(public_name: str) -> list[str]:
    """Returns the lines for one of `public_names`. Raises ImportError or AttributeError if it has gone."""
    module, _, name = public_name.partition(":")
    value = getattr(import_module(module or RETURNED[name]), name)
    if module.endswith("_pb2"):  # `offered` describes the schema
        return []
    if inspect.isclass(value):
        return sorted(set(_class(value)))
    if inspect.isfunction(value):
        return sorted(_signature("", value))
    return sorted(f"has key {key}" for key in value) if isinstance(value, dict) else []


def _imported(name: str) -> ModuleType | None:
    try:
        return import_module(name)
    except ModuleNotFoundError:  # a later release added it
        return None


def _defined(module: ModuleType) -> list[str]:
    if hasattr(module, "__all__"):
        return list(module.__all__)
    tree = ast.parse(Path(inspect.getfile(module)).read_text())
    imported = {
        (alias.asname or alias.name).partition(".")[0]
        for node in ast.walk(tree)
        if isinstance(node, ast.Import | ast.ImportFrom)
        for alias in node.names
    }
    return [
        name
        for name, value in vars(module).items()
        if name[0] != "_" and name not in imported and not isinstance(value, TypeVar | logging.Logger)
    ]


def _class(cls: Any) -> Iterator[str]:
    if issubclass(cls, enum.Enum):
        yield from (f".{member.name} = {member.value}" for member in cls)
        return
    if is_dataclass(cls) or issubclass(cls, tuple) or cls.__name__ in _CONSTRUCTED:
        # Settings are passed by keyword: the two first releases already differ in their order.
        by_keyword = cls.__name__ == "ClientSettings"
        yield from (line for line in _signature("", cls) if not (by_keyword and " is argument " in line))
    if is_dataclass(cls):
        yield from (f".{each.name}" for each in fields(cls) if each.name[0] != "_")
    for base in cls.__mro__:
        if not base.__module__.startswith("bkctl."):
            continue
        yield from (f".{name}" for name in _instance_attributes(base))
        for name in vars(base):
            if name[0] != "_" or name in _PROTOCOLS:
                yield f".{name}"
                if name[0] != "_" and inspect.isroutine(member := getattr(cls, name)):
                    yield from _signature(f".{name}", member)


@functools.cache  # finding the source of a class parses its whole module
def _instance_attributes(cls: type) -> list[str]:
    names = []
    for node in ast.walk(ast.parse(textwrap.dedent(inspect.getsource(cls)))):
        match node:
            case ast.Attribute(value=ast.Name(id="self"), ctx=ast.Store(), attr=name) if name[0] != "_":
                names.append(name)
    return names


def _signature(name: str, function: Callable[..., object]) -> Iterator[str]:
    yield f"{name}() is {'a coroutine function' if inspect.iscoroutinefunction(function) else 'synchronous'}"
    parameters = [each for each in inspect.signature(function).parameters.values() if each.name != "self"]
    for position, each in enumerate(parameters, 1):
        if each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD):
            yield f"{name}({'*' if each.kind is each.VAR_POSITIONAL else '**'})"
            continue
        yield f"{name}({each.name})"
        if each.kind is not each.KEYWORD_ONLY:
            yield f"{name}({each.name}) is argument {position}"
        if each.default is each.empty:
            yield f"{name}({each.name}){REQUIRED}"


if __name__ == "__main__":
    json.dump({name: describe(name) for name in sorted(public_names())}, sys.stdout, indent=0)
    print()
