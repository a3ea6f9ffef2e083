"""Prepares an offline directory for service, while the bookie still rejects all requests for its ledgers.

The directory acknowledges nothing during the scan of the metadata, so the scan covers all that it can have
lost. It stays offline until the directory record says otherwise, so a crash at any step has no effect.
"""

import asyncio
import os
from array import array
from collections.abc import Mapping
from concurrent.futures import Executor
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from bkctl.config.bookie import BookieSettings
from bkctl.errors import RefusedError
from bkctl.formats.cookie import Cookie
from bkctl.formats.directory_record import DirectoryEntry
from bkctl.formats.entry import Digester
from bkctl.formats.ledger_identity import identity_of, updated_identity
from bkctl.server.directories.probe import mount_point, paths_of
from bkctl.server.directories.retention import JournalRetention, RetainedLedger
from bkctl.server.directories.reused_ids import JoiningLedgers, Outage, StoreClock, last_in_service_ms
from bkctl.server.identity import is_stamped
from bkctl.server.integrity.preboot_check import (
    LossAction,
    loss_action_for,
    master_key_of,
    put_in_limbo,
    read_all_ledgers,
)
from bkctl.server.mounts import require_mounted
from bkctl.server.store_guard import StoreGuard
from bkctl.storage.directory_record import read_copy
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.fs import Fs
from bkctl.storage.ledger_ids import ascending_ids
from bkctl.storage.pools import Cancel, run_in
from bkctl.storage.unchecked import UNCHECKED
from bkctl.types import LedgerId, LedgerMetadata, MetadataState

_LEDGERS_AT_ONCE = 1024  # before yielding to the event loop


def check_replacement(
    settings: BookieSettings,
    number: int,
    entry: DirectoryEntry,
    cookie: Cookie,
    *,
    keep_data: bool,
    any_mount: bool,
) -> None:
    """Check that the paths of an offline directory may come online. Blocks, and changes nothing.

    Raises:
        RefusedError: A path is missing, is on another mount than before, or has unexpected content.
        BookieStartError: A path has the cookie of another bookie, or lacks an expected mount.
        OSError: A path cannot be read.
    """
    paths = paths_of(settings, number)
    require_mounted(paths)
    for path in paths:
        if not os.path.isdir(path):
            raise RefusedError(f"{path} is not a usable directory: mount the disk, and create it")
        current = Path(path, "current")
        names = os.listdir(current) if os.path.isdir(current) else []
        if keep_data and not is_stamped(current, cookie):
            raise RefusedError(
                f"{current} has no data of this bookie: mount the old disk, or omit --keep-data"
            )
        if names and not keep_data and UNCHECKED not in names:
            raise RefusedError(
                f"{current} is not empty, and nothing in it was deleted: mount an empty disk, move that"
                " directory away, or use --keep-data if its disk is healthy"
            )
    for path, before in zip(paths, entry.mounts, strict=False):
        if not any_mount and (now := mount_point(path)) != before:
            raise RefusedError(
                f"{path} was on the file system of {before} and is now on that of {now}: mount the new disk,"
                " or use --force if this is intended"
            )


def check_same_disks(settings: BookieSettings, number: int, fs: Fs) -> None:
    """Check that a ledger directory and its index directory came online together. Blocks.

    The index of another disk points into the wrong entry logs, so the integrity check would count entries as
    stored that are not.

    Raises:
        RefusedError: One of them was replaced after the other had been removed.
        OSError, CorruptDataError: A directory record cannot be read.
    """
    paths = paths_of(settings, number)
    records = [read_copy(fs, Path(path, "current")) for path in paths]
    epochs = [0 if record is None else record.joined(number) for record in records]
    for path, joined in zip(paths, epochs, strict=True):
        if joined < max(epochs):
            raise RefusedError(
                f"{' and '.join(paths)} were not in service together, because {path} is older: mount the"
                " disks that belong together, or use --force if you are sure that they do"
            )


async def reconcile(
    directory: DirectoryStorage,
    number: int,
    count: int,
    entry: DirectoryEntry,
    guard: StoreGuard,
    *,
    fs: Fs,
    retention: JournalRetention,
    thread: Executor,
    keep_data: bool,
) -> tuple[NDArray[np.int64], NDArray[np.int64]]:
    """Put the ledgers that directory `number` of `count` may have held in limbo, and restore what is known.

    That is its fences and its retained journal records. `thread` is its storage thread.

    Returns:
        The lost ledgers that it no longer needs to hold, and the ledgers in its old files that the metadata
        store does not know, or whose ids it has reused.

    Raises:
        MetadataStoreError, CorruptDataError, OSError: The metadata store or the directory is unusable.
    """
    unflushed = await run_in(thread, retention.ledgers, number, on_cancel=Cancel.ABANDON)
    kept = await run_in(
        thread, _kept_ledgers, directory, entry, unflushed if keep_data else {}, on_cancel=Cancel.ABANDON
    )
    known, journaled = array("q"), dict[int, LedgerMetadata]()
    outage = Outage(entry.since_ms)
    if keep_data:
        current = directory.directory
        outage = Outage(
            await run_in(thread, retention.offline_since_ms, number, current, on_cancel=Cancel.ABANDON),
            await run_in(thread, last_in_service_ms, fs, current, on_cancel=Cancel.ABANDON),
            keep_data=True,
        )
    joining = JoiningLedgers(directory, unflushed, outage, await StoreClock.measure(guard), guard, thread)
    async for ledger_id, metadata in read_all_ledgers(guard.store.ledgers):
        if ledger_id % count != number:
            continue
        if metadata is not None and await joining.holds_another_ledger(ledger_id, metadata):
            continue
        known.append(ledger_id)
        key = b"" if metadata is None else master_key_of(metadata)
        put_in_limbo(directory, ledger_id, _loss_action(ledger_id, metadata, entry, guard), key)
        if metadata is not None and (found := directory.ledgers.get(ledger_id)) is not None:
            directory.set_identity(found, updated_identity(found.identity, identity_of(metadata)))
        if metadata is not None and ledger_id in unflushed:
            journaled[ledger_id] = metadata
    await guard.verify()
    for position, ledger_id in enumerate(kept.tolist(), 1):
        directory.set_limbo(directory.ledgers[ledger_id])
        if position % _LEDGERS_AT_ONCE == 0:
            await asyncio.sleep(0)
    await _restore_fences(directory, entry)

    def is_obsolete(ledger_id: int, offline_ms: int) -> bool:
        return ledger_id in journaled and joining.is_obsolete(ledger_id, journaled[ledger_id], offline_ms)

    def complete() -> tuple[NDArray[np.int64], NDArray[np.int64]]:
        digesters = {i: Digester.of(each) for i, each in journaled.items() if each.password is not None}
        retention.apply(number, directory, digesters, is_obsolete)
        gone = np.setdiff1d(entry.stored, directory.ledger_ids(), assume_unique=True)
        return gone, np.setdiff1d(kept, ascending_ids(known), assume_unique=True)

    return await run_in(thread, complete, on_cancel=Cancel.ABANDON)


def _kept_ledgers(
    directory: DirectoryStorage, entry: DirectoryEntry, unflushed: Mapping[int, RetainedLedger]
) -> NDArray[np.int64]:
    """Create the ledgers that only the journal has, give them their identities, and return all ids."""
    for ledger_id, ledger in unflushed.items():
        if ledger_id not in directory.ledgers and entry.may_have_stored(ledger_id):
            descriptor = directory.create_ledger(ledger_id, ledger.master_key)
            identity, *others = ledger.identities.values()
            if identity is not None and not others:
                directory.set_identity(descriptor, identity)
    return directory.ledger_ids()


def _loss_action(
    ledger_id: LedgerId, metadata: LedgerMetadata | None, entry: DirectoryEntry, guard: StoreGuard
) -> LossAction:
    if metadata is None:
        return LossAction.FENCED
    held = entry.may_have_stored(ledger_id)
    action = loss_action_for(metadata, guard.bookie_id)
    if action is LossAction.NOTHING:  # the bookie has been replaced, but a writer may choose it again
        return LossAction.LIMBO if held and entry.complete and not metadata.closed else action
    if metadata.state is MetadataState.OPEN and not held and not guard.predates_a_restore(metadata):
        return LossAction.NOTHING  # this bookie has acknowledged nothing, so the writer may continue
    return action


async def _restore_fences(directory: DirectoryStorage, entry: DirectoryEntry) -> None:
    for position, ledger_id in enumerate(entry.fenced.tolist(), 1):
        descriptor = directory.ledgers.get(ledger_id)
        if descriptor is None:
            directory.tombstones.add(ledger_id)
        else:
            directory.set_fenced(descriptor)
        if position % _LEDGERS_AT_ONCE == 0:
            await asyncio.sleep(0)
