"""Describes every Python name that the manual documents, as lines that later versions must keep.

    python -m tests.released.python_api TOP

prints the description as JSON: a list of lines for each name on TOP's page of the Python API. A module's
public names are those in its `__all__`, or else those that it defines without a leading underscore.
"""

import ast
import enum
import functools
import inspect
import json
import logging
import pkgutil
import re
import sys
import textwrap
from collections.abc import Callable, Iterator
from dataclasses import fields, is_dataclass
from pathlib import Path
from types import ModuleType
from typing import Any, TypeVar

PAGE = "docs/reference/python-api.md"
REQUIRED = " is required"

_PROTOCOLS = ("__enter__", "__exit__", "__aenter__", "__aexit__", "__iter__", "__aiter__")
# Applications construct these, and all dataclasses and named tuples. The library constructs the others.
_CONSTRUCTED = (
    "BlockingBookKeeper",
    "BlockingBookKeeperAdmin",
    "BlockingLogNamespace",
    "BlockingTemporaryCluster",
    "StatisticsCollector",
    "TemporaryCluster",
)


def public_names(top: Path) -> Iterator[str]:
    """Yields the full name of everything that the page of the Python API expands."""
    for name in re.findall(r"^::: (\S+)", (top / PAGE).read_text(), re.MULTILINE):
        if inspect.ismodule(value := pkgutil.resolve_name(name)):
            yield from (f"{name}.{each}" for each in _defined(value))
        else:
            yield name


def describe(public_name: str) -> list[str]:
    """Returns the lines for one of `public_names`. Raises ImportError or AttributeError if it has gone."""
    value = pkgutil.resolve_name(public_name)
    if inspect.isclass(value):
        return sorted(set(_class(value)))
    if inspect.isfunction(value):
        return sorted(_signature("", value))
    return sorted(f"has key {key}" for key in value) if isinstance(value, dict) else []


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
        by_keyword = cls.__name__ == "ClientSettings"  # the manual gives its fields no order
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
    json.dump(
        {name: describe(name) for name in sorted(public_names(Path(sys.argv[1])))}, sys.stdout, indent=0
    )
    print()
