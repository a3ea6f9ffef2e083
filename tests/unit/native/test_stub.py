"""The stub `_loops.pyi` agrees with the extension, and no compiled name bypasses it."""

import ast
import re
from pathlib import Path

import pytest

from bkctl import native
from bkctl.native import extension
from tests.unit.native.registered import register_all_loops

pytestmark = pytest.mark.skipif(extension.JobQueue is None, reason="needs the C extension, on Linux")

DIRECTORY = Path(native.__file__).parent
STUB = ast.parse((DIRECTORY / "_loops.pyi").read_text())


def declarations(scope):
    """Return the functions, classes and annotated variables of a module or class, by name."""
    return {
        node.target.id if isinstance(node, ast.AnnAssign) else node.name: node
        for node in scope.body
        if isinstance(node, ast.AnnAssign | ast.FunctionDef | ast.ClassDef)
    }


def public(names):
    return {name for name in names if not name.startswith("_")}


def declared(kind):
    nodes = declarations(STUB)
    return {name: nodes[name] for name in public(nodes) if isinstance(nodes[name], kind)}


def test_each_compiled_name_has_either_a_python_form_or_a_declaration():
    register_all_loops()
    assert public(declarations(STUB)) == public(vars(native.compiled)) - set(native.python_implementations)


def test_each_class_has_the_declared_methods():
    compiled = {name: public(vars(getattr(native.compiled, name))) for name in declared(ast.ClassDef)}
    assert compiled == {name: public(declarations(node)) for name, node in declared(ast.ClassDef).items()}


def test_each_constant_has_the_declared_type():
    constants = declared(ast.AnnAssign)
    compiled = {name: type(getattr(native.compiled, name)).__name__ for name in constants}
    assert compiled == {name: node.annotation.id for name, node in constants.items()}


def parameters_max(function):
    """Return how many arguments a compiled function takes, which it reports when it gets too many."""
    with pytest.raises(TypeError) as raised:
        function(*[None] * 99)
    count = re.search(r"takes (?:exactly |at most )?(\w+) argument", str(raised.value))[1]
    return int({"no": 0, "one": 1}.get(count, count))


def test_each_function_and_method_takes_the_declared_number_of_arguments():
    for name, node in declared(ast.FunctionDef).items():
        assert parameters_max(getattr(native.compiled, name)) == len(node.args.posonlyargs), name
    for name in ("GroupQueue", "JobQueue"):  # only `prepare_fetch` creates a LocatedFetch
        queue = getattr(native.compiled, name)()
        for method, node in declarations(declared(ast.ClassDef)[name]).items():
            if node.decorator_list:  # a property
                continue
            count = len(node.args.posonlyargs + node.args.args) - 1
            assert parameters_max(getattr(queue, method)) == count, (name, method)


@pytest.mark.parametrize(
    ("source", "protocols"),
    [("serve_reads.c", ["_Directory", "_Ledgers", "_WriteCache"]), ("located_fetch.c", ["_OpenLog"])],
)
def test_the_protocols_have_the_attributes_that_c_reads(source, protocols):
    used = set(re.findall(r"names->(\w+)", (DIRECTORY / source).read_text()))
    attributes = {name for name in used if not name.endswith("_type")}
    assert attributes == {name for each in protocols for name in declarations(declarations(STUB)[each])}


def test_the_module_extension_offers_the_declared_names():
    internal = {"CHECKSUM", "LocatedFetch", "run_callbacks"}
    for name in public(declarations(STUB)) - internal:
        assert getattr(extension, name) is getattr(native.compiled, name), name


def test_no_module_gets_a_compiled_name_without_its_type():
    untyped = re.compile(r"getattr\((native\.)?(compiled|extension)\b")
    modules = [path for path in DIRECTORY.parent.rglob("*.py") if untyped.search(path.read_text())]
    assert modules == [DIRECTORY / "__init__.py"]  # `loop` gives its result the type of the Python form
