"""Queries the bookies of a ledger for its state, without fencing or changing it."""

from collections.abc import Iterable
from dataclasses import replace
from functools import partial

from bkctl.client.bookkeeper import BookKeeper
from bkctl.config.security import admin_access
from bkctl.errors import (
    BkctlError,
    BookKeeperError,
    DataUnknownError,
    NotFoundError,
    UnauthorizedAccessError,
)
from bkctl.formats.entry import Digester
from bkctl.formats.recovery_adds import RecoveryAdds
from bkctl.formats.service_info import ADMIN_GRPC
from bkctl.inspection.facts import BookieStatus, BookieStatuses, LacResponse, validate_metadata
from bkctl.inspection.survey_batch import shared_read
from bkctl.quorum.lac import NEGATIVE
from bkctl.replicas.reader import NO_RESPONSE
from bkctl.runtime.tasks import map_concurrently, together
from bkctl.types import INVALID_ENTRY_ID, BookieId, LedgerId, LedgerMetadata, Versioned

BOOKIES_AT_ONCE = 16


def checked_digester(ledger_id: LedgerId, metadata: LedgerMetadata, password: bytes | None) -> Digester:
    """Return the ledger's digester. Raises UnauthorizedAccessError if a given password is wrong."""
    stored = metadata.password
    if password is not None and stored is not None and password != stored:
        raise UnauthorizedAccessError(f"ledger {ledger_id}: wrong password")
    return Digester.of(metadata, password)


async def read_valid_metadata(client: BookKeeper, ledger_id: LedgerId) -> Versioned[LedgerMetadata]:
    """Read and validate the metadata.

    Raises NoSuchLedgerOnMetadataServerError, MetadataSerializationError or MetadataStoreError.
    """
    stored = await client.metadata.ledgers.read(ledger_id)
    validate_metadata(ledger_id, stored.value)
    return stored


async def query_bookies(
    client: BookKeeper,
    ledger_id: LedgerId,
    bookie_ids: Iterable[BookieId],
    digester: Digester,
) -> dict[BookieId, BookieStatus]:
    """Query each bookie for its LAC and its last entry. Raises MetadataStoreError."""

    ask = partial(query_lac, client, ledger_id, digester=digester)
    sets, found = await together(
        shared_read(client, "registrations", client.metadata.registration.sets),
        map_concurrently(ask, dict.fromkeys(bookie_ids), BOOKIES_AT_ONCE),
    )
    return {each.bookie_id: replace(each, registered=sets.state_of(each.bookie_id)) for each in found}


async def query_lac(
    client: BookKeeper, ledger_id: LedgerId, bookie_id: BookieId, digester: Digester
) -> BookieStatus:
    """Return one bookie's response, without its registration."""
    status = partial(BookieStatus, bookie_id, "")
    try:
        packet, last_entry = await client.pool.channel(bookie_id).read_lac(ledger_id)
        explicit = digester.open_lac(packet, ledger_id) if packet else None
        last = digester.open_last_entry(last_entry, ledger_id) if last_entry else None
    except NEGATIVE:
        return status(LacResponse.NOTHING, INVALID_ENTRY_ID, INVALID_ENTRY_ID)
    except DataUnknownError as error:
        return status(LacResponse.LIMBO, error=str(error))
    except NO_RESPONSE as error:
        return status(LacResponse.SILENT, error=str(error))
    except BookKeeperError as error:
        return status(LacResponse.ERROR, error=str(error))
    lac = max(INVALID_ENTRY_ID if explicit is None else explicit, last.lac if last else INVALID_ENTRY_ID)
    return status(LacResponse.ENTRIES, lac, last.entry_id if last else None, explicit_lac=explicit)


async def with_admin_states(
    client: BookKeeper, ledger_id: LedgerId, statuses: BookieStatuses
) -> BookieStatuses:
    """Complete the statuses of the responding bookies, for example with whether the ledger is fenced."""
    responding = [each for each in statuses.values() if each.response is not LacResponse.SILENT]
    found = await map_concurrently(partial(_with_admin_state, client, ledger_id), responding, BOOKIES_AT_ONCE)
    return {**statuses, **{each.bookie_id: each for each in found}}


async def _with_admin_state(client: BookKeeper, ledger_id: LedgerId, status: BookieStatus) -> BookieStatus:
    """Add what only the bookie's admin service reports, if that responds."""
    try:
        info = await client.metadata.registration.service_info(status.bookie_id)
        if info.address_of(ADMIN_GRPC) is None:
            return status
        from bkctl.admin.rpc.client import connect

        access = admin_access(client.settings)
        async with await connect(client.metadata.registration, status.bookie_id, access=access) as admin:
            try:
                ledger = await admin.ledger(ledger_id)
            except NotFoundError:
                return replace(status, fenced=False)
    except BkctlError:
        return status
    recovery_adds = next((each for each in RecoveryAdds if each == ledger.recovery_adds), None)
    return replace(status, fenced=ledger.fenced, recovery_adds=recovery_adds, directory=ledger.directory)
