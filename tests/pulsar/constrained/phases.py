"""The phases of the scenario, in which the producers run until the read-back. Each returns a summary."""

import math
import time
from collections.abc import Callable

from tests.pulsar.constrained.settings import TOPICS
from tests.pulsar.constrained.site import PATIENCE_S, UNLIMITED, Progress, Site

_STEADY_S = 20
_COMMAND_INTERVAL_S = 5  # each command takes CPU time from the cluster
_COLD_SHARE_MIN = 0.75  # of the backlog, whose newest part may still be cached


def steady(site: Site) -> str:
    site.publish_for(_STEADY_S)
    return f"the consumers are {max(site.progress().backlog, 0):,} messages behind"


def build_backlog(site: Site) -> str:
    site.cluster.client.call("pause")
    site.wait(
        "the backlog is complete",
        lambda now: now.backlog * site.plan.message_bytes >= site.plan.backlog_mib << 20,
    )
    return f"each bookie stores a backlog of {site.plan.backlog_mib:,} MiB"


def catch_up(site: Site) -> str:
    """Consume the backlog. The scenario itself evicts nothing from the page cache."""
    for node in site.running:
        node.ledgers.reset_counts()
    before, began_s = site.progress(), time.monotonic()
    site.cluster.client.call("resume")
    site.wait("the consumers catch up", lambda now: now.backlog < site.plan.messages_per_s)
    consumed_mib = (site.progress().received - before.received) * site.plan.message_bytes >> 20
    counts = [node.ledgers.counts for node in site.running]
    cold_mib = sum(each.read_bytes for each in counts) >> 20
    assert cold_mib >= _COLD_SHARE_MIN * site.plan.backlog_mib, (
        f"only {cold_mib} MiB came from the volumes, so the backlog was cached"
    )
    return (
        f"{consumed_mib:,} MiB consumed at {consumed_mib / (time.monotonic() - began_s):.0f} MiB/s;"
        f" the volumes served {cold_mib:,} MiB in {sum(each.reads for each in counts):,} cold reads"
    )


def apply_retention(site: Site) -> str:
    """Limit the retention, and wait until each bookie has freed half of the backlog's size.

    The archive keeps an eighth of every entry log alive, so that needs compactions.
    """
    ledgers, sizes = site.ledger_ids(), [(node, node.stored_bytes()) for node in site.running]
    before, half_mib = site.progress(), site.plan.backlog_mib // 2

    def freed_mib(now: Progress) -> int:
        added_bytes = (now.acknowledged - before.acknowledged) * site.plan.message_bytes
        return min(size + added_bytes - node.stored_bytes() for node, size in sizes) >> 20

    site.retain(half_mib // TOPICS)
    site.wait("the bookies reclaim space", lambda now: freed_mib(now) >= half_mib)
    deleted = ledgers - site.ledger_ids()
    assert deleted, "retention has deleted no ledger"
    return f"{len(deleted)} ledgers deleted; each bookie has freed about {freed_mib(site.progress()):,} MiB"


def lose_bookie(site: Site) -> str:
    """Kill the auditor's bookie, and wait until autorecovery has replaced it, while retention continues."""
    [status] = site.cluster.bkctl("autorecovery", "status")
    [lost] = [node.bookie for node in site.running if node.bookie.name == status["auditor"]]
    site.nodes[-1].bookie.start()  # only now, because the broker would have used it like any other bookie
    site.publish_for(_COMMAND_INTERVAL_S)
    ledgers = site.ledger_ids("--bookie", lost.name)
    site.progress()
    lost.kill()

    def is_replaced(_: object) -> bool:
        site.publish_for(_COMMAND_INTERVAL_S)
        return not site.ledger_ids("--bookie", lost.name) and not site.cluster.bkctl("autorecovery", "list")

    site.wait(f"no ledger needs {lost.name}", is_replaced)
    kept = [row for row in site.cluster.bkctl("ledger", "list") if row["ledger_id"] in ledgers]
    kept_mib = sum(row["length"] or 0 for row in kept) >> 20
    assert kept_mib, "autorecovery had nothing to copy"
    return (
        f"{len(kept)} ledgers of {lost.name} with {kept_mib:,} MiB are restored;"
        f" retention has deleted the other {len(ledgers) - len(kept)}"
    )


def read_back(site: Site) -> str:
    """Compare all replicas, consume the compacted archive, and account for every message."""
    site.retain(UNLIMITED)  # so that no ledger disappears during its check
    site.publish_for(_COMMAND_INTERVAL_S)
    # The check of the replicas would take far longer beside the producers.
    sent = site.cluster.client.call("stop")
    # No bookie has entries of a ledger that was closed while it was empty.
    ledgers = {row["ledger_id"] for row in site.cluster.bkctl("ledger", "list") if row["last_entry_id"] != -1}
    assert len(ledgers) >= TOPICS, f"the topics have only the ledgers {sorted(ledgers)}"
    elsewhere = ledgers - site.ledger_ids("--bookie", site.nodes[-1].bookie.name)
    assert not elsewhere, f"the spare has no replica of the ledgers {sorted(elsewhere)}"
    bad = site.cluster.bkctl(
        "ledger", "verify", *map(str, sorted(ledgers)), codes=(0, 7), timeout_s=PATIENCE_S
    )
    assert not bad, f"bad replicas: {bad[:10]}"

    site.cluster.client.call("read_archive")
    site.wait(f"all {sent:,} messages arrive", lambda now: now == (sent, sent, math.ceil(sent / TOPICS)))
    return f"all replicas of {len(ledgers)} ledgers agree; all {sent:,} messages arrived intact and in order"


PHASES: dict[str, Callable[[Site], str]] = {
    "warm-up": steady,
    "steady": steady,
    "backlog": build_backlog,
    "catch-up": catch_up,
    "retention": apply_retention,
    "lost bookie": lose_bookie,
    "read-back": read_back,
}
