"""The bookie keeps the structure on which its isolation of disks and its safety checks rest."""

import ast
from pathlib import Path

import bkctl

ROOT = Path(bkctl.__file__).parent
MODULES = {
    str(path.relative_to(ROOT)): ast.parse(path.read_text())
    for part in ("server/**/*.py", "storage/**/*.py", "admin/**/*.py", "daemon.py")
    for path in ROOT.glob(part)
}


def modules_with(matches):
    return {name for name, tree in MODULES.items() if any(map(matches, ast.walk(tree)))}


def name_of(node):
    return node.attr if isinstance(node, ast.Attribute) else getattr(node, "id", None)


def calls(*names):
    return lambda node: isinstance(node, ast.Call) and name_of(node.func) in names


def test_one_module_hands_work_from_the_event_loop_to_threads():
    assert modules_with(lambda node: name_of(node) in ("run_in_executor", "to_thread")) == {
        "storage/pools.py"
    }


def test_no_object_calls_hasattr_on_itself():
    def asks(node):
        return calls("hasattr")(node) and name_of(node.args[0]) == "self"

    assert modules_with(asks) == set()


def test_no_constructor_declares_an_attribute_without_setting_it():
    def declares(node):
        return (
            isinstance(node, ast.AnnAssign) and isinstance(node.target, ast.Attribute) and node.value is None
        )

    # That module has an asyncio protocol, which receives its transport after its construction.
    assert modules_with(declares) == {"admin/tls.py"}


def test_only_its_slot_changes_the_state_of_a_directory():
    flags = (
        "offline",
        "accepts_adds",
        "accepts_recovery_adds",
        "confirms_recovery_adds",
        "unresponsive",
        "rejects_when_full",
    )

    def writes_flag(node):
        return isinstance(node, ast.Attribute) and node.attr in flags and isinstance(node.ctx, ast.Store)

    assert modules_with(writes_flag) == {"server/directories/slot.py"}
    assert modules_with(calls("install_stand_in", "ignore", "expect")) == {"server/directories/slot.py"}
