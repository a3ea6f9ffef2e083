"""Creates ledgers with default quorum sizes, and opens writers for existing ledgers."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from bkctl.client.replication import Replication, RequestedReplication
from bkctl.errors import (
    ConflictError,
    LedgerClosedError,
    LedgerExistsError,
    MetadataVersionError,
    UnauthorizedAccessError,
)
from bkctl.operations.progress import ProgressCallback, notify, warn
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.runtime.advice import Command
from bkctl.runtime.tasks import shielded
from bkctl.types import DigestType, LedgerId, LedgerMetadata, MetadataState, Versioned
from bkctl.wire.events import IdState

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.client.writer import LedgerWriter
    from bkctl.metadata.ledgers import LedgerManager


UNCLAIMED = "bkctl.unclaimed"  # this key in the custom metadata marks a ledger that has had no writer yet


@dataclass(frozen=True, slots=True)
class NewLedger:
    """Describes a ledger to create. A field that is None gets its default."""

    ensemble: int | None
    write_quorum: int | None
    ack_quorum: int | None
    digest_type: DigestType
    custom_metadata: dict[str, bytes]
    ledger_id: LedgerId | None
    password: bytes | None

    async def create(
        self,
        client: "BookKeeper",
        *,
        unclaimed: bool = False,
        keep_open: bool = False,
        progress: ProgressCallback | None = None,
    ) -> "LedgerWriter":
        """Create the ledger. An `unclaimed` ledger is meant for a later writer, which calls `claim_ledger`.

        Raises ConflictError if the ledger would stay open while bookies have old entries under its id.
        """
        ledger_id = self.ledger_id
        if ledger_id is None or await client.metadata.ledgers.exists(ledger_id):
            return await self._create(client, progress, unclaimed=unclaimed)
        await self._check_reuse(client, ledger_id, progress, stays_open=unclaimed or keep_open)
        with client.metadata.ledgers.recreating(ledger_id), client.reused_ids.overwriting(ledger_id):
            return await self._create(client, progress, unclaimed=unclaimed)

    async def check(
        self, client: "BookKeeper", progress: ProgressCallback | None, *, stays_open: bool
    ) -> None:
        """Report the errors and warnings that `create` would report now, without creating the ledger."""
        requested = RequestedReplication(self.ensemble, self.write_quorum, self.ack_quorum)
        await check_placement(client, requested, self.custom_metadata, progress)
        if self.ledger_id is not None:
            if await client.metadata.ledgers.exists(self.ledger_id):
                raise LedgerExistsError(f"ledger {self.ledger_id} already exists; choose another id")
            await self._check_reuse(client, self.ledger_id, progress, stays_open=stays_open)

    async def _check_reuse(
        self,
        client: "BookKeeper",
        ledger_id: LedgerId,
        progress: ProgressCallback | None,
        *,
        stays_open: bool,
    ) -> None:
        """Report that bookies have a deleted ledger with this id. Raises as `ReusedIds.check`."""
        requested = RequestedReplication(self.ensemble, self.write_quorum, self.ack_quorum)
        quorums = _schedule_of((await requested.choose(client.metadata.registration)).sizes)
        with client.reused_ids.overwriting(ledger_id):
            plan = await client.reused_ids.check(ledger_id, quorums, self.custom_metadata)
        if not (holders := plan.bookies(IdState.REMOVABLE, IdState.STORED)):
            return
        found = f"{holders[0]} still has entries of a deleted ledger {ledger_id}"
        if stays_open:
            raise ConflictError(f"{found}; choose another id, or run '{Command('gc run --all --wait')}'")
        advice = (
            "; if this command is interrupted, delete the new ledger" if plan.bookies(IdState.STORED) else ""
        )
        notify(progress, f"{found}; the new ledger replaces them, which cannot be undone{advice}")

    async def _create(
        self, client: "BookKeeper", progress: ProgressCallback | None, *, unclaimed: bool
    ) -> "LedgerWriter":
        requested = RequestedReplication(self.ensemble, self.write_quorum, self.ack_quorum)
        chosen = await requested.choose(client.metadata.registration)
        sizes = chosen.sizes
        writer = await client.create_ledger(
            ensemble_size=sizes.ensemble_size,
            write_quorum_size=sizes.write_quorum_size,
            ack_quorum_size=sizes.ack_quorum_size,
            digest_type=self.digest_type,
            password=self.password or b"",
            custom_metadata=self.custom_metadata | ({UNCLAIMED: b""} if unclaimed else {}),
            ledger_id=self.ledger_id,
        )
        if chosen.shortfall:
            warn(progress, f"{chosen.shortfall}; to fail instead, use --ensemble")
        return writer


def _schedule_of(sizes: Replication) -> RoundRobinSchedule:
    return RoundRobinSchedule(sizes.ensemble_size, sizes.write_quorum_size, sizes.ack_quorum_size)


async def check_placement(
    client: "BookKeeper",
    requested: RequestedReplication,
    custom_metadata: Mapping[str, bytes],
    progress: ProgressCallback | None,
    ledger_id: LedgerId | None = None,
) -> None:
    """Raise NotEnoughBookiesError if such a ledger gets no ensemble now, and report reduced sizes.

    With a `ledger_id`, this also raises the errors of `ReusedIds.check`.
    """
    chosen = await requested.choose(client.metadata.registration)
    await client.chooser.ensemble(_schedule_of(chosen.sizes), custom_metadata)
    if ledger_id is not None:
        await client.reused_ids.check(ledger_id, _schedule_of(chosen.sizes), custom_metadata)
    if chosen.shortfall:
        warn(progress, f"{chosen.shortfall}")


async def claim_ledger(
    ledgers: "LedgerManager",
    ledger_id: LedgerId,
    password: bytes | None,
    added_metadata: Mapping[str, bytes] | None = None,
    *,
    dry_run: bool = False,
) -> Versioned[LedgerMetadata]:
    """Become the only writer of a ledger that `ledger create` created, and return its metadata.

    Two writers would store different entries under the same id. `ledger create` therefore leaves a marker in
    the metadata, and the process that removes it by compare-and-set becomes the writer. Raises
    LedgerClosedError, UnauthorizedAccessError, or ConflictError if the ledger has or had a writer.
    """
    found = await ledgers.read(ledger_id)
    metadata = found.value
    if metadata.state is not MetadataState.OPEN:
        raise LedgerClosedError(
            f"ledger {ledger_id} is {metadata.state.name} and accepts no more entries; write to a new one"
        )
    if UNCLAIMED not in metadata.custom_metadata:
        raise ConflictError(
            f"ledger {ledger_id} has or had a writer, and there can be only one; write to a new ledger, or "
            f"to one created with '{Command('ledger create')}'"
        )
    if password is not None and password != (metadata.password or b""):
        raise UnauthorizedAccessError(f"ledger {ledger_id}: wrong password")
    if dry_run:
        return found
    merged = {**metadata.custom_metadata, **(added_metadata or {})}
    rest = {key: value for key, value in merged.items() if key != UNCLAIMED}
    try:
        return await ledgers.write(ledger_id, replace(metadata, custom_metadata=rest), found.version)
    except MetadataVersionError as error:
        raise ConflictError(f"another writer claimed ledger {ledger_id} first; write to a new one") from error


def attach_writer(
    client: "BookKeeper", ledger_id: LedgerId, metadata: Versioned[LedgerMetadata]
) -> "LedgerWriter":
    """Return a writer that starts at entry 0 of an open ledger. The ledger must have no other writer."""
    from bkctl.client.writer import LedgerWriter
    from bkctl.formats.entry import Digester

    writer = LedgerWriter(
        ledger_id,
        metadata,
        Digester.of(metadata.value),
        pool=client.pool,
        ledgers=client.metadata.ledgers,
        chooser=client.chooser,
        copies=client.copies,
        turn=client.turn,
        rounds=client.rounds,
        counters=client.counters,
        settings=client.settings,
        may_reuse_id=True,
    )
    return client._adopt(writer)


async def create_or_undo[T](create: Awaitable[T], delete: Callable[[T], Awaitable[object]]) -> T:
    """Create a temporary ledger. A cancelled creation may still succeed, so it is awaited and undone."""
    creating = asyncio.ensure_future(create)
    try:
        return await shielded(creating)
    except asyncio.CancelledError:
        with suppress(Exception):
            await delete(await creating)
        raise
