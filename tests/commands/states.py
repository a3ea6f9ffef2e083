"""Functions that bring the cluster of `changing_fixtures` into the state that a command needs."""

import shutil

from bkctl.streams import BlockingLogNamespace


def nothing(cluster):
    """The cluster is as the command needs it."""


def all_stopped(cluster):
    for bookie_id in cluster.bookies:
        cluster.store(f"available/{bookie_id}", None)


def after(*lines):
    """The cluster after these commands, which `undo` has forgotten."""

    def run(cluster):
        for line in lines:
            cluster.done(line)
        shutil.rmtree(cluster.work / "state", ignore_errors=True)

    return run


def deleted(cluster):
    cluster.done("ledger delete 1 3 --confirm 2")


def nuked(cluster):
    all_stopped(cluster)
    after("metadata backup {work}/backup.gz", "cluster nuke --confirm {instance_id}")(cluster)


def upgraded(cluster):
    cluster.done("bookie layout upgrade -c {work}/o.conf --yes")


def copied_disk(cluster):
    cluster["e"].entries[2] = dict(cluster["f"].entries[2])


def lost_copy(cluster):
    del cluster["a"].entries[1]


def lost_entry(cluster):
    for name in "abc":
        bodies = cluster[name].entries[1]
        bodies[4] = bodies[4][:-1] + b"?"


def killed_stream_writer(cluster, stream="orders"):
    """The stream ends with two acknowledged records in an entry that nothing confirms."""
    known = {ledger_id for bookie in cluster.bookies.values() for ledger_id in bookie.entries}
    with BlockingLogNamespace(cluster.uri) as logs:
        writer = logs.writer(stream)
        writer.write_many([b"last but one", b"last"])
        writer.abandon()
    for bookie in cluster.bookies.values():
        for ledger_id in bookie.entries.keys() - known:
            bookie.entries[ledger_id] = {n: body for n, body in bookie.entries[ledger_id].items() if n == 0}


def full_disk(cluster):
    cluster["a"].free_bytes = 1 << 20


def marked(cluster):
    """Ledger 1 lacked a copy when it came back, and has that now."""
    entries = cluster["a"].entries.pop(1)
    cluster.done("ledger delete 1 --confirm 1")
    cluster.done("undo apply {run} --yes")
    cluster["a"].entries[1] = entries
    shutil.rmtree(cluster.work / "state")
