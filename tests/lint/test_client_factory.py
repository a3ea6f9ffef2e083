"""Only the factory builds clients, so that no feature can forget credentials or placement."""

import ast
from pathlib import Path

import pytest

import bkctl

_PACKAGE = Path(bkctl.__file__).parent
_FACTORY = "client/factory.py"
_ALLOWED = {  # a call, and the only modules that may make it; `BookKeeper.connect` uses the factory
    "BookKeeper": (),
    "BookKeeper.over": ("client/bookkeeper.py",),  # `client_over`, with the factory's settings
    "ClientSettings": (_FACTORY,),
    "UnplaceableSettings": (_FACTORY,),
    "MetadataStore": ("cli/shared/pulsar_stores.py",),  # wraps a tree of the factory that has no cluster
    "MetadataStore.open": (_FACTORY,),
    "make_tree": (_FACTORY, "metadata/store.py"),
    "ZooKeeperTree": (),
    "BookieWatcher": (),
    "BookieWatcher.of": ("client/bookkeeper.py", "client/repair/peers.py"),
    "BookieChannel": ("client/transport/pool.py",),
    "set_process_credentials": (_FACTORY,),
    "show_in_process": ("client/transport/handshake.py",),
}


def _forbidden_calls(module: str, source: str) -> list[str]:
    nodes = list(ast.walk(ast.parse(source)))
    aliases = {node.asname: node.name for node in nodes if isinstance(node, ast.alias) and node.asname}
    found = []
    for node in nodes:
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Name | ast.Attribute):
            names = [aliases.get(name, name) for name in ast.unparse(node.func).split(".")]
            calls = {names[-1], ".".join(names[-2:])}
            found += [
                f"{module}:{node.lineno}: {c}" for c in calls if module not in _ALLOWED.get(c, (module,))
            ]
    return found


def test_no_other_module_builds_a_client_or_a_metadata_session() -> None:
    found = [
        call
        for path in sorted(_PACKAGE.rglob("*.py"))
        for call in _forbidden_calls(path.relative_to(_PACKAGE).as_posix(), path.read_text())
    ]
    assert found == [], "use bkctl.client.factory"


@pytest.mark.parametrize(
    "source",
    ["ClientSettings()", "store.MetadataStore.open(uri)", "from a import BookKeeper as B\nB.over(store, s)"],
)
def test_the_check_finds_a_module_that_bypasses_the_factory(source: str) -> None:
    assert len(_forbidden_calls("cli/new.py", source)) == 1
