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

    async def ask(bookie_id: BookieId) -> BookieStatus:
        answer, lac, last, error = await query_lac(client, ledger_id, bookie_id, digester)
        return BookieStatus(bookie_id, "", answer, lac, last, error=error)

    sets, found = await together(
        shared_read(client, "registrations", client.metadata.registration.sets),
        map_concurrently(ask, dict.fromkeys(bookie_ids), BOOKIES_AT_ONCE),
    )
    return {each.bookie_id: replace(each, registered=sets.state_of(each.bookie_id)) for each in found}


async def query_lac(
    client: BookKeeper, ledger_id: LedgerId, bookie_id: BookieId, digester: Digester
) -> tuple[LacResponse, int | None, int | None, str | None]:
    """Return the kind of one bookie's response, its LAC, its last entry id, and its error."""
    try:
        packet, last_entry = await client.pool.channel(bookie_id).read_lac(ledger_id)
        lacs, last = [INVALID_ENTRY_ID], None
        if packet:
            lacs.append(digester.open_lac(packet, ledger_id))  # type: ignore[arg-type]
        if last_entry:
            header = digester.open_last_entry(last_entry, ledger_id)
            last = header.entry_id
            lacs.append(header.lac)  # type: ignore[arg-type]
        return LacResponse.ENTRIES, max(lacs), last, None
    except NEGATIVE:
        return LacResponse.NOTHING, INVALID_ENTRY_ID, INVALID_ENTRY_ID, None
    except DataUnknownError as error:
        return LacResponse.LIMBO, None, None, str(error)
    except NO_RESPONSE as error:
        return LacResponse.SILENT, None, None, str(error)
    except BookKeeperError as error:
        return LacResponse.ERROR, None, None, str(error)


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
