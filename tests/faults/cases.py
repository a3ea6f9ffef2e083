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
    "A bookie fails": {
        "F01": (
            "A bookie is killed during adds",
            "The writer continues with the other bookies. After its restart, the bookie has every entry"
            " that it acknowledged.",
        ),
        "F08": (
            "A bookie stalls and then resumes",
            "The writer replaces the bookie, and ignores its late responses.",
        ),
        "F67": (
            "One bookie is much slower than its peers, or all are overloaded",
            "A writer replaces a bookie that keeps delaying it, if a spare bookie satisfies the placement"
            " policy equally well. So that an overload does not cause constant replacements, a client"
            " replaces at most one slow bookie in two minutes. That period doubles while further slow"
            " bookies follow.",
        ),
        "F66": (
            "Bookies restart one after another, and there is no spare bookie",
            "A writer continues for as long as an ack quorum of its bookies is running, unless it uses"
            " deferred sync. A stream stays in its current ledger until a new one can be created.",
        ),
        "F02": (
            "So many bookies are killed that no ack quorum remains",
            "Adds wait or fail. No add is acknowledged without its ack quorum, and no acknowledged entry"
            " is lost.",
        ),
        "F78": (
            "A bookie misses some entries, and their writer is gone",
            "Autorecovery copies the missing entries once the ledger is closed or idle. It does not wait"
            " for a periodic check.",
        ),
    },
    "A writer fails": {
        "F03": (
            "A writer is killed",
            "A recovery closes its ledger at or after the last acknowledged entry. All readers see the"
            " same end.",
        ),
        "F09": (
            "A writer stalls, and resumes after its ledger was recovered",
            "All its further adds fail. No entry beyond the end of the ledger is acknowledged.",
        ),
        "F04": (
            "A recovery is killed at any step",
            "The next recovery closes the ledger, with the same guarantees.",
        ),
        "F30": (
            "Two clients recover a ledger whose writer is still active",
            "The ledger gets exactly one end, because the second recovery adopts the result of the first.",
        ),
        "F33": (
            "A bookie is formatted after a writer was fenced",
            "The writer stays fenced, although the bookie has lost its record of the fence.",
        ),
        "F34": (
            "A fenced ledger is deleted, and its old writer continues",
            "The writer stays fenced, even after the bookie restarts.",
        ),
    },
    "Readers and programs": {
        "F29": (
            "A ledger is re-replicated while a client reads it",
            "The reader switches to the new bookies.",
        ),
        "F76": (
            "Bookies or the metadata store become unavailable while a reader follows an open ledger",
            "The reader returns the entries that it knows to be acknowledged, and waits for the rest.",
        ),
        "F75": (
            "A ledger or a stream has entries of very different sizes",
            "Every reader stays within its memory limit, which is measured in bytes.",
        ),
        "F77": (
            "A program exits, or closes its client, while it still uses readers or writers",
            "Calls from `atexit` handlers and from other threads either work or fail with"
            " `ClientClosedError`. They do not keep the program from exiting.",
        ),
    },
    "The network fails": {
        "F11": (
            "Packets are lost, delayed or reordered",
            "Adds slow down, or the writer replaces a bookie.",
        ),
        "F10": (
            "A writer cannot reach one of its bookies",
            "The writer replaces the bookie, and ignores its late responses.",
        ),
        "F72": (
            "A machine fails without closing its connections",
            "By default, a client closes such a connection after about 10 s, or after 15 s if it was idle,"
            " and looks up the bookie's address again. A bookie closes its connection to a failed client"
            " after 60 s.",
        ),
        "F73": (
            "A name server fails or does not respond",
            "Requests still time out, and a failed lookup is not cached. A starting bookie waits until its"
            " own name resolves.",
        ),
        "F70": (
            "A bookie's address [leads to another bookie](#reused-addresses)",
            "A bkctl client counts none of the wrong bookie's responses, and `health` reports the problem."
            " The client cannot notice it if neither bookie can prove its identity.",
        ),
        "F71": (
            "A Java client recovers a ledger through such an address",
            'If the wrong bookie is bkctl\'s and the ledger does not name it, it responds "unknown". The'
            " recovery then fails instead of truncating the ledger.",
        ),
    },
    "The metadata store fails": {
        "F12": (
            "A writer or its bookies cannot reach the metadata store",
            "Adds continue, even if the writer has been idle since its bookies restarted. They wait for the"
            " store if the writer needs an ensemble change, or if a bookie"
            " [cannot rule out a missed fence](internals/metadata.md#requests-that-wait-for-the-store)."
            " A command whose adds have waited for 60 s without the store ends with an error.",
        ),
        "F79": (
            "The store cannot record an ensemble change, but the remaining bookies are an ack quorum",
            "Acknowledgements pause for at most 0.25 s. Each acknowledged entry has an ack quorum, whether"
            " the change succeeds in the end or not.",
        ),
        "F27": (
            "The store applies a request, but its response is lost",
            "The change is applied only once. The client reports either success or that the outcome is"
            " unknown.",
        ),
        "F28": (
            "A bookie's session with the store expires",
            "The bookie keeps serving, and registers again under the same id.",
        ),
        "F42": (
            "A ledger's metadata is malformed",
            "The error names the node in the store, and never claims that the ledger does not exist. Other"
            " ledgers are unaffected.",
        ),
        "F60": (
            "A ZooKeeper server hangs, or ZooKeeper loses its quorum",
            "Every process moves to another server, or continues when the quorum is back.",
        ),
        "F61": (
            "ZooKeeper is restored from a snapshot while processes are running",
            "All processes reconnect. A bookie whose data is newer than the store exits. Commands that would"
            " act on the absence of a node then fail. No client uses a ledger id that it has used before.",
        ),
        "F86": (
            "A second writer gets the id of an existing ledger",
            "Its adds replace no intact entry, and it fails as if it were fenced; see"
            " [A second writer](admin/older-metadata.md#a-second-writer).",
        ),
        "F84": (
            "An Oxia server dies, freezes or is cut off",
            "Processes that know another server keep their sessions.",
        ),
        "F62": (
            "Oxia elects new leaders",
            "A session survives if the election ends within its timeout. After a longer election, bookies"
            " register again.",
        ),
        "F85": (
            "Oxia's coordinator restarts, a leader moves, or a shard splits",
            "Requests wait. A write that Oxia rejects meanwhile is sent again, and is applied only once."
            " **A split voids all guarantees on Oxia 0.17.1**, which then loses acknowledged writes:"
            " [do not split shards](admin/oxia.md#do-not-split-shards).",
        ),
        "F80": (
            "A shard of Oxia loses its data, or goes back in time",
            "A bookie whose data is newer than the shard exits and deletes nothing. Commands that would"
            " act on the absence of a key fail, and `health` reports the problem.",
        ),
    },
    "The power fails": {
        "F05": (
            "Power fails, and all data that was not synced is lost",
            "No acknowledged entry, fence or explicit last add confirmed is lost.",
        ),
        "F07": (
            "Power fails right after a bookie has confirmed a fence",
            "The ledger is still fenced after the restart.",
        ),
        "F06": (
            "Power fails during a checkpoint of several directories",
            "The bookie restores all acknowledged entries from its journal.",
        ),
        "F13": (
            "A journal file is cut off at any byte of its last records",
            "The bookie replays every group commit before the last one.",
        ),
        "F17": (
            "Some sectors of the last group commit do not reach the disk",
            "The partly written records are not replayed, and do not replace any entry, whatever the"
            " ledger's digest type. If a sector of that last group turns into zeros after its sync, the"
            " bookie cannot distinguish that from a partial write.",
        ),
        "F22": (
            "A compaction is interrupted at any step",
            "No entry is lost, and the next garbage collection continues the work.",
        ),
    },
    "A disk fails, fills up or hangs": {
        "F25": (
            "A disk or a quota fills up, and space is freed later",
            "The bookie becomes read-only, and still serves all entries. It becomes writable again by"
            " itself.",
        ),
        "F26": (
            "Syncs take seconds",
            "Writers are slowed down, so that the waiting adds stay bounded. Adds are rejected only if a"
            " ledger directory [hangs](admin/disks.md#hung-directories).",
        ),
        "F23": (
            "A sync fails once",
            "The affected adds are not acknowledged. The bookie exits with code 5, and replays its journal"
            " at the next start.",
        ),
        "F24": (
            "A write fails or is incomplete",
            "The acknowledged entries remain, and the files stay readable.",
        ),
        "F50": (
            "A ledger directory fails or hangs",
            "The bookie takes the directory offline, and its replicas are restored from other bookies. The"
            ' bookie responds "unknown" for its entries, so no recovery truncates a ledger. The other'
            " directories stay writable, and neither their requests, garbage collection nor a shutdown wait"
            " for it to respond. If it is the last directory, the bookie is instead read-only until the"
            " directory has caught up, and stop checks count the bookie as down.",
        ),
        "F56": (
            "A directory goes offline with entries that it has not flushed, even on all bookies of those"
            " entries",
            "The bookie keeps the journal files that hold these entries. It writes them to the old disk or"
            " to its replacement, whichever comes online.",
        ),
        "F52": (
            "A bookie is killed while a directory goes offline or online",
            "After its restart, the bookie denies none of the directory's entries, and has forgotten no"
            " fence.",
        ),
        "F68": (
            "A journal hangs, or one disk is much slower than its peers",
            "`health` names the disk. If the journal hangs, the bookie is read-only until the journal has"
            " caught up, and stop checks count the bookie as down. Neither overload nor a paused process"
            " makes a bookie read-only.",
        ),
    },
    "A disk is replaced, swapped or restored": {
        "F32": (
            "A bookie's disk is replaced with an empty one",
            "The bookie does not start. With `--accept-empty`, it starts and copies its entries back from"
            " other bookies.",
        ),
        "F53": (
            "Two volumes of a bookie change places",
            "The bookie does not start. It names the paths, and changes nothing.",
        ),
        "F54": (
            "Some or all volumes of a bookie are restored from a snapshot",
            "The bookie copies the missing entries from other bookies. Until it has them, it responds"
            ' "unknown" instead of denying them.',
        ),
        "F51": (
            "A disk that has failed or was replaced comes back with its old data",
            "Its directory stays offline, and neither bkctl nor Apache BookKeeper serves the old data. If"
            " the directory cannot go offline, the bookie does not start.",
        ),
        "F55": (
            "A bookie is killed while it updates its directory labels",
            "At the next start, the bookie still trusts each current directory, and still recognizes a"
            " stale one.",
        ),
    },
    "A file is corrupt": {
        "F18": (
            "Bits flip in an entry log",
            "The client reads the entry from another replica. Other entries are unaffected.",
        ),
        "F20": (
            "Two of an entry's three replicas are corrupt",
            "The reader finds the third. If no replica is intact, reads fail, and a recovery does not cut"
            " the entry off the ledger.",
        ),
        "F69": (
            "A disk corrupts entries repeatedly",
            "`health` names the disk after three incidents in 30 days, even if the bookie has restarted in"
            " between. A restore from a snapshot is not an incident, and an empty replacement disk starts"
            " at zero.",
        ),
        "F21": (
            "Garbage collection meets an entry log whose header or list of ledgers is corrupt",
            "No live entry is deleted.",
        ),
        "F19": (
            "The index points to the wrong location",
            "The read fails with an error. The bookie never denies the entry.",
        ),
        "F57": (
            "A block of an index is corrupt",
            "The affected ledgers are marked as under-replicated, and are moved to other bookies. If an"
            " index cannot be opened at all, only its directory goes offline, provided that the bookie has"
            " another one.",
        ),
        "F15": (
            "An index file is missing, truncated or empty",
            "Either no data is missing, or the bookie does not start. `bkctl index rebuild` recreates the"
            " index.",
        ),
        "F58": (
            "Garbage collection runs with an index that lacks some ledgers or entries",
            "The entry logs that hold them are kept, and `health` reports that.",
        ),
        "F14": (
            "A bit or a sector of a journal becomes corrupt after its sync",
            "Either the bookie does not start and reports the position, or a single entry is corrupt and"
            " fails its digest check. The bookie denies no entry, except in the last group commit, as in"
            " case F17.",
        ),
        "F16": (
            "The log mark is missing, zeroed or ahead of the journal, or its journal file is missing",
            "Without a log mark, the bookie replays the whole journal. With an invalid one, it does not"
            " start.",
        ),
    },
    "A clock is wrong": {
        "F41": (
            "The clock jumps",
            "Timeouts are unaffected, and journal files keep their order.",
        ),
        "F74": (
            "One machine's clock is wrong",
            "Nothing is deleted because it appears older than it is, and the deletion of old data does not"
            " stop permanently.",
        ),
    },
    "Faults during maintenance": {
        "F63": (
            "Several operators take bookies or disks out of service at the same time, or such a command is"
            " killed",
            "Operations are allowed only if they are safe together. If the outcome of a command is"
            " unknown, its bookie stays reserved until the command has ended, the reservation expires, or"
            " an operator releases it.",
        ),
        "F64": (
            "A bookie misses entries during its maintenance",
            "Stop checks do not count this bookie as a replica of those entries, and autorecovery copies"
            " them to it afterwards.",
        ),
        "F65": (
            "A bookie reports lost data during its maintenance, or keeps rejecting the entries that it has"
            " missed",
            "Its ledgers are re-replicated.",
        ),
    },
    "A client misbehaves": {
        "F39": (
            "An add has the wrong master key, which is derived from the ledger's password",
            "The add is rejected, and the ledger is unchanged.",
        ),
        "F38": (
            "The ids in an add are negative, or differ from those in its entry",
            "The add is rejected.",
        ),
        "F35": (
            "A request has an invalid length",
            "The bookie closes the connection immediately. Other clients are unaffected.",
        ),
        "F36": (
            "A request is cut off at any byte",
            "No part of it is stored.",
        ),
        "F37": (
            "A client sends random or mutated messages",
            "The bookie rejects them, or closes the connection. Other clients are unaffected.",
        ),
        "F40": (
            "A client sends nothing, or never reads its responses",
            "It occupies a bounded amount of the bookie's memory, and is disconnected if other clients"
            " need the resources.",
        ),
    },
}
"""Maps each section to its cases, and each case to its fault and guarantee. Common faults come first."""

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
    text = path.read_text()
    if not re.search(r"[fF]\d\d", text):  # most modules name no case, and parsing is slow
        return
    tree = ast.parse(text)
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


if __name__ == "__main__":
    for asked in sys.argv[1:]:
        print(*found_tests()[asked], sep="\n")
