"""Renders the section of docs/compatibility.md that describes Apache BookKeeper's own tests."""

from tests.upstream.expected import DIFFERENCES, NOT_APPLICABLE

_METHOD = """\
## Apache BookKeeper's test suite

`make upstream-tests` runs the released tests of Apache BookKeeper 4.18.0, unchanged, with bkctl processes in
place of the suite's embedded bookies. It needs Linux with user namespaces, a JDK and Maven. An interrupted
run resumes, and a further run repeats only the unexpected failures, because many tests have short deadlines.

- **Selection.** `tests/upstream/classes.py` lists the classes. They cover the client, TLS, SASL, the auditor,
  the replication worker and decommissioning. Many others are omitted, such as those of storage internals, the
  shell, the HTTP server and the auditor's statistics, and those that construct their own bookie. A
  parameterized class runs with one set of parameters.
- **Bookies.** All bookies are bkctl's, except those that a test modifies to inject faults. If a test leaves
  the cluster without `LAYOUT`, the runner creates it, which an Apache bookie would do and bkctl's does not.
- **Autorecovery.** bkctl also replaces the auditor and the replication workers, unless a test uses the Java
  objects inside them. Such a test runs Apache AutoRecovery, and counts only as a test of bookies.
- **Clients.** The client, including `BookKeeperAdmin.decommissionBookie`, is always the Java client.

These tests fail because of deliberate differences:

| Difference | Tests |
|---|---|"""


def render() -> str:
    """Return the section, with the tables of expected.py."""
    rows = [f"| {why} | {', '.join(f'`{test}`' for test in tests)} |" for why, tests in DIFFERENCES.items()]
    excluded = [f"- {why} ({len(tests)})" for why, tests in NOT_APPLICABLE.items()]
    lead = "The result counts neither tests that start no bkctl process, nor those that:"
    return "\n".join([_METHOD, *rows, "", lead, "", *excluded, ""])
