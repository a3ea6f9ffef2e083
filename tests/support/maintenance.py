"""Puts bookies into maintenance without a check, and controls the clock of the in-memory metadata store."""

import asyncio

import pytest

from bkctl.formats.maintenance import Reservation
from bkctl.metadata.drivers import memory
from bkctl.metadata.store import MetadataStore
from bkctl.types import BookieId


async def reserve(store: MetadataStore, bookie_id: str, duration_s: int = 3600) -> None:
    def change(active: dict[BookieId, Reservation], now_ms: int) -> list[Reservation]:
        added = Reservation(BookieId(bookie_id), now_ms, now_ms + duration_s * 1000, "ann@ops", "kernel", "t")
        return [*(active | {added.bookie_id: added}).values()]

    await store.maintenance.update(change)


async def release(store: MetadataStore, bookie_id: str) -> None:
    await store.maintenance.update(lambda active, _: [active[b] for b in active if b != bookie_id])


def use_loop_clock(patch: pytest.MonkeyPatch) -> None:
    """Make the in-memory store follow virtual time. Its clock is then decades behind the host's."""

    def now_ms() -> int:
        return 1_000_000 + int(asyncio.get_running_loop().time() * 1000)

    patch.setattr(memory, "now_ms", now_ms)
