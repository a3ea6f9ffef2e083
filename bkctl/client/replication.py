"""Chooses the ensemble and quorum sizes that a user has left open.

They follow the size of the cluster. During an outage, a new ledger uses the writable bookies instead of
failing. Its writer must then report the shortfall, because re-replication never raises a write quorum.
"""

from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass
from typing import Protocol

from bkctl.errors import InvalidArgumentError
from bkctl.runtime.text import count_of

ENSEMBLE_SIZE = 3  # the default, if the cluster has enough bookies
ARGUMENT_NAMES = "ensemble_size, write_quorum_size or ack_quorum_size"


class BookieLists(Protocol):
    """Lists a cluster's writable bookies, and all that have a cookie."""

    async def writable(self) -> Collection[str]: ...

    async def all(self) -> Collection[str]: ...


@dataclass(frozen=True, slots=True)
class Replication:
    """Holds the ensemble size and the quorum sizes of a ledger, with E >= Qw >= Qa >= 1."""

    ensemble_size: int
    write_quorum_size: int
    ack_quorum_size: int


@dataclass(frozen=True, slots=True)
class ChosenReplication:
    """The sizes of a new ledger. `shortfall` describes how an outage has reduced them, or is empty."""

    sizes: Replication
    shortfall: str = ""


@dataclass(frozen=True, slots=True)
class RequestedReplication:
    """The sizes that a user has asked for.

    A size that is None gets its default: E is 3, Qw equals E, and Qa is a majority of Qw. For the copy of a
    ledger, the defaults are the sizes of the `original`. Raises BadInputError unless E >= Qw >= Qa.
    """

    ensemble: int | None = None
    write_quorum: int | None = None
    ack_quorum: int | None = None
    original: Replication | None = None
    names: str = "-E, -Q or -A"  # of the sizes, for that error

    def __post_init__(self) -> None:
        sizes = self.on(self._default_ensemble)
        if not sizes.ensemble_size >= sizes.write_quorum_size >= sizes.ack_quorum_size:
            given = f"{sizes.ensemble_size}, {sizes.write_quorum_size}, {sizes.ack_quorum_size}"
            raise InvalidArgumentError(f"need E >= Qw >= Qa, not {given}; change {self.names}")

    @property
    def _default_ensemble(self) -> int:
        return ENSEMBLE_SIZE if self.original is None else self.original.ensemble_size

    def on(self, bookies: int) -> Replication:
        """Return the sizes for a cluster with this number of bookies."""
        given_min = max(self.write_quorum or 1, self.ack_quorum or 1)
        ensemble = self.ensemble or max(min(self._default_ensemble, bookies), given_min)
        if self.original is None:
            write_quorum = self.write_quorum or ensemble
            ack_quorum = self.ack_quorum or write_quorum // 2 + 1
        else:
            write_quorum = self.write_quorum or max(min(self.original.write_quorum_size, ensemble), given_min)
            ack_quorum = self.ack_quorum or min(self.original.ack_quorum_size, write_quorum)
        return Replication(ensemble, write_quorum, ack_quorum)

    async def choose(self, bookies: BookieLists, previous: Replication | None = None) -> ChosenReplication:
        """Choose the sizes of a new ledger. Raises MetadataStoreError.

        An outage never reduces them below those of a `previous` ledger, in which the writer can continue.
        """
        if self.ensemble is not None:
            return ChosenReplication(self.on(self.ensemble))
        writable = await bookies.writable()
        if len(writable) >= self._default_ensemble:
            return ChosenReplication(self.on(len(writable)))
        known = len({*writable, *await bookies.all()})
        floor = 0 if previous is None else min(previous.ensemble_size, known)
        sizes, full = self.on(max(len(writable), floor)), self.on(known)
        verb = "is" if len(writable) == 1 else "are"
        return _reduced(sizes, full, f"only {len(writable)} of {known} bookies {verb} writable")

    async def choose_next(
        self, bookies: BookieLists, previous: Replication, can_place: Callable[[Replication], Awaitable[bool]]
    ) -> ChosenReplication:
        """Choose as `choose` does, but exceed the `previous` sizes only as far as placement allows."""
        chosen = await self.choose(bookies, previous)
        count = chosen.sizes.ensemble_size
        while count > previous.ensemble_size and not await can_place(self.on(count)):
            count -= 1
        if count == chosen.sizes.ensemble_size:
            return chosen
        return _reduced(self.on(count), chosen.sizes, "the placement policy cannot use more bookies")


def _reduced(sizes: Replication, full: Replication, cause: str) -> ChosenReplication:
    if sizes == full:
        return ChosenReplication(sizes)
    shortfall = f"{cause}, so the ensemble size is {sizes.ensemble_size}"
    if sizes.write_quorum_size < full.write_quorum_size:
        replicas = count_of(sizes.write_quorum_size, "replica")
        shortfall += f", and each entry gets {replicas} instead of {full.write_quorum_size}"
    return ChosenReplication(sizes, shortfall)
