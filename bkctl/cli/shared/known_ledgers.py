"""Looks up the metadata of the ledgers that are stored on a bookie's disks."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from bkctl.cli.confirm import note
from bkctl.cli.context import metadata_store
from bkctl.cli.event_loop import run
from bkctl.cli.progress import progress
from bkctl.cli.shared.bookie_options import LocalBookie
from bkctl.errors import MetadataSerializationError, MetadataStoreError
from bkctl.pulsar.owners import describe_owner, owner_of
from bkctl.types import LedgerId, LedgerMetadata

DELETED, UNKNOWN = "deleted", "unknown"


@dataclass(frozen=True, slots=True)
class KnownLedger:
    """A ledger's state, and if known its creation time, its creator (`owner`) and its Pulsar topic."""

    state: str
    ctime_ms: int | None = None
    owner: str | None = None
    topic: str | None = None


def known_ledgers(conf: Path | None, ledger_ids: Sequence[int]) -> dict[int, KnownLedger] | None:
    """Query the store that `conf` or the command line specifies. Return None if neither specifies one.

    If the store fails, a warning is printed and the remaining ledgers are omitted.
    """
    uri = LocalBookie(conf).load(without_metadata=True).metadata_uri
    return run(_asked(uri, sorted(map(LedgerId, ledger_ids)))) if uri else None


async def _asked(uri: str, ledger_ids: Sequence[LedgerId]) -> dict[int, KnownLedger]:
    """Read the ledgers' metadata. If the store fails, return what has been read so far."""
    from bkctl.streams.owners import stream_owners

    found: dict[int, KnownLedger] = {}
    try:
        async with metadata_store(uri) as store:
            with progress("metadata", len(ledger_ids)) as update:
                async for group in store.ledgers.read_many(ledger_ids):
                    found |= {ledger_id: _known(metadata) for ledger_id, metadata in group}
                    update(len(found), "ledgers")
            for ledger_id, stream in (await stream_owners(store.tree, store.root, ledger_ids)).items():
                found[ledger_id] = replace(found[ledger_id], owner=stream.text)
    except MetadataStoreError as error:
        note(f"states of ledgers are unknown: {error}")
    return found


def _known(metadata: LedgerMetadata | Exception) -> KnownLedger:
    if not isinstance(metadata, LedgerMetadata):
        return KnownLedger(UNKNOWN if isinstance(metadata, MetadataSerializationError) else DELETED)
    ctime_ms = metadata.created_ms if metadata.ctime_ms is None else metadata.ctime_ms
    owner = owner_of(metadata.custom_metadata)
    return KnownLedger(
        metadata.state.name, ctime_ms, describe_owner(metadata.custom_metadata), owner and owner.topic
    )
