"""A bookie on small disks, and ledgers that fill them."""

from contextlib import asynccontextmanager

from bkctl.formats import request_v2 as v2
from tests.support.embedded_bookie import KEY, OWN_DISK
from tests.support.packing import pack_entries
from tests.support.small_disks import MIB, SMALL_RESERVES, small_disks
from tests.unit.server.gc_world import DIGESTER, ME, described, world

ENTRY_BYTES = 64 << 10


def entry_of(ledger_id, entry_id):
    (packed,), _ = pack_entries(DIGESTER, ledger_id, entry_id, entry_id - 1, 0, [bytes(ENTRY_BYTES)])
    return packed


@asynccontextmanager
async def bookie_on_small_disks(tmp_path, *, journal_mib=64, directories=1, holes=False, **settings):
    """Yield a world with a volume for its journal, and one of 64 MiB for each ledger directory."""
    with small_disks() as fs:
        fs.has_holes = holes
        volumes = [fs.mount(tmp_path / f"ledgers-{number}", 64 * MIB) for number in range(directories)]
        journal_volume = fs.mount(tmp_path / "journal", journal_mib * MIB)
        settings = {
            **SMALL_RESERVES,
            **OWN_DISK,
            "fs": fs,
            "ledgerDirectories": ",".join(str(each.root) for each in volumes),
            "gcOverreplicatedLedgerWaitTime": None,
            **settings,
        }
        async with world(tmp_path, **settings) as w:
            w.volumes, w.journal_volume, w.settings, w.counts = volumes, journal_volume, settings, {}
            yield w


async def write(w, rounds, *ledger_ids):
    """Add one entry to each of these ledgers per round, and flush so often that they share their logs."""
    for ledger_id in set(ledger_ids) - w.counts.keys():
        await w.create(described([ME]), ledger_id)
        w.counts[ledger_id] = 0
    for _ in range(rounds):
        for ledger_id in ledger_ids:
            response = await w.wire.ask(v2.AddRequest(0, KEY, entry_of(ledger_id, w.counts[ledger_id])))
            assert response.rc == 0, w.server.view.read_only_reasons
            w.counts[ledger_id] += 1
        await w.server.flush()


async def delete(w, ledger_id):
    await w.store.ledgers.delete(ledger_id)
    del w.counts[ledger_id]
