"""Describes a workload, which is a cell of the tables, and the bookies that run it."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

KIB = 1024
REPLICATION = {"ensemble": 3, "write": 3, "ack": 2}  # unless a load has other values

# bkctl's bookies wait as long for a group commit as the recommended Java bookies, instead of their own 2 ms.
GROUP_WAIT: dict[str, object] = {"journalMaxGroupWaitMSec": 1}

# Bookies use their defaults, except for their directories, address, metadata service and these settings.
# "Recommended" follows the advice for SSDs in Apache BookKeeper's documentation and Pulsar's configuration.
JAVA_SETTINGS: dict[str, dict[str, object]] = {
    "java": {},
    "java-recommended": {
        "ledgerStorageClass": "org.apache.bookkeeper.bookie.storage.ldb.DbLedgerStorage",
        **GROUP_WAIT,
        "journalAdaptiveGroupWrites": "true",
        "journalBufferedWritesThreshold": 524288,
        "journalPreAllocSizeMB": 16,
        "journalWriteBufferSizeKB": 64,
        "journalRemoveFromPageCache": "true",
        # Beyond that advice: with the default, single v2 reads of 4.18.2 are about four times slower.
        "readWorkerThreadsThrottlingEnabled": "false",
    },
    "java-no-wait": {
        "ledgerStorageClass": "org.apache.bookkeeper.bookie.storage.ldb.DbLedgerStorage",
        "journalMaxGroupWaitMSec": 0,
        "journalFlushWhenQueueEmpty": "true",
    },
}


@dataclass(frozen=True, slots=True)
class Contender:
    """A kind of bookies. `bookies` is "bkctl" or a key of JAVA_SETTINGS."""

    name: str
    bookies: str
    what: str
    tls: bool = False


BKCTL = Contender("bkctl", "bkctl", "defaults")


@dataclass(frozen=True, slots=True)
class Cell:
    """One workload. `kind` selects how it runs, and `load` has `bkctl bench` options for either client."""

    name: str
    kind: str
    title: str
    load: Mapping[str, Any] = field(default_factory=dict)

    @property
    def write_quorum(self) -> int:
        return int(self.load.get("write", REPLICATION["write"]))
