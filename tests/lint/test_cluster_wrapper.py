"""Checks that tests start real bookies through `tests.support.cluster.Cluster`, and not in their own way."""

import re
from pathlib import Path

import pytest

TESTS = Path(__file__).parents[1]
SUITES = ("end_to_end", "faults", "integration", "torture", "upgrade")

_OWN_MECHANISM = re.compile(
    r"""\bBookieProcess\(
      | \bclass[ ]\w*(?:Cluster|Site|World|Relay)\b
      | \bclass[ ]\w+\((?:Cluster|BookieProcess)\)
      | (?:Popen|start_bkctl|\.start)\([^()]*?"bookie",\s*"start"
      | LD_PRELOAD=
    """,
    re.VERBOSE,
)
ALLOWED = {
    "end_to_end/test_standalone.py": ['.start("bookie", "start"'],  # it tests that command
    "torture/cluster.py": ["class Cluster"],  # the network and the client nodes around the wrapper
}


def test_no_suite_has_its_own_cluster_wrapper() -> None:
    found = {
        str(path.relative_to(TESTS)): mechanisms
        for suite in SUITES
        for path in (TESTS / suite).rglob("*.py")
        if (mechanisms := _OWN_MECHANISM.findall(path.read_text()))
    }
    assert found == ALLOWED, "use or extend tests/support/cluster.py; see docs/internals/testing.md"


@pytest.mark.parametrize(
    ("source", "is_forbidden"),
    [
        ("bookie = BookieProcess(uri, home, name)", True),
        ("class SecuredCluster:", True),
        ("class Site(NamedTuple):", True),
        ("class Secured(Cluster):", True),
        ('subprocess.Popen(\n    [*COMMAND, "bookie", "start"]\n)', True),
        ('prefix = ["env", f"LD_PRELOAD={library}"]', True),
        ("def kill(bookie: BookieProcess, cluster: Cluster): ...", False),
        ('rejected = bkctl("bookie", "start")', False),
    ],
)
def test_every_form_of_wrapper_is_recognized(source: str, is_forbidden: bool) -> None:
    assert bool(_OWN_MECHANISM.search(source)) is is_forbidden
