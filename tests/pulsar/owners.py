"""Compares bkctl's view of topics and ledgers with the broker's admin API, and plants orphaned ledgers."""

import asyncio
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import chain
from typing import Any

from bkctl.client.bookkeeper import BookKeeper
from tests.pulsar import scalable
from tests.pulsar.cluster import NAMESPACE, UNSORTED, Cluster

_SETTLED_S = 180.0
_INTEGRITY = 7
_TRANSACTIONS = ("__transaction_log_", "__transaction_pending_ack")  # the admin API does not list their logs
_GONE = "gone"  # a topic that does not exist
_HELD = f"persistent://{UNSORTED}/bookies-killed-singles-0"  # has no further consumers; see steps.Load
_PLANTED = [
    {"component": "managed-ledger", "pulsar/managed-ledger": f"{NAMESPACE}/persistent/{_GONE}"},
    {"component": "managed-ledger", "pulsar/managed-ledger": f"{NAMESPACE}/persistent/batches"},
    {
        "component": "managed-ledger",
        "pulsar/managed-ledger": f"{NAMESPACE}/persistent/batches",
        "pulsar/cursor": "s",
    },
    {"component": "schema", "pulsar/schemaId": f"{NAMESPACE}/schemas"},
    {
        "component": "compacted-ledger",
        "pulsar/compactedTopic": f"persistent://{NAMESPACE}/{_GONE}",
        "pulsar/compactedTo": "",
    },
    {
        "component": "delayed-index-bucket",
        "pulsar/delayedIndexBucketKey": "#pulsar.internal.delayed.bucket_1_1",
        "pulsar/delayedIndexTopic": f"persistent://{NAMESPACE}/delayed",
        "pulsar/delayedIndexCursor": "s",
    },
]
_SEGMENT = f"{NAMESPACE}/segment/split/0000-ffff-0"
_PLANTED_IN_SCALABLE = [
    {"component": "managed-ledger", "pulsar/managed-ledger": _SEGMENT},
    {"component": "managed-ledger", "pulsar/managed-ledger": _SEGMENT, "pulsar/cursor": "s"},
    {"component": "managed-ledger", "pulsar/managed-ledger": f"{NAMESPACE}/segment/split/0000-00ff-99"},
    {"component": "schema", "pulsar/schemaId": f"{NAMESPACE}/split"},
    {"component": "compacted-ledger", "pulsar/compactedTopic": f"segment://{NAMESPACE}/{_GONE}/0000-ffff-0"},
    {
        "component": "delayed-index-bucket",
        "pulsar/delayedIndexBucketKey": "#pulsar.internal.delayed.bucket_1_1",
        "pulsar/delayedIndexTopic": f"segment://{NAMESPACE}/waiting/0000-ffff-0",
        "pulsar/delayedIndexCursor": "s",
    },
]


def plant(cluster: Cluster) -> set[int]:
    """Create an orphaned ledger of each kind."""
    kinds = _PLANTED + (_PLANTED_IN_SCALABLE if scalable.is_supported(cluster) else [])

    async def write() -> set[int]:
        planted = set()
        async with await BookKeeper.connect(cluster.uri) as client:
            for keys in kinds:
                metadata = {key: value.encode() for key, value in ({"application": "pulsar"} | keys).items()}
                async with await client.create_ledger(custom_metadata=metadata) as ledger:
                    await ledger.append(b"nobody needs this")
                planted.add(int(ledger.ledger_id))
        return planted

    return asyncio.run(write())


def find(cluster: Cluster, planted: set[int]) -> str:
    """Check that `orphans` finds all planted ledgers and no owned one, and that `missing` finds lost ones."""
    before = set(_owned(cluster))
    lost = {_stats(cluster, _HELD)["ledgers"][0]["ledgerId"]: _HELD}
    if scalable.is_supported(cluster):
        lost[scalable.segments(cluster, scalable.SPLIT)[scalable.SEALED][0]] = scalable.SEALED
    cluster.bkctl("ledger", "delete", *map(str, lost), "--confirm", str(len(lost)), "--accept-loss")
    with ThreadPoolExecutor() as threads:
        orphans = threads.submit(
            cluster.bkctl, "pulsar", "orphans", "--wait", "1m", "--older", "1m", "--no-others"
        )
        missing = threads.submit(cluster.bkctl, "pulsar", "missing", "--wait", "1m", codes=[_INTEGRITY])
    found = {row["ledger_id"] for row in orphans.result()}
    owned = before & set(_owned(cluster))  # a cursor may have left its ledger meanwhile
    assert planted <= found, f"not found: {sorted(planted - found)}"
    assert not found & owned, f"named, though in use: {sorted(found & owned)}"
    assert {row["ledger_id"]: row["topic"] for row in missing.result()} == lost
    return f"{len(planted)} planted and {len(found - planted)} others found, none of {len(owned)} in use"


def compare(cluster: Cluster) -> str:
    """Check that bkctl and the broker agree on the topics, their ledgers and cursors, and ledger owners.

    The comparison is retried, because the broker may change something between two requests.
    """
    deadline = time.monotonic() + _SETTLED_S
    while True:
        try:
            return _compared(cluster)
        except AssertionError:
            if time.monotonic() > deadline:
                raise


def _compared(cluster: Cluster) -> str:
    topics = {*_topics(cluster), *_segments(cluster)}
    listed = {row["topic"] for row in cluster.bkctl("pulsar", "topics")}
    told = {topic for topic in listed if not any(log in topic for log in _TRANSACTIONS)}
    assert told == topics, f"only bkctl: {sorted(told - topics)}, only the broker: {sorted(topics - told)}"
    owned = _owned(cluster)
    rows = cluster.bkctl("ledger", "owner", *map(str, owned))
    wrong = [row for row in rows if (row["topic"], row["in_use"]) != (owned[row["ledger_id"]], True)]
    assert not wrong, f"the broker says {[owned[row['ledger_id']] for row in wrong]}: {wrong}"
    for name in ("batches", "compaction", "delayed"):
        topic = f"persistent://{NAMESPACE}/{name}"
        shown, stated = _shown(cluster, topic), _stated(cluster, topic)
        assert shown == stated, f"{topic}: bkctl says {shown}, the broker {stated}"
    reasons = {(row["held_by"], row["name"]) for row in cluster.bkctl("pulsar", "why", _HELD)}
    assert ("cursor", "keep") in reasons, f"{_HELD} is held by {reasons}"
    if scalable.is_supported(cluster):
        _compare_scalable(cluster)
    return f"{len(topics)} topics with {len(owned)} ledgers"


def _compare_scalable(cluster: Cluster) -> None:
    for topic in scalable.topics(cluster):
        rows = cluster.bkctl("pulsar", "show", topic)
        stated = scalable.segments(cluster, topic)
        assert {row["name"] for row in rows if row["kind"] == "topic"} == stated.keys(), f"{topic}: {rows}"
        shown = {row["ledger_id"] for row in rows if row["kind"] in ("ledger", "cursor", "delayed")}
        assert shown - {None} == {*chain(*stated.values())}, f"{topic}: bkctl says {shown}, Pulsar {stated}"
        assert topic != scalable.DELAYED or any(row["kind"] == "delayed" for row in rows), rows
    reasons = {(row["topic"], row["name"]) for row in cluster.bkctl("pulsar", "why", scalable.SPLIT)}
    assert (scalable.SEALED, scalable.BEHIND) in reasons, f"{scalable.SPLIT} is held by {reasons}"
    cursors = cluster.bkctl("pulsar", "show", f"{NAMESPACE}/idle", "--filter", "name=s")
    assert [row["idle_since"] is not None for row in cursors] == [True], cursors


def _segments(cluster: Cluster) -> dict[str, list[int]]:
    return {
        segment: ledger_ids
        for topic in scalable.topics(cluster)
        for segment, ledger_ids in scalable.segments(cluster, topic).items()
    }


def _topics(cluster: Cluster) -> Iterator[str]:
    for tenant in cluster.broker.ask("tenants"):
        for namespace in cluster.broker.ask(f"namespaces/{tenant}"):
            yield from cluster.broker.ask(f"persistent/{namespace}?includeSystemTopic=true")


def _stats(cluster: Cluster, topic: str) -> Any:
    return cluster.broker.ask(f"{topic.replace('://', '/')}/internalStats")


def _owned(cluster: Cluster) -> dict[int, str]:
    """Map each ledger that the broker knows to its topic."""
    owned = {each: segment for segment, ledger_ids in _segments(cluster).items() for each in ledger_ids}
    closed = {row["ledger_id"] for row in cluster.bkctl("ledger", "list", "--state", "closed")}
    for topic in _topics(cluster):
        stats = _stats(cluster, topic)
        ids = [ledger["ledgerId"] for ledger in (*stats["ledgers"], stats["compactedLedger"])]
        # After a failed write, the broker keeps a cursor's position in the metadata store and still reports
        # the ledger. The failure has closed that ledger, but the cursor's state can remain "Open".
        cursors = [each["cursorLedger"] for each in stats["cursors"].values() if each["state"] != "NoLedger"]
        ids += [ledger_id for ledger_id in cursors if ledger_id not in closed]
        owned |= {ledger_id: topic for ledger_id in ids if ledger_id >= 0}
        whole = topic.partition("-partition-")[0]  # partitions share their schemas
        owned |= {ledger["ledgerId"]: whole for ledger in stats["schemaLedgers"]}
    return owned


def as_recovered(ledgers: list[int], cursors: dict[str, str]) -> tuple[list[int], dict[str, str]]:
    """Move each cursor at the start of a deleted ledger to the start of the next one.

    Brokers do this at startup without storing the result (upstream ManagedCursorImpl.recoveredCursor).
    """
    found = {}
    for name, position in cursors.items():
        ledger_id, _, entry_id = position.partition(":")
        later = [each for each in ledgers if each >= int(ledger_id)]
        found[name] = f"{min(later)}:-1" if entry_id == "-1" and later else position
    return ledgers, found


def _stated(cluster: Cluster, topic: str) -> Any:
    stats = _stats(cluster, topic)
    return as_recovered(
        [ledger["ledgerId"] for ledger in stats["ledgers"]],
        {name: cursor["markDeletePosition"] for name, cursor in stats["cursors"].items()},
    )


def _shown(cluster: Cluster, topic: str) -> Any:
    rows = cluster.bkctl("pulsar", "show", topic)
    return as_recovered(
        [row["ledger_id"] for row in rows if row["kind"] == "ledger"],
        {row["name"]: row["position"] for row in rows if row["kind"] == "cursor"},
    )
