"""Decides which copies of one process fit into one pool of a bookie's space. It performs no I/O.

Invariants:

1. A claim is granted only if it fits beside all others. Garbage counts only for a copy that is alone, so a
   collection that fails leaves at most one unfinished copy. Deleted ledgers are garbage only for a repair.
2. Nothing is sent beyond the reported space. If the claims exceed it, each process gets its share.
3. If the space shrinks, the copies that are nearest to their end continue, and the others stop. Among
   processes, a fixed order decides, so that they do not all stop.
"""

from dataclasses import dataclass, field
from typing import NamedTuple

from bkctl.placement.fitting import with_margin

_ALLOWANCE_DIVISOR = 512  # a process claims this fraction of the unclaimed space in advance


@dataclass(slots=True, eq=False)
class Claim:
    """The space of one copy.

    Attributes:
        left_bytes: What the bookie has yet to acknowledge, including `sending_bytes`.
        short_since_s: Since when the rest has not fitted, or None.
        continues: Whether the bookie has a part from an earlier attempt.
        is_repair: Whether the copy restores a missing replica, instead of moving one.
        is_waiting: Whether it has entries to send for which there is no free space.
    """

    left_bytes: int = 0
    sending_bytes: int = 0
    short_since_s: float | None = None
    has_begun: bool = False
    continues: bool = False
    is_repair: bool = False
    is_waiting: bool = False

    @property
    def unsent_bytes(self) -> int:
        return self.left_bytes - self.sending_bytes


class Reading(NamedTuple):
    """The claims of other processes, and the bookie's report, which was requested after they were read.

    Attributes:
        preceding_bytes: The part of `foreign_bytes` that has precedence when copies must stop.
        written_bytes: The account's counter before the request.
        deleted_bytes: What the ledgers in their grace period add to `garbage_bytes`.
    """

    copy_bytes: int = 0
    garbage_bytes: int = 0
    foreign_bytes: int = 0
    preceding_bytes: int = 0
    written_bytes: int = 0
    deleted_bytes: int = 0

    def freeable_bytes(self, *, is_repair: bool) -> int:
        return self.garbage_bytes + (self.deleted_bytes if is_repair else 0)


@dataclass(slots=True)
class SpaceAccount:
    """The claims of one process on one pool.

    Attributes:
        requested_bytes: Claims that are being published, and are not granted yet.
        allowance_bytes: What is claimed in advance, so that small copies need no write to the store.
        confirmed_bytes: The part of the allowance that is published, and was then found to fit.
    """

    reading: Reading = field(default_factory=Reading)
    claims: list[Claim] = field(default_factory=list)
    requested_bytes: int = 0
    allowance_bytes: int = 0
    confirmed_bytes: int = 0
    written_bytes: int = 0

    @property
    def published_bytes(self) -> int:
        """What other processes must leave free."""
        return self._granted_bytes + self.requested_bytes + self.allowance_bytes

    @property
    def unclaimed_bytes(self) -> int:
        """What is left beside the granted claims. It may be negative."""
        claimed_bytes = self.reading.foreign_bytes + self._granted_bytes
        return self.reading.copy_bytes - self._unreported_bytes - claimed_bytes

    @property
    def awaited_bytes(self) -> int:
        """The rest of the repairs that wait for space."""
        return sum(claim.unsent_bytes for claim in self.claims if claim.is_repair and claim.is_waiting)

    @property
    def _granted_bytes(self) -> int:
        return sum(claim.left_bytes for claim in self.claims)

    @property
    def _unreported_bytes(self) -> int:
        return self.written_bytes - self.reading.written_bytes

    def fits(
        self, claim: Claim, size_bytes: int, *, with_garbage: bool, beside_requests: bool = True
    ) -> bool:
        """Return whether `claim` can grow by `size_bytes`. A new one must leave a margin for all claims."""
        requested_bytes = self.requested_bytes if beside_requests else 0
        claimed_bytes = self.reading.foreign_bytes + requested_bytes + self._granted_bytes
        is_alone, needed_bytes = claimed_bytes == claim.left_bytes, claimed_bytes + size_bytes
        free_bytes = self.reading.copy_bytes - self._unreported_bytes
        if with_garbage and is_alone:
            free_bytes += self.reading.freeable_bytes(is_repair=claim.is_repair)
        return (
            needed_bytes if claim.has_begun or claim.continues else with_margin(needed_bytes)
        ) <= free_bytes

    def fits_alone(self, size_bytes: int, *, is_repair: bool) -> bool:
        """Return whether a copy would fit if all claims ended unused."""
        freeable_bytes = self.reading.freeable_bytes(is_repair=is_repair)
        return with_margin(size_bytes) <= self.reading.copy_bytes + freeable_bytes

    def draw(self, size_bytes: int) -> bool:
        """Take bytes from the confirmed allowance, and return whether it had them."""
        if size_bytes > self.confirmed_bytes:
            return False
        self.confirmed_bytes -= size_bytes
        self.allowance_bytes -= size_bytes
        return True

    def renew_allowance(self, *, is_wanted: bool) -> None:
        """Choose the allowance to publish. The next reading confirms it."""
        spare_bytes = max(0, self.unclaimed_bytes - self.requested_bytes) if is_wanted else 0
        self.allowance_bytes = spare_bytes // _ALLOWANCE_DIVISOR
        self.confirmed_bytes = min(self.confirmed_bytes, self.allowance_bytes)

    def update(self, reading: Reading, now_s: float) -> None:
        """Apply a reading that began after the allowance was published, and mark the copies to stop."""
        self.reading, self.confirmed_bytes = reading, self.allowance_bytes
        left_bytes = reading.copy_bytes - reading.preceding_bytes
        for claim in sorted(self.claims, key=lambda claim: claim.unsent_bytes):
            left_bytes -= claim.unsent_bytes
            if left_bytes + reading.freeable_bytes(is_repair=claim.is_repair) >= 0 or not claim.unsent_bytes:
                claim.short_since_s = None
            elif claim.short_since_s is None:
                claim.short_since_s = now_s

    def may_send(self, claim: Claim, size_bytes: int) -> bool:
        """Return whether a copy may send this much of its claim now."""
        own_bytes = self._granted_bytes + self._unreported_bytes
        share_bytes = self.reading.copy_bytes * own_bytes // max(1, own_bytes + self.reading.foreign_bytes)
        used_bytes = self._unreported_bytes + sum(each.sending_bytes for each in self.claims)
        return claim.short_since_s is None and used_bytes + size_bytes <= share_bytes
