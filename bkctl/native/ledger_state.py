"""The per-ledger fields that a bookie checks on every add.

In C this is a struct, so that `take_add_run` can check it for each add of many interleaved ledgers without
calling Python.
"""

from hmac import compare_digest

from bkctl.native import loop


@loop
class LedgerState:
    """The flags that decide whether an add takes the fast path, and the ids that adds and flushes advance.

    `storage.ledger_descriptor` documents the attributes.
    """

    __slots__ = (
        "added_ns",
        "fenced",
        "flushed_entry_id",
        "highest_entry_id",
        "key_journaled",
        "limbo",
        "master_key",
        "max_lac",
        "watched",
        "writer_checked",
    )

    added_ns: int
    fenced: bool
    flushed_entry_id: int
    highest_entry_id: int
    key_journaled: bool
    limbo: bool | None
    master_key: bytes
    max_lac: int | None
    watched: bool
    writer_checked: bool

    def ready_for(self, master_key: bytes) -> bool:
        """Return whether a normal add with this key needs neither a check nor a master key record."""
        return (
            self.writer_checked
            and self.key_journaled
            and not self.fenced
            and not self.limbo
            and compare_digest(self.master_key, master_key)
        )
