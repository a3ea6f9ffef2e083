"""Provides ledgers that are in no cache, on bookies whose JIT compilers can still warm up.

Only a restart empties the entry and index caches of both implementations, but it also discards a JVM's
compiled code. So all ledgers are written first, the bookies restart once, and the warm-up reads a ledger of
its own. Each measurement then takes a ledger that has never been read.
"""

from benchmarks.peers.cells import KIB
from benchmarks.peers.clients import JavaClient, Row
from benchmarks.peers.worlds import BOOKIES, World

_FROM_DISK_MIN = 0.9  # of the payload; random reads repeat a few entries


def write_cold_ledgers(cluster: World, client: JavaClient, count: int, entries: int) -> list[int]:
    """Write `count` ledgers one after the other, restart the bookies, and return the ids."""
    # With a smaller ack quorum, the slowest bookie could lack entries after the restart.
    load = {"size": KIB, "outstanding": 1000, "entries": entries, "ack": BOOKIES}
    ledger_ids = [client.write(load)["ledger_ids"][0] for _ in range(count)]
    cluster.restart()
    return ledger_ids


def read_cold(cluster: World, client: JavaClient, ledger_id: int, load: Row) -> Row:
    """Run a read load on evicted files. Raises AssertionError if the entries did not come from the disk."""
    before = cluster.disk_read_bytes()
    row = client.read(ledger_id, load)
    disk_bytes = cluster.disk_read_bytes() - before
    assert disk_bytes >= _FROM_DISK_MIN * row["payload_bytes"], (
        f"the reads were not cold: {disk_bytes:,} bytes came from the disk for {row['payload_bytes']:,} bytes"
        f" of entries; check that {cluster.home.parent} is on a block device"
    )
    return row | {"bookies_read_bytes": disk_bytes}
