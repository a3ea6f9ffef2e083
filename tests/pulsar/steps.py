"""The steps of a Pulsar scenario. Each returns a summary or raises an error."""

from typing import Any

from bkctl.storage.fs import OsFs
from bkctl.storage.scrub.uncached import file_size
from tests.interop.apache import forget
from tests.interop.mixed import Bookie
from tests.pulsar import scalable
from tests.pulsar.cluster import ENSEMBLE, LOADS, LOG_BYTES, NAMESPACE, UNSORTED, Cluster, our_bookie
from tests.support.polling import eventually

FEATURES = (
    "batches", "singles", "largest", "chunks", "partitions", "schemas", "transactions", "compaction", "seek",
    "delayed", "rollover", "idle",
)  # fmt: skip
_RATE = 300  # messages per second and publisher
_PROGRESS = 1500  # more messages than one ledger holds
_PATIENCE_S = 300.0
_COUNTED_S = 1800.0  # for counting all messages; a missing one fails sooner


class Load:
    """Two publishers that continue through failures, one with batches and one with single messages.

    `short_of_bookies` means that there may temporarily be too few bookies for a new ledger. The broker then
    rejects some messages but may accept later ones that are already in flight. With deduplication it would
    drop and acknowledge the rejected ones when they are resent, with any kind of bookie. Such a load
    therefore disables deduplication, and may store some messages twice.
    """

    def __init__(self, cluster: Cluster, name: str, *, short_of_bookies: bool = False) -> None:
        self._once = not short_of_bookies
        self._client = cluster.client
        prefix = f"persistent://{LOADS if self._once else UNSORTED}/{name}"
        self._topics = {f"{prefix}-{kind}": kind == "batches" for kind in ("batches", "singles")}
        for topic, batches in self._topics.items():
            self._client.call("publish", topic=topic, topics=2, rate=_RATE, size=1024, batches=batches)
        self.goes_on()

    def _call(self, op: str, timeout_s: float = _PATIENCE_S) -> list[Any]:
        return [self._client.call(op, topic=topic, timeout_s=timeout_s) for topic in self._topics]

    def goes_on(self) -> None:
        """Wait until both publishers have made progress."""
        before = self._call("published")
        eventually(
            lambda: all(
                now >= then + _PROGRESS for now, then in zip(self._call("published"), before, strict=True)
            ),
            "messages are acknowledged",
            _PATIENCE_S,
        )

    def count(self) -> str:
        """Assert that no acknowledged message is lost and, with deduplication, none is repeated
        or reordered.
        """
        counts = self._call("count", _COUNTED_S)
        wrong = ("lost", "again", "disorder") if self._once else ("lost",)
        assert not any(each[what] for each in counts for what in wrong), f"{counts}"
        acknowledged, refused, again = (
            sum(each[what] for each in counts) for what in ("acknowledged", "failed", "again")
        )
        longest_s = max(each["longest_wait_s"] for each in counts)
        return (
            f"{acknowledged:,} messages, none lost, {again:,} twice; {refused} refused;"
            f" the longest wait for one was {longest_s:.1f} s"
        )


def bookies_killed(cluster: Cluster) -> str:
    """Kill each bookie in turn under load. If there is a spare, publishers continue meanwhile."""
    spare = len(cluster.bookies) > ENSEMBLE
    load = Load(cluster, "bookies-killed", short_of_bookies=not spare)
    for bookie in cluster.bookies:
        bookie.kill()
        if spare:
            load.goes_on()
        bookie.start()
        load.goes_on()
    return load.count()


def broker_killed(cluster: Cluster) -> str:
    """Kill the broker under load, with open transactions."""
    open_ones = f"persistent://{NAMESPACE}/open-transactions"
    cluster.client.call("begin", topic=open_ones)
    load = Load(cluster, "broker-killed")
    cluster.broker.kill_and_restart()
    load.goes_on()
    counted = load.count()
    return f"{counted}; {cluster.client.call('end', topic=open_ones)}"


def bookie_replaced(cluster: Cluster) -> str:
    """Lose a bookie and its disk under load, and move its replicas to a new one."""
    load = Load(cluster, "bookie-replaced", short_of_bookies=len(cluster.bookies) <= ENSEMBLE)
    lost = cluster.bookies.pop(0)
    lost.kill()
    spare = our_bookie(cluster.uri, cluster.home, "spare")
    cluster.bookies.append(spare)
    spare.start()
    load.goes_on()
    counted = load.count()
    forget(cluster.uri, lost.name)  # otherwise it counts as writable until its session expires
    cluster.bkctl("bookie", "decommission", lost.name, "--yes", timeout_s=_PATIENCE_S)
    ledgers = [row["ledger_id"] for row in cluster.bkctl("ledger", "list")]
    checked = cluster.verify(ledgers, "--bookie", spare.name)
    return f"{counted}; it has all its copies of {checked} ledgers"


def deleted(cluster: Cluster, log_bytes: int = LOG_BYTES) -> str:
    """Delete the topics, and wait until the bookies have freed their space. `log_bytes` is their log size."""
    before = max(map(used_bytes, cluster.bookies))
    ask = cluster.broker.ask
    for topic in scalable.topics(cluster):
        ask(f"{scalable.admin_path(topic)}?force=true", method="DELETE")
    for topic in ask(f"persistent/{NAMESPACE}/partitioned"):
        ask(f"{topic.replace('://', '/')}/partitions?force=true", method="DELETE")
    topics = [topic for namespace in (NAMESPACE, LOADS, UNSORTED) for topic in ask(f"persistent/{namespace}")]
    for topic in topics:
        ask(f"{topic.replace('://', '/')}?force=true", method="DELETE")
    # Some space remains, because an entry log is not collected while it is being written.
    eventually(
        lambda: max(map(used_bytes, cluster.bookies)) < 2 * log_bytes, "bookies give space back", _PATIENCE_S
    )
    after = max(map(used_bytes, cluster.bookies))
    return f"{len(topics)} topics are gone: {before >> 20} MB on a bookie became {after >> 20} MB"


def used_bytes(bookie: Bookie) -> int:
    """Return the size of the bookie's entry logs."""
    logs = (bookie.directory / "ledgers" / "current").glob("*.log")
    return sum(file_size(OsFs(), log) for log in logs)  # the bookie may delete one meanwhile
