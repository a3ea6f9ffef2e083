"""Chooses the ensemble and quorum sizes that a user has left open.

They follow the size of the cluster, which includes the bookies that are down or read-only. So that a
rolling restart does not stop the writers, a new ledger may use fewer bookies during an outage. It still gets
two replicas and its usual ack quorum, or is not created, because re-replication never raises a quorum. Its
writer reports the shortfall.
"""

from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass
from typing import Protocol

from bkctl.errors import InvalidArgumentError, NotEnoughBookiesError
from bkctl.runtime.text import count_of

ENSEMBLE_SIZE = 3  # the default, if the cluster has enough bookies
_REPLICAS_MIN = 2  # unless the user asks for one, or the cluster has one bookie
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

    @property
    def bookies_min(self) -> int:
        """The smallest ensemble to which an outage may reduce these sizes."""
        return max(self.ack_quorum_size, min(self.write_quorum_size, _REPLICAS_MIN))


@dataclass(frozen=True, slots=True)
class ChosenReplication:
    """The sizes of a new ledger. `shortfall` describes how an outage has reduced them, or is empty."""

    sizes: Replication
    shortfall: str = ""


@dataclass(frozen=True, slots=True)
class RequestedReplication:
    """The sizes that a user has asked for.

    A size that is None gets its default: E is 3, Qw equals E, and Qa is a majority of Qw. For the copy of a
    ledger, the defaults are the sizes of the `original`, but with at least two replicas. Raises BadInputError
    unless E >= Qw >= Qa.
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
    def _inherited(self) -> Replication | None:
        """The sizes that the copy of a ledger gets by default."""
        original = self.original
        if original is None or original.write_quorum_size > 1 or self.write_quorum == 1:
            return original
        return Replication(max(original.ensemble_size, _REPLICAS_MIN), _REPLICAS_MIN, _REPLICAS_MIN)

    @property
    def _default_ensemble(self) -> int:
        return ENSEMBLE_SIZE if self._inherited is None else self._inherited.ensemble_size

    def on(self, bookies: int) -> Replication:
        """Return the sizes for a cluster with this number of bookies."""
        given_min = max(self.write_quorum or 1, self.ack_quorum or 1)
        ensemble = self.ensemble or max(min(self._default_ensemble, bookies), given_min)
        if (inherited := self._inherited) is None:
            write_quorum = self.write_quorum or ensemble
            ack_quorum = self.ack_quorum or write_quorum // 2 + 1
        else:
            write_quorum = self.write_quorum or max(min(inherited.write_quorum_size, ensemble), given_min)
            ack_quorum = self.ack_quorum or min(inherited.ack_quorum_size, write_quorum)
        return Replication(ensemble, write_quorum, ack_quorum)

    async def choose(self, bookies: BookieLists, previous: Replication | None = None) -> ChosenReplication:
        """Choose the sizes of a new ledger.

        An outage never reduces them below those of a `previous` ledger, in which the writer can continue.

        Raises:
            NotEnoughBookiesError: The writable bookies would give the ledger too little redundancy.
            MetadataStoreError: The bookies cannot be listed.
        """
        if self.ensemble is not None:
            return ChosenReplication(self.on(self.ensemble))
        writable = await bookies.writable()
        if len(writable) >= self._default_ensemble:
            return ChosenReplication(self.on(len(writable)))
        known = len({*writable, *await bookies.all()})
        full, verb = self.on(known), "is" if len(writable) == 1 else "are"
        outage = f"only {len(writable)} of {known} bookies {verb} writable"
        if writable and self.on(len(writable)).ensemble_size < full.bookies_min:
            raise NotEnoughBookiesError(
                f"{outage}, but a new ledger needs {full.bookies_min}; wait for the others, or specify an"
                f" ensemble size of {len(writable)} to accept less redundancy for the life of the ledger"
            )
        kept = 0 if previous is None else min(previous.ensemble_size, known)
        return _reduced(self.on(max(len(writable), kept, full.bookies_min)), full, outage)

    async def choose_next(
        self, bookies: BookieLists, previous: Replication, can_place: Callable[[Replication], Awaitable[bool]]
    ) -> ChosenReplication:
        """Choose as `choose` does, but exceed the `previous` sizes only as far as placement allows."""
        chosen = await self.choose(bookies, previous)
        count, floor = chosen.sizes.ensemble_size, max(previous.ensemble_size, chosen.sizes.bookies_min)
        while count > floor and not await can_place(self.on(count)):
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
