"""Extracts the description of each setting from its attribute docstring, as the settings reference does."""

import ast
import inspect
import re
from dataclasses import is_dataclass
from textwrap import dedent

_LINK = re.compile(r"\[([^]]+)]\([^)]+\)")


def setting_descriptions(settings: type, *, links: bool = False) -> dict[str, str]:
    """Map each field of a settings class, including inherited ones, to its description.

    Links to the manual work only inside it, so without `links` just their text remains.
    """
    found: dict[str, str] = {}
    for each in settings.__mro__:
        if is_dataclass(each):
            found |= _own_effects(each)
    return found if links else {name: _LINK.sub(r"\1", text) for name, text in found.items()}


def _own_effects(settings: type) -> dict[str, str]:
    (body,) = ast.parse(dedent(inspect.getsource(settings))).body
    assert isinstance(body, ast.ClassDef)
    found = {}
    for statement, below in zip(body.body, body.body[1:], strict=False):
        if isinstance(statement, ast.AnnAssign) and isinstance(statement.target, ast.Name):
            said = isinstance(below, ast.Expr) and isinstance(below.value, ast.Constant)
            text = str(below.value.value) if said else ""  # type: ignore[attr-defined]
            found[statement.target.id] = " ".join(text.split())
    return found
