"""Lists each changing command with its preview, its state after a kill, and what `undo` restores.

`make changes-page` copies the table into docs/reference/changes.md, and
test_changing_commands.py checks the commands against the table.
"""

import shutil
from collections.abc import Callable
from dataclasses import dataclass

from bkctl.streams import BlockingLogNamespace
from tests.unit.cli.small_cluster import STOPPED, SmallCluster

ASKS = "prompt"  # the command describes the change and asks for confirmation


@dataclass(frozen=True, slots=True)
class Undo:
    """`says`: why nothing comes back; None: all is as before. Not `kept`: `undo list` lacks the run."""

    text: str
    says: str | None = None
    kept: bool = True


MADE = Undo("", kept=False)
ALL = Undo("everything")
DELAY = Undo("everything, but a running auditor keeps the cluster's first delay")
LEDGERS = Undo("the ledgers, within the grace period")
COOKIE = Undo("the cookie, but not the files")
CLOSED = Undo("nothing: a ledger stays closed", "cannot be reverted")
GIVEN_UP = Undo("nothing: an accepted loss is final", "cannot be reverted")
UNCOLLECTED = Undo("everything, within the grace period")
NAMED = Undo("the old bookie, if it is running and still has the replicas", "is not registered")


def nothing(cluster: SmallCluster) -> None:
    """The cluster is as the command needs it."""


@dataclass(frozen=True, slots=True)
class Row:
    """`words`: behind the command; `SmallCluster.words` knows what is in braces.

    `look`: "--dry-run" if the command prints a detailed plan, ASKS if it prompts.
    `left`: what a kill leaves; "": all or nothing. `over`: the exit code of
    the same command line when little or nothing is left to do. `makes`: it makes something new each time.
    `between`: what `metadata verify` may say of a cluster that is half there.
    `settings`: earlier commands that a new cluster has not seen. `first`: the words for a new cluster.
    """

    words: str = ""
    look: str = ""
    undo: Undo = MADE
    left: str = ""
    before: Callable[[SmallCluster], object] = nothing
    over: int = 0
    makes: bool = False
    between: str | None = None
    settings: tuple[str, ...] = ()
    first: str | None = None


def all_stopped(cluster: SmallCluster) -> None:
    for bookie_id in cluster.bookies:
        cluster.store(f"available/{bookie_id}", None)


def after(*lines: str) -> Callable[[SmallCluster], None]:
    """The cluster after these commands, which `undo` has forgotten."""

    def run(cluster: SmallCluster) -> None:
        for line in lines:
            cluster.done(line)
        shutil.rmtree(cluster.work / "state", ignore_errors=True)

    return run


def deleted(cluster: SmallCluster) -> None:
    cluster.done("ledger delete 1 3 --confirm 2")


def nuked(cluster: SmallCluster) -> None:
    all_stopped(cluster)
    after("metadata backup {work}/backup.gz", "cluster nuke --confirm {instance_id}")(cluster)


def upgraded(cluster: SmallCluster) -> None:
    cluster.done("bookie layout upgrade -c {work}/o.conf --yes")


def copied_disk(cluster: SmallCluster) -> None:
    cluster["e"].entries[2] = dict(cluster[STOPPED].entries[2])


def lost_copy(cluster: SmallCluster) -> None:
    del cluster["a"].entries[1]


def lost_entry(cluster: SmallCluster) -> None:
    for name in "abc":
        bodies = cluster[name].entries[1]
        bodies[4] = bodies[4][:-1] + b"?"


def killed_stream_writer(cluster: SmallCluster, stream: str = "orders") -> None:
    """The stream ends with two acknowledged records in an entry that nothing confirms."""
    known = {ledger_id for bookie in cluster.bookies.values() for ledger_id in bookie.entries}
    with BlockingLogNamespace(cluster.uri) as logs:
        writer = logs.writer(stream)
        writer.write_many([b"last but one", b"last"])
        writer.abandon()
    for bookie in cluster.bookies.values():
        for ledger_id in bookie.entries.keys() - known:
            bookie.entries[ledger_id] = {n: body for n, body in bookie.entries[ledger_id].items() if n == 0}


def full_disk(cluster: SmallCluster) -> None:
    cluster["a"].free_bytes = 1 << 20


def marked(cluster: SmallCluster) -> None:
    """Ledger 1 lacked a copy when it came back, and has that now."""
    entries = cluster["a"].entries.pop(1)
    cluster.done("ledger delete 1 --confirm 1")
    cluster.done("undo apply {run} --yes")
    cluster["a"].entries[1] = entries
    shutil.rmtree(cluster.work / "state")


_PART = "partly done"
TRIED = "scratch ledgers with `application=bkctl`"
_NO_START = "partly done; no bookie starts"
_NOT_ITS_START = "partly done; the bookie does not start"
_DELAY = ("autorecovery delay 60",)
_GONE = "no cluster"
_EITHER = "no cluster|this cluster is None"
_NO_ID = "this cluster is None"  # the cookies are still those of the cluster

ROWS = {
    "cluster init": Row("-u {uri}?root=/other"),
    "cluster nuke": Row(
        "--confirm {instance_id}", "--dry-run", ALL, _NO_START, all_stopped, 3, between=_GONE
    ),
    "cluster rebalance": Row("--yes", "--dry-run", UNCOLLECTED, _PART, full_disk),
    "cluster self-test": Row(left=TRIED, makes=True, over=9),
    "bookie config set": Row("gcWaitTime=600000 -c {work}/f.conf"),
    "bookie layout upgrade": Row("-c {work}/o.conf --yes", ASKS, left=_PART),
    "bookie layout finalize": Row("-c {work}/o.conf --yes", ASKS, left=_PART, before=upgraded),
    "bookie layout rollback": Row("-c {work}/o.conf --confirm o", ASKS, COOKIE, _PART, upgraded),
    "bookie expand": Row(
        "-c {work}/wider.conf --yes", "--dry-run",
        Undo("nothing: the bookie's files have also changed", "also changed files"), _PART,
    ),
    "bookie format": Row("-c {work}/f.conf --delete-cookie --confirm f", ASKS, COOKIE, _PART),
    "bookie recover": Row("f --yes", "--dry-run", NAMED, _PART),
    "bookie decommission": Row(
        "f --yes", "--dry-run", Undo("the cookie", "is not registered"), _PART, over=3
    ),
    "bookie maintenance start": Row("d", settings=_DELAY, over=8),
    "bookie maintenance stop": Row("d", settings=_DELAY, before=after("bookie maintenance start d")),
    "bookie ping": Row("a -n 1 --write", left=TRIED, makes=True),
    "bookie probe": Row("a --write", left=TRIED, makes=True),
    "ledger create": Row(makes=True),
    "ledger write": Row("{work}/entries --entry-per file", left="an open ledger", makes=True),
    "ledger import": Row("{work}/1.tar", "--dry-run", MADE, _PART, after("ledger delete 1 --confirm 1")),
    "ledger fence": Row("3 --yes", ASKS, CLOSED),
    "ledger recover": Row("3 --yes", ASKS, CLOSED, "a fenced ledger"),
    "ledger accept-loss": Row("1 --confirm 1", "--dry-run", GIVEN_UP, _PART, lost_entry),
    "ledger delete": Row("1 3 --confirm 2", ASKS, LEDGERS, _PART, over=9),
    "log write": Row("orders {work}/entries --entry-per file", left="an open segment", makes=True),
    "log recover": Row("orders", left="an open segment", before=killed_stream_writer),
    "log truncate": Row("orders --before 2,0,0 --confirm orders", "--dry-run", UNCOLLECTED, _PART),
    "log subscribers": Row("orders --forget me --yes", ASKS, ALL, first="orders --set me=1,0,0"),
    "log bind": Row("/other"),
    "log create": Row("a b/c", left=_PART),
    "log delete": Row("orders --confirm orders", ASKS, UNCOLLECTED, _PART, over=3),
    "cookie create": Row("f --file {work}/f.cookie", before=after("cookie delete f --yes")),
    "cookie update": Row("f --file {work}/other.cookie --yes", ASKS, ALL),
    "cookie delete": Row("f --yes", ASKS, ALL),
    "cookie rename": Row(
        "f g -c {work}/g.conf --yes", "--dry-run",
        Undo("nothing: rename it back", "run 'bkctl cookie rename g f'"), _NOT_ITS_START,
    ),
    "generate systemd": Row("--to {work}/units --yes", left=_PART),
    "rack set": Row("/r2 a --yes", ASKS, ALL),
    "rack delete": Row("a b --yes", ASKS, ALL, over=3),
    "metadata restore": Row("{work}/backup.gz --yes", "--dry-run", MADE, _NO_START, nuked, between=_EITHER),
    "metadata import": Row(
        "1 {work}/1.dump --yes", "--dry-run", MADE, "", after("ledger delete 1 --confirm 1")
    ),
    "metadata replace-bookie": Row("f e --yes", "--dry-run", NAMED, _PART, copied_disk),
    "metadata format": Row(
        "--confirm {instance_id}", "--dry-run", ALL, _NO_START, all_stopped, over=4, between=_NO_ID
    ),
    "undo apply": Row("{run} --yes", "--dry-run", MADE, _PART, deleted),
    "autorecovery on": Row(undo=ALL, settings=("autorecovery off",)),
    "autorecovery off": Row(undo=ALL),
    "autorecovery audit": Row("--check all"),
    "autorecovery delay": Row("600", undo=DELAY, settings=_DELAY),
    "autorecovery verify": Row("--clear-healthy", undo=ALL, before=marked),
    "autorecovery replicate": Row("1 --yes", left=_PART, before=lost_copy),
    "bench write": Row("--seconds 0.1", left=TRIED, makes=True),
    "bench tail": Row("--seconds 0.1 --rate 100", left=TRIED, makes=True),
    "bench bookie": Row("a --seconds 0.1", left=TRIED, makes=True),
    "bench smoke": Row("-n 10", left=TRIED, makes=True),
}  # fmt: skip


@dataclass(frozen=True, slots=True)
class Other:
    """A command that changes files, or a running bookie. `test`: what shows `left`."""

    left: str
    test: str


_REQUEST = Other("", "tests/unit/cli/test_gc_commands.py")
_LOCAL = Other("", "tests/integration/test_cli_cluster.py")
_INDEX = Other("the old or the new index", "tests/unit/offline/repair/test_index_swap.py")
_FILES = Other(_PART, "tests/unit/cli/test_generate.py")  # as `generate systemd`
OTHERS = {
    "bookie flush": _REQUEST,
    "bookie config reload": _REQUEST,
    "bookie log-level": _REQUEST,
    "bookie readonly": _REQUEST,
    "cluster bookie add": _LOCAL,
    "cluster bookie kill": _LOCAL,
    "cluster bookie start": _LOCAL,
    "cluster bookie stop": _LOCAL,
    "cluster rolling-restart": Other(_PART, "tests/unit/operations/bookies/test_rolling_restart.py"),
    "disk offline": Other("", "tests/unit/server/directories/test_online.py"),
    "disk online": Other("", "tests/unit/server/directories/test_online.py"),
    "gc accept-store": Other("skipped ledger ids", "tests/integration/test_older_store.py"),
    "gc pause": _REQUEST,
    "gc release": Other(_PART, "tests/integration/test_older_store.py"),
    "gc resume": _REQUEST,
    "scrub start": _REQUEST,
    "scrub pause": _REQUEST,
    "scrub resume": _REQUEST,
    "gc run": _REQUEST,
    "generate alerts": _FILES,
    "generate compose": _FILES,
    "generate grafana": _FILES,
    "generate image": _FILES,
    "generate k8s": _FILES,
    "index convert": Other(_NOT_ITS_START, "tests/unit/offline/repair/test_staged_change.py"),
    "index rebuild files": _INDEX,
    "index rebuild ledgers": _INDEX,
    "index rebuild locations": _INDEX,
    "metadata repair-migration": Other(_PART, "tests/unit/operations/test_migration_check.py"),
    "journal replay": Other("the old log marks", "tests/unit/offline/repair/test_journal_replay.py"),
}
