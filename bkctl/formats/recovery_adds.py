"""Names the recovery adds that a bookie acknowledges for a ledger, as its admin service reports them."""

import enum


class RecoveryAdds(enum.StrEnum):
    """Which recovery adds succeed. The values are sent over gRPC, and must not change."""

    ALL = "all"
    STORED = "stored"  # the disk is full, so only those of entries that the bookie already has
    NONE = "none"
