"""Stores which bookies are reserved, and keeps lostBookieRecoveryDelay in step with that.

    timeline/maintenance            all reservations (`formats.maintenance`)
    timeline/keepers/SESSION        ephemeral: an autorecovery process that honours and expires them
    timeline/clock-N                ephemeral: created only to read the store's clock

Invariants:

1. All reservations are in one node, so one compare-and-set orders all requests, on every driver.
2. Expiry is judged on the store's clock, so the clocks of other hosts do not matter.
3. Apache BookKeeper's auditor knows only lostBookieRecoveryDelay. The transaction that adds a reservation
   raises it and saves the previous value, and the one that removes the last reservation restores it. A
   flat store needs two writes: the record is saved before the delay is raised, and removed after it is
   restored.
4. A delay that differs from the raised value is an operator's, and is kept. Versions cannot show that,
   because rewriting the same value is the request for an audit.
5. The delay's node is never created, which would override the auditors' configuration, or deleted, which
   makes Apache BookKeeper's auditor fail.
6. A grant fails if another one was made since its check began, even if that has been released again.
7. The write that ends a maintenance records it for the auditor's check of the ledgers that were open.

The nodes are below `timeline`, so backups omit them and undo does not revert them.
"""

import asyncio
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial

from bkctl.errors import (
    BadVersionError,
    CorruptDataError,
    MetadataAccessError,
    MetadataMigrationError,
    NodeExistsError,
    NoNodeError,
    RefusedError,
)
from bkctl.formats import maintenance as fmt
from bkctl.formats.maintenance import Absence, MaintenanceState, RaisedDelay, Reservation
from bkctl.formats.underreplication import decode_recovery_delay, encode_recovery_delay
from bkctl.metadata.api import ANY_VERSION, CreateOp, MetadataTree, Node, Op, SetOp, Watcher
from bkctl.metadata.flat_store import apply_in_order
from bkctl.metadata.generations import timeline_path
from bkctl.metadata.watcher import WatchTasks
from bkctl.runtime.advice import Command
from bkctl.runtime.tasks import together
from bkctl.runtime.timestamps import now_ms
from bkctl.types import BookieId

_CLOCK_VALID_S = 60.0  # how long a reading of the store's clock is extrapolated
_UNCHECKED_MAX = 1_000  # only an auditor of bkctl removes them, and the cluster may have none

Change = Callable[[dict[BookieId, Reservation], int], Collection[Reservation]]
"""Gets the active reservations and the store's time, and returns the new reservations. It may run again."""


class StaleCheckError(Exception):
    """The reservations have changed in a way that the caller's check did not cover."""


def delay_path(root: str) -> str:
    return f"{root}/underreplication/lostBookieRecoveryDelay"


class MaintenanceManager:
    """Reads and changes the reservations. Every coroutine may raise MetadataStoreError."""

    def __init__(self, tree: MetadataTree, root: str) -> None:
        self._tree = tree
        self._timeline = timeline_path(root)
        self._path = f"{self._timeline}/maintenance"
        self._delay_path = delay_path(root)
        self._watches = WatchTasks(tree)
        self._clock: tuple[int, float] | None = None  # the store's time, and the loop's when it was read
        self._reading_clock = asyncio.Lock()  # concurrent copies share a reading

    async def close(self) -> None:
        """Cancel all watches."""
        await self._watches.close()

    async def state(self) -> MaintenanceState:
        """Return the stored state. Raises CorruptDataError."""
        return self._decoded(await self._tree.get_if_exists(self._path))

    async def state_or_empty(self) -> MaintenanceState:
        """Return the stored state, or an empty one if it is corrupt, which must not stop re-replication."""
        try:
            return await self.state()
        except CorruptDataError:
            return MaintenanceState()

    async def active(self) -> dict[BookieId, Reservation]:
        """Return the reservations that have not expired. Raises CorruptDataError."""
        return await self._active(await self.state())

    async def reserved(self) -> frozenset[BookieId]:
        """Return the bookies with any reservation, according to `state_or_empty`."""
        return frozenset(await self._active(await self.state_or_empty()))

    async def excused(self) -> frozenset[BookieId]:
        """Return the bookies in maintenance, which may be down without counting as lost."""
        active = await self._active(await self.state_or_empty())
        return frozenset(bookie_id for bookie_id, each in active.items() if each.is_maintenance)

    async def snapshot(self) -> tuple[dict[BookieId, Reservation], int]:
        """Return the active reservations, and the epoch for `update`. Raises CorruptDataError."""
        state = self._decoded(node := await self._read_current())
        return await self._active(state), _epoch(state, node)

    async def _read_current(self) -> Node | None:
        return await self._tree.after_sync(self._timeline, partial(self._tree.get_if_exists, self._path))

    async def _read_with_delay(self) -> tuple[Node | None, Node | None]:
        """Read the state and then the delay. An older delay would be mistaken for an operator's."""
        return await self._read_current(), await self._tree.get_if_exists(self._delay_path)

    async def _active(self, state: MaintenanceState) -> dict[BookieId, Reservation]:
        return state.active(await self.now_ms()) if state.reservations else {}

    async def now_ms(self) -> int:
        """Return the time on the store's clock, or on this host's if the session may not write."""
        loop = asyncio.get_running_loop()
        async with self._reading_clock:
            if self._clock is not None and (age_s := loop.time() - self._clock[1]) < _CLOCK_VALID_S:
                return self._clock[0] + int(age_s * 1000)
            try:
                return await self._read_clock()
            except MetadataAccessError, MetadataMigrationError:
                return now_ms()

    async def _read_clock(self) -> int:
        path = await self._tree.create(
            f"{self._timeline}/clock-", ephemeral=True, sequential=True, parents=True
        )
        now_ms = (await self._tree.get(path)).stat.ctime_ms
        # A slow response makes the extrapolated time lag, so a reservation never ends early.
        self._clock = now_ms, asyncio.get_running_loop().time()
        await self._tree.delete(path, ANY_VERSION)
        return now_ms

    async def update(self, change: Change, checked_epoch: int | None = None) -> None:
        """Apply `change` atomically, remove expired reservations, and raise or restore the delay.

        A grant passes the epoch at which its check began. Raises StaleCheckError if that is not the current
        one, CorruptDataError, and the errors of `change`.
        """
        while True:
            # The clock comes first, so that a failed read does not interrupt the deletion of its node.
            now_ms, (node, delay) = await together(self._read_clock(), self._read_with_delay())
            old = self._decoded(node)
            reservations = tuple(sorted(change(old.active(now_ms), now_ms)))
            raised, ops = self._adjust_delay(old, reservations, delay, now_ms)
            if (reservations, raised) == (old.reservations, old.delay) and not ops:
                return
            epoch = _epoch(old, node)
            is_grant = checked_epoch is not None and not set(reservations) <= set(old.reservations)
            if is_grant and checked_epoch != epoch:
                raise StaleCheckError
            if is_grant or node is None:
                epoch = 0 if node is None else node.stat.version + 1
            new = MaintenanceState(reservations, raised, _unchecked(old, reservations, now_ms), epoch)
            if len(data := fmt.encode_state(new)) > fmt.NODE_BYTES_MAX:
                raise RefusedError("too many bookies would be in maintenance; end the maintenance of some")
            write = CreateOp(self._path, data) if node is None else SetOp(self._path, data, node.stat.version)
            with suppress(BadVersionError, NodeExistsError, NoNodeError):
                if not self._tree.is_flat or not ops:
                    await self._tree.multi([write, *ops])
                elif raised is None:
                    await apply_in_order(self._tree, [*ops, write])
                else:
                    await self._tree.multi([write])
                    await self._raise_delay(delay, raised)
                return

    async def _raise_delay(self, before: Node | None, raised: RaisedDelay) -> None:
        """Write the delay that has just been recorded, unless its value has changed since it was `before`."""
        while (
            (node := await self._tree.get_if_exists(self._delay_path)) and before and node.data == before.data
        ):
            with suppress(BadVersionError):  # an audit was requested
                await self._tree.set(
                    self._delay_path, encode_recovery_delay(raised.raised_s), node.stat.version
                )
                return

    def _adjust_delay(
        self, old: MaintenanceState, reservations: Collection[Reservation], node: Node | None, now_ms: int
    ) -> tuple[RaisedDelay | None, list[Op]]:
        """Return the new record of the delay, and the write that goes with it."""
        if node is None:
            return None, []
        try:
            stored_s = decode_recovery_delay(node.data)
        except CorruptDataError:
            return None, []
        previous_s = old.configured_delay_s(stored_s)
        reservations = [each for each in reservations if each.is_maintenance]
        added = [each.until_ms - now_ms for each in reservations if each not in old.reservations]
        # The extra second distinguishes the value from the round numbers that operators set.
        needed_s = max(added) // 1000 + 1 if added else 0
        wanted_s = max(stored_s, needed_s) if reservations else previous_s
        if wanted_s == stored_s:  # writing it again would start an audit
            return (None if previous_s == stored_s else old.delay), []
        write = SetOp(self._delay_path, encode_recovery_delay(wanted_s), node.stat.version)
        return (RaisedDelay(previous_s, wanted_s) if reservations else None), [write]

    async def remove_expired(self) -> None:
        """Remove the expired reservations. Raises CorruptDataError."""
        await self.update(lambda active, _: active.values())

    async def remove_checked(self, checked: Collection[Absence]) -> None:
        """Remove ended maintenances whose ledgers have been checked. Raises CorruptDataError."""
        while (node := await self._tree.get_if_exists(self._path)) is not None:
            old = self._decoded(node)
            new = old._replace(unchecked=tuple(each for each in old.unchecked if each not in checked))
            with suppress(BadVersionError, NoNodeError):
                if new != old:
                    await self._tree.set(self._path, fmt.encode_state(new), node.stat.version)
                return

    async def discard_corrupt(self) -> bool:
        """Replace a corrupt node with an empty state, and return whether it was corrupt."""
        node = await self._tree.get_if_exists(self._path)
        try:
            self._decoded(node)
        except CorruptDataError:
            assert node is not None
            await self._tree.set(self._path, fmt.encode_state(MaintenanceState()), node.stat.version)
            return True
        return False

    async def configured_delay(self) -> bytes | None:
        """Return the data that the delay's node would have without maintenance, or None if it is missing."""
        state = await self.state_or_empty()
        while (node := await self._tree.get_if_exists(self._delay_path)) is not None:
            before, state = state, await self.state_or_empty()
            if before != state:
                continue
            if state.delay is not None and node.data == encode_recovery_delay(state.delay.raised_s):
                return encode_recovery_delay(state.delay.previous_s)
            return node.data
        return None

    def watch(self, listener: Callable[[], None]) -> Callable[[], None]:
        """Call `listener` now and after each change. Return a function that cancels the watch."""

        async def read(watcher: Watcher) -> bool:
            await self._tree.exists(self._path, watcher)
            listener()
            return True

        return self._watches.start(self._path, read)

    async def register_keeper(self) -> None:
        """Announce that this session's autorecovery process honours and expires reservations."""
        path = f"{self._timeline}/keepers/{self._tree.session_id}"
        await self._tree.create_if_missing(path, ephemeral=True)

    async def keepers(self) -> set[int]:
        """Return the sessions that have called `register_keeper`."""
        names = await self._tree.child_names(f"{self._timeline}/keepers")
        return {int(name) for name in names if name.isdecimal() and len(name) <= 20}

    def _decoded(self, node: Node | None) -> MaintenanceState:
        try:
            return MaintenanceState() if node is None else fmt.decode_state(node.data)
        except CorruptDataError as error:
            raise CorruptDataError(
                f"cannot determine which bookies are in maintenance, because {self._path} is corrupt: "
                f"{error}; '{Command('bookie maintenance stop --all')}' resets it"
            ) from None


def _epoch(state: MaintenanceState, node: Node | None) -> int:
    """Return the node's epoch. Earlier releases store none, so each of their writes counts as a grant."""
    if node is None:
        return -1
    return node.stat.version if state.epoch is None else state.epoch


def _unchecked(old: MaintenanceState, kept: Collection[Reservation], now_ms: int) -> tuple[Absence, ...]:
    """Return the unchecked absences, one for each bookie, including the maintenances that end now."""
    absences = {each.bookie_id: each for each in old.unchecked}
    continuing = {(each.bookie_id, each.since_ms) for each in kept}
    for each in old.reservations:
        if each.is_maintenance and (each.bookie_id, each.since_ms) not in continuing:
            first = absences.pop(each.bookie_id, each)
            absences[each.bookie_id] = Absence(each.bookie_id, first.since_ms, now_ms)
    return tuple(absences.values())[-_UNCHECKED_MAX:]
