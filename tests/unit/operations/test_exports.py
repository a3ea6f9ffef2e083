"""The lazy exports of `bkctl.operations` are those that a type checker sees."""

import ast
import inspect
from importlib import import_module

from bkctl import operations


def test_each_export_is_its_typed_import():
    typed = {
        alias.name: getattr(import_module(node.module), alias.name)
        for node in ast.walk(ast.parse(inspect.getsource(operations)))
        if isinstance(node, ast.ImportFrom) and node.module and node.module.startswith("bkctl.")
        for alias in node.names
    }
    assert {name: getattr(operations, name) for name in operations.__all__} == typed
