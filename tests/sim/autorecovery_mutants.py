"""Known defects of the auditor and the replication worker, reintroduced on purpose."""

import asyncio
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import replace
from typing import Any
from unittest.mock import AsyncMock, patch

from bkctl.autorecovery.auditor import bookie_check
from bkctl.autorecovery.auditor.bookie_check import BookieCheck
from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.repair.entry_copier import EntryCopier
from bkctl.formats.underreplication import lock_path
from bkctl.metadata.api import ANY_VERSION
from bkctl.metadata.underreplication import Underreplication
from bkctl.replicas import checker
from bkctl.replicas.checker import LedgerChecker
from bkctl.replicas.fragments import LedgerFragment, find_missing_fragments
from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata
from tests.sim.cluster import PASSWORD
from tests.sim.mutant import Mutant


@contextmanager
def _unverified(defect: AbstractContextManager[Any]) -> Iterator[None]:
    """Also skip the verification of the target, which would repair `defect`."""
    with defect, patch.object(LedgerChecker, "find_missing_entries", AsyncMock(return_value=())):
        yield


def _replaces_at_once() -> AbstractContextManager[Any]:
    store = EntryCopier.store

    async def hasty(self: EntryCopier, *arguments: Any) -> None:
        self.storing = asyncio.create_task(store(self, *arguments))  # type: ignore[attr-defined]

    return _unverified(patch.object(EntryCopier, "store", hasty))


def _last_entry_left_out() -> AbstractContextManager[Any]:
    entry_ids = LedgerFragment.entry_ids

    def all_but_one(self: LedgerFragment) -> Iterator[EntryId]:
        return iter([*entry_ids(self)][:-1])

    return _unverified(patch.object(LedgerFragment, "entry_ids", all_but_one))


def _fragments_of_live_bookies() -> AbstractContextManager[Any]:
    def fragments_of_lost_bookies(*arguments: Any) -> list[LedgerFragment]:
        return [hole for hole in find_missing_fragments(*arguments) if hole.gone]

    return patch.object(checker, "find_missing_fragments", fragments_of_lost_bookies)


def _unmarks_blindly() -> AbstractContextManager[Any]:
    look = LedgerChecker.check

    async def blind(self: LedgerChecker, *arguments: Any, **named: Any) -> Any:
        return replace(await look(self, *arguments, **named), fragments=[])

    return patch.object(LedgerChecker, "check", blind)


def _last_segment_only() -> AbstractContextManager[Any]:
    def members_of(metadata: LedgerMetadata) -> set[BookieId]:
        return set(metadata.last_segment.ensemble)

    return patch.object(bookie_check, "ledger_bookies", members_of)


def _unlocks_for_others() -> AbstractContextManager[Any]:
    async def unlock(self: Underreplication, ledger_id: LedgerId) -> None:
        await self._tree.delete(lock_path(self._root, ledger_id), ANY_VERSION)

    return patch.object(Underreplication, "unlock", unlock)


def _keeps_locks() -> AbstractContextManager[Any]:
    async def keep(_self: Underreplication, _ledger_id: LedgerId) -> None: ...

    return patch.object(Underreplication, "unlock", keep)


def _overlooks_one() -> AbstractContextManager[Any]:
    registered = BookieCheck.registered

    async def all_but_one(self: BookieCheck) -> frozenset[BookieId]:
        found = sorted(await registered(self))
        which = int(asyncio.get_running_loop().time()) % max(1, len(found))
        return frozenset(found[:which] + found[which + 1 :])

    return patch.object(BookieCheck, "registered", all_but_one)


def _closes_at_what_is_confirmed() -> AbstractContextManager[Any]:
    recover = BookKeeper.recover_ledger

    async def close(self: BookKeeper, ledger_id: LedgerId, password: bytes | None = None) -> Any:
        if password is not None:  # only a recovery passes the password
            return await recover(self, ledger_id, password)
        reader = await self.open_ledger_no_recovery(ledger_id, PASSWORD)
        found = await self.metadata.ledgers.read(ledger_id)
        closed = found.value.with_closed(reader.last_add_confirmed, reader.length)
        return await self.metadata.ledgers.write(ledger_id, closed, found.version)

    return patch.object(BookKeeper, "recover_ledger", close)


OF_AUTORECOVERY = [
    Mutant("A01", "replaced before the replicas are stored", _replaces_at_once, "autorecovery", 500),
    Mutant("A02", "the last entry is not copied", _last_entry_left_out, "autorecovery", 500),
    Mutant("A03", "gaps on live bookies are ignored", _fragments_of_live_bookies, "autorecovery", 1500),
    Mutant("A04", "a marker is removed without a check", _unmarks_blindly, "autorecovery", 500),
    Mutant("A05", "the auditor checks last segments only", _last_segment_only, "autorecovery", 500),
    Mutant("A06", "a worker releases another worker's lock", _unlocks_for_others, "autorecovery", 1000),
    Mutant("A07", "a worker keeps its lock", _keeps_locks, "autorecovery", 500),
    Mutant("A08", "a registered bookie is treated as lost", _overlooks_one, "autorecovery", 500),
    Mutant("A09", "a worker closes the ledger at its LAC", _closes_at_what_is_confirmed, "autorecovery", 500),
]
