"""The numbered fault cases, and the tests that cover each of them.

A test covers a case if it has `@pytest.mark.fault("F18")`, directly or through `pytestmark`, or if its
docstring or name contains the number (`F18`, `test_f18_...`). Simulator scenarios are named `f04-...`, and
torture cases use `@case("F18", ...)`. `pytest -k F18` runs the tests with the marker.
"""

import ast
import re
import sys
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path

TESTS = Path(__file__).parents[1]

SECTIONS = {
    "Processes and connections": {
        "F01": (
            "A bookie is killed during adds",
            "Adds continue. The entries that it acknowledged are present after its restart.",
        ),
        "F02": (
            "So many bookies are killed that no ack quorum remains",
            "Adds wait or fail. No add is acknowledged falsely, and no acknowledged entry is lost.",
        ),
        "F03": (
            "A writer is killed",
            "Its ledger closes at or after the last acknowledged entry. All readers see the same end.",
        ),
        "F04": ("A recovery is killed at any step", "The next recovery closes the ledger by the same rules."),
        "F08": ("A bookie stalls and then resumes", "The writer replaces it and ignores its late responses."),
        "F09": (
            "A writer stalls and resumes after a recovery",
            "All its later adds fail. No entry after the end of the ledger is acknowledged.",
        ),
        "F10": (
            "A writer is partitioned from one bookie",
            "The writer replaces the bookie and ignores its late responses.",
        ),
        "F11": ("Packets are lost, delayed or reordered", "Adds slow down, or the writer replaces a bookie."),
        "F66": (
            "Bookies restart one after another, and none is spare",
            "A writer continues while an ack quorum is running, unless it uses deferred sync. A stream keeps"
            " its log segment until a new ledger can be created.",
        ),
        "F67": (
            "One bookie is much slower than its peers, or all are overloaded",
            "A writer replaces a bookie that keeps delaying it if a spare one keeps the placement. A client"
            " replaces at most one slow bookie in two minutes, and that period doubles while others follow.",
        ),
        "F29": (
            "A ledger is re-replicated while it is being read",
            "The reader switches to the new bookies.",
        ),
        "F30": (
            "Two clients recover a ledger whose writer is still active",
            "The ledger has one end. The second recovery adopts the result of the first.",
        ),
        "F75": (
            "A ledger or a stream has entries of very different sizes",
            "The memory of every reader stays within its limit in bytes.",
        ),
        "F76": (
            "Bookies or the metadata store are unavailable under a follower",
            "The follower returns the entries that are known to be confirmed, and waits for the rest.",
        ),
        "F77": (
            "A program exits, or closes its client, while its handles are in use",
            "Calls work in `atexit` handlers and other threads, or fail with `ClientClosedError`. The program"
            " exits.",
        ),
        "F78": (
            "A bookie misses entries, and their writer is gone",
            "Autorecovery restores the replicas once the ledger is closed or idle, without a periodic check.",
        ),
    },
    "Addresses, names and clocks": {
        "F70": (
            "A bookie's address leads to another bookie",
            "A bkctl client counts none of its responses, and `health` reports it. The client cannot notice"
            " if neither bookie can prove its identity.",
        ),
        "F71": (
            "A Java client recovers a ledger at such an address",
            'A bkctl bookie that the ledger does not name responds "unknown", so the recovery fails'
            " instead of truncating the ledger.",
        ),
        "F72": (
            "A machine fails without closing its connections",
            "By default, a client closes a silent connection after about 10 s, or 15 s if it is idle, and"
            " looks up the bookie again. A bookie closes its side after 60 s.",
        ),
        "F73": (
            "A name server fails or does not respond",
            "Timeouts still apply, and no failed lookup is remembered. A starting bookie waits for its name.",
        ),
        "F74": (
            "One machine's clock is wrong",
            "No young data is deleted, and no retention stops permanently.",
        ),
    },
    "Metadata": {
        "F79": (
            "The store cannot write during an ensemble change that the adds do not need",
            "Acknowledgements pause for at most 0.25 s. Each entry has an ack quorum whatever the outcome of"
            " the change.",
        ),
        "F12": (
            "A writer is partitioned from the metadata store",
            "Adds continue until an ensemble change is needed, and then wait for the store.",
        ),
        "F27": (
            "The store applies a request, but the response is lost",
            "The change is applied once. The client reports success or an unknown outcome.",
        ),
        "F28": (
            "A bookie's session expires",
            "The bookie keeps serving and registers again under the same id.",
        ),
        "F60": (
            "A ZooKeeper server hangs, or the ensemble loses its quorum",
            "Every process moves to another server, or continues when the quorum is back.",
        ),
        "F61": (
            "ZooKeeper is restored from a snapshot under running processes",
            "All reconnect. Bookies with newer data exit, and no client repeats one of its ledger ids.",
        ),
        "F62": (
            "Oxia elects new leaders",
            "Sessions survive an election within their timeout. After a longer one, bookies register again.",
        ),
        "F80": (
            "A shard of Oxia loses its data or goes back in time",
            "Bookies with newer data exit and delete nothing, commands that rely on a missing key refuse,"
            " and `health` reports it. A split raises no alarm.",
        ),
        "F84": (
            "An Oxia server dies, freezes or is partitioned",
            "Processes that know another server keep their sessions.",
        ),
        "F85": (
            "Oxia's coordinator restarts, a leader moves or a shard splits",
            "Requests wait, and a rejected write is applied once.",
        ),
        "F33": ("A bookie is formatted after a writer was fenced", "The writer stays fenced."),
        "F34": (
            "A fenced ledger is deleted, and its old writer continues",
            "The writer stays fenced, even after the bookie restarts.",
        ),
        "F42": (
            "A ledger's metadata is malformed",
            "The error names the node and never reports a missing ledger. Other ledgers are unaffected.",
        ),
    },
    "Power and disks": {
        "F05": (
            "Power fails, and unsynced data is lost",
            "No acknowledged entry, fence or explicit LAC is lost.",
        ),
        "F06": (
            "Power fails around a checkpoint of several directories",
            "The journal replay restores all acknowledged entries.",
        ),
        "F07": ("Power fails right after the response to a fence", "The fence persists."),
        "F22": (
            "A compaction is interrupted at any step",
            "No entry is lost, and the next garbage collection continues the work.",
        ),
        "F23": (
            "A sync fails once",
            "The affected adds are not acknowledged. The bookie exits with code 5 and replays the"
            " journal at its next start.",
        ),
        "F24": (
            "A write fails or is incomplete",
            "Acknowledged entries remain, and the files stay readable.",
        ),
        "F25": (
            "A disk or a quota fills up and is freed later",
            "The bookie becomes read-only, serves all entries, and becomes writable again automatically.",
        ),
        "F26": ("Syncs take seconds", "Writers wait, within bounds. No add is rejected."),
        "F32": (
            "A bookie's disk is replaced with an empty one",
            "The bookie does not start. With `--accept-empty`, it copies its entries back.",
        ),
        "F50": (
            "A ledger directory fails or hangs",
            "It goes offline, and denies no entry. The others stay writable, and its replicas are restored."
            " Garbage collection, a shutdown and the requests of other directories do not wait for it. If it"
            " is the last one, the bookie is read-only until it has caught up, and stop checks count it as"
            " down.",
        ),
        "F68": (
            "A journal hangs, or one disk is much slower than its peers",
            "A bookie with a stuck journal is read-only until that catches up, and stop checks do not count"
            " it. `health` names the disk. Neither overload nor a paused process makes a bookie read-only.",
        ),
        "F69": (
            "A disk corrupts entries repeatedly",
            "`health` names it after three incidents in 30 days, also across restarts. A rollback does not"
            " count, and an empty replacement starts at zero.",
        ),
        "F51": (
            "A failed or replaced disk comes back with old data",
            "It stays offline, and neither bkctl nor Apache BookKeeper serves it. If it cannot go offline,"
            " the bookie does not start.",
        ),
        "F52": (
            "A bookie is killed while a directory goes offline or online",
            "No entry is denied, and no fence is forgotten.",
        ),
        "F53": (
            "Two volumes of a bookie change places",
            "The bookie does not start, names the paths, and changes nothing.",
        ),
        "F54": (
            "Some or all volumes of a bookie are restored from a snapshot",
            "The bookie denies no entry of their ledgers, and copies the missing ones from other bookies.",
        ),
        "F55": (
            "A bookie is killed while it updates its directory labels",
            "A current directory is still trusted, and a stale one is still recognized.",
        ),
        "F56": (
            "A directory goes offline with unflushed entries, even on all their bookies",
            "Their journal files are retained, and the old disk or its replacement receives the entries.",
        ),
        "F41": ("The clock jumps", "Timeouts are unaffected, and journal files keep their order."),
    },
    "Corrupt files": {
        "F13": (
            "A journal is truncated at any byte of its last records",
            "Every group commit before the last one is replayed.",
        ),
        "F14": (
            "A bit or a sector of a journal is corrupt after its sync",
            "The bookie does not start and reports the position, or one entry is corrupt and fails"
            " its digest check. No entry is denied, except as in F17.",
        ),
        "F15": (
            "An index file is missing, truncated or empty",
            "The bookie does not start, or no data is missing. `bkctl index rebuild` recreates the index.",
        ),
        "F58": (
            "A garbage collection runs with an index that lacks ledgers or entries",
            "Their entry logs are kept, and `health` reports that.",
        ),
        "F57": (
            "A block of an index is corrupt",
            "The affected ledgers are marked as under-replicated and moved. An index that cannot be opened"
            " takes only its directory offline, if the bookie has another one.",
        ),
        "F16": (
            "The log mark is missing, zeroed or ahead of the journal, or its journal file is missing",
            "Without a mark, the bookie replays everything. With an invalid mark, it does not start.",
        ),
        "F17": (
            "Any sectors of the last group commit do not reach the disk",
            "Torn records are not replayed and replace no entry, with any digest type. A sector of that"
            " group that turns into zeros after its sync is indistinguishable from a torn one.",
        ),
        "F18": (
            "Bits flip in an entry log",
            "The entry is read from another replica. Other entries are unaffected.",
        ),
        "F19": (
            "The index points to the wrong location",
            'The read fails with an error, never with "no such entry".',
        ),
        "F20": (
            "Two of three replicas are corrupt",
            "The reader finds the third. Without an intact replica, reads fail and recovery does not"
            " truncate the entry.",
        ),
        "F21": (
            "Garbage collection meets an entry log with a corrupt header or ledgers map",
            "No live entry is deleted.",
        ),
    },
    "Maintenance": {
        "F63": (
            "Operators take replicas out of service at the same time, or a command is killed",
            "Only a safe set of operations is granted. A command with an unknown outcome keeps its"
            " reservation until it has ended, expires or is released.",
        ),
        "F64": (
            "A bookie misses entries during its maintenance",
            "The stop check does not count them as replicas, and autorecovery copies them afterwards.",
        ),
        "F65": (
            "A bookie reports a loss during its maintenance, or keeps rejecting its missing entries",
            "Its ledgers are re-replicated.",
        ),
    },
    "Requests": {
        "F35": (
            "A frame has an invalid length",
            "Its connection is closed immediately. Other clients are unaffected.",
        ),
        "F36": ("A frame is truncated at any byte", "No part of it is stored."),
        "F37": (
            "Messages are random or mutated",
            "They are rejected, or their connection is closed. Other clients are unaffected.",
        ),
        "F38": ("The ids of a request are negative or differ from its entry's", "The add is rejected."),
        "F39": ("The master key is wrong", "The add is rejected, and the ledger is unchanged."),
        "F40": (
            "A client sends nothing, or never reads its responses",
            "It holds a bounded amount of memory, and is disconnected if other clients need the resources.",
        ),
    },
}
"""Maps each section to its cases, and each case to its fault and guarantee."""

CASES = sorted(case for cases in SECTIONS.values() for case in cases)

_NUMBER = re.compile(r"\bF([0-3][0-9]|4[0-2])\b")
_NAME = re.compile(r"(?:^|[_-])f([0-3][0-9]|4[0-2])[_-]")


@cache
def found_tests() -> dict[str, list[str]]:
    """Map each case to its tests, as `path::name` relative to `tests`."""
    found: dict[str, list[str]] = {case: [] for case in CASES}
    for path in sorted(TESTS.rglob("test_*.py")):
        for name, cases in _cases_of_module(path):
            for case in sorted(cases):
                found[case].append(f"{path.relative_to(TESTS)}::{name}")
    for path in sorted(TESTS.glob("torture/*.py")):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                for case in _cases_of(node.decorator_list, "case") & set(CASES):
                    found[case].append(f"{path.relative_to(TESTS)}::{node.name}")
    for path in sorted(TESTS.glob("sim/scenarios/*.txt")):
        for number in _NAME.findall(path.name):
            found[f"F{number}"].append(f"{path.relative_to(TESTS)}")
    return found


def _cases_of_module(path: Path) -> Iterator[tuple[str, set[str]]]:
    """Yield the name and the cases of each test that covers at least one case."""
    tree = ast.parse(path.read_text())
    of_all: set[str] = set()
    for statement in tree.body:
        if isinstance(statement, ast.Assign) and ast.unparse(statement.targets[0]) == "pytestmark":
            of_all |= _cases_of([statement.value], "pytest.mark.fault")
    for node in ast.walk(tree):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name.startswith("test_"):
            cases = of_all | _cases_of(node.decorator_list, "pytest.mark.fault")
            cases |= {f"F{number}" for number in _NUMBER.findall(ast.get_docstring(node) or "")}
            cases |= {f"F{number}" for number in _NAME.findall(node.name)}
            if cases:
                yield node.name, cases


def _cases_of(expressions: Iterable[ast.expr], name: str) -> set[str]:
    """Return the constant arguments of all calls of `name` in the expressions."""
    return {
        argument.value
        for expression in expressions
        for call in ast.walk(expression)
        if isinstance(call, ast.Call) and ast.unparse(call.func) == name
        for argument in call.args
        if isinstance(argument, ast.Constant)
    }


_HEAD = """\
# Guarantees

- An add is acknowledged only after an ack quorum of bookies has synced the entry. With deferred sync, this
  holds when the ledger is forced.
- An acknowledged entry stays readable until its ledger is deleted. If too many of its bookies are
  unavailable, reads and recoveries fail; they do not truncate the ledger.
- All readers see the same entries and, once the ledger is closed, the same end.
- After a recovery, the old writer cannot add entries.

The tables show the behaviour under each fault, and the [design](../DESIGN.md#invariants) lists the underlying
invariants.
"""
_TAIL = """
## Reused addresses

An address can pass from one bookie to another, for example while DNS still returns the record of a deleted
pod. A bkctl client therefore asks for the bookie id and the cluster on each new connection. Apache BookKeeper
and bkctl 0.4 or earlier cannot give this proof, so the protection depends on both bookies:

| The intended bookie | The bookie at its address | Its responses count |
|---|---|---|
| Any | Gives the proof | Never |
| Is registered as giving the proof | Gives no proof | Never |
| Is not registered | Gives no proof | Not in a recovery, nor if the last known registration required it |
| Is registered without the proof | Gives no proof | Yes |

Java clients and bkctl 0.4 never ask, and no client asks a bookie of Apache BookKeeper before 4.11. On such a
connection, a bkctl bookie refuses to deny an entry to a fencing read unless the ledger names it for that
entry. The recovery then fails instead of truncating the ledger. If the metadata store does not respond within
4 s, the bookie also refuses, and the recovery must be repeated. These cases remain unprotected:

- The bookie at the address is Apache BookKeeper's, or bkctl 0.4 or earlier.
- The two bookies are in the same write set, so that one of them is counted twice, for a denial or an add.
- A recovery's own adds are stored by the wrong bookie. Autorecovery restores the missing replicas.
- A bookie of another cluster fences its own ledger with the same id and password.
- The Java client is so old that its recovery reads do not fence, or `bkctl.checkFirstAdds` is `false`.

TLS with host name verification protects every client, if each bookie has a certificate for its own name.

## Storage fault model

A bookie responds "no such entry" only if its directories have proved that they hold everything that it has
acknowledged. Any journal, ledger or index volume may:

- fail, fill up, disappear, or return corrupt data;
- keep any subset of its unsynced sectors in a power cut;
- be mounted in the place of another one, or come back after it was replaced;
- go back to an earlier state, alone or together with the others.

bkctl assumes that a completed sync is durable, that a 512-byte sector is written atomically, and that a
snapshot shows one instant of its volume. [Directory labels](admin/disks.md#swapped-and-stale-disks) reveal a
rollback, except in these cases:

| Rollback | Writes that can be missing unnoticed |
|---|---|
| After a crash, to a snapshot that is younger than the last label update | At most the last 10 s |
| The same, while a disk in service is full | Those since the last checkpoint before it filled |
| Of all volumes, after the bookie stopped during a metadata outage | Those since the outage began |
| Of all volumes, with a metadata store that is at least as old | All since the snapshot |
| Within a run of Apache BookKeeper, a release without labels or an offline repair | Those of that run |

After such a rollback, delete `current/bkctl-label` in the journal directories, so that the next start puts
all ledgers in limbo. If there are no labels, start the bookie on empty directories instead.

Journals of Apache BookKeeper and of older releases have no commit records. In these, a torn entry without a
digest is stored, and a corrupt id can hide an entry. Stop such a bookie cleanly before you replace it.

## How the guarantees are tested

Each case has tests that inject the fault. `python -m tests.faults.cases F18` lists them, `pytest -k F18` runs
those that carry the marker, and `make torture` runs those with real processes. Two exhaustive tests add to
these:

- `python -m tests.measurements.crash_points` cuts the power at every disk operation in turn, and restarts the
  bookie from each of five states in which the disk could be left (4,200 restarts).
- `BKCTL_FULL_DISK_CYCLES=10 pytest -s tests/integration/test_full_disk.py` fills and frees a 64 MiB disk ten
  times under one bookie, which becomes writable again after 1 to 7 s.

<!-- Generated by `make faults-page` from tests/faults/cases.py. -->
"""


def page() -> str:
    """Return the text of docs/guarantees.md."""
    parts = [_HEAD]
    for title, cases in SECTIONS.items():
        parts.append(f"\n## {title}\n\n| Case | Fault | Guarantee |\n|---|---|---|\n")
        parts += [f"| {case} | {happens} | {holds} |\n" for case, (happens, holds) in cases.items()]
    return "".join([*parts, _TAIL])


if __name__ == "__main__":
    for asked in sys.argv[1:]:
        print(*found_tests()[asked], sep="\n")
    if not sys.argv[1:]:
        print(page(), end="")
