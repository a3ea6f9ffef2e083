"""Defines the set-ups, the loads and the sizes of the comparison."""

from dataclasses import dataclass

from tests.support.disks import CLOUD, HDD, Speed

BKCTL, APACHE = "bkctl", "apache"
LEDGERS = 200
SMALL_ENTRY_BYTES, SMALL_ADDS_PER_S = 1024, 2000

STEADY_LOADS = {
    "alone": "alone",
    "rereplication": "beside a re-replication",
    "backlog": "beside a backlog",
    "compaction": "beside a compaction",
}
SMALL_LOADS = {"single": "one add at a time", "small": f"steady {SMALL_ADDS_PER_S:,}/s"}
LOADS = (
    *SMALL_LOADS,
    "alone",
    "rereplication",
    "backlog",
    "cold-reads",
    "one-ledger",
    "highest-rate",
    "compaction",
)
"""The order of a run. The compaction is last, because an Apache bookie cannot abandon one."""


@dataclass(frozen=True, slots=True)
class Setup:
    """The volumes of a bookie. Without a `journal` volume, the journal shares that of the ledgers."""

    title: str
    ledgers: Speed
    journal: Speed | None
    file_system: str = "ext4"

    @property
    def steady_mb_per_s(self) -> float:
        return self.ledgers.mb_per_s / 3

    @property
    def possible_mb_per_s(self) -> float:
        """The highest rate at which entries can reach both the journal and an entry log."""
        if self.journal is None:
            return self.ledgers.mb_per_s / 2
        return min(self.ledgers.mb_per_s, self.journal.mb_per_s)


SETUPS = {
    "cloud": Setup("Two cloud volumes", CLOUD, CLOUD),
    "shared": Setup("One shared volume, ext4", CLOUD, None),
    "shared-xfs": Setup("One shared volume, XFS", CLOUD, None, "xfs"),
    "hdd": Setup("HDD ledgers", HDD, CLOUD),
}


@dataclass(frozen=True, slots=True)
class Sizes:
    """The parameters that must be equal for two results to be comparable."""

    seconds: float = 24
    entry_bytes: int = 16384
    memory_mib: int = 2048
    sector_bytes: int = 512
