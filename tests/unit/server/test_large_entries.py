"""Entries that are larger than the write cache."""

from bkctl.formats import request_v2 as v2
from tests.support.embedded_bookie import Wire, add, entry, read, running_bookie

MIB = 1 << 20


async def test_large_entries_are_stored_between_small_ones_and_the_cache_shrinks_again(tmp_path):
    payloads = [bytes([n]) * size for n, size in enumerate((10, 3 * MIB, 4 * MIB, 10, 3 * MIB, 10))]
    async with running_bookie(tmp_path, dbStorage_writeCacheMaxSizeMb="4") as server:
        wire = await Wire.to(server)
        for entry_id, payload in enumerate(payloads):
            assert (await wire.ask(add(1, entry_id, payload))).rc == 0
        for _ in range(2):
            await server.checkpointer.checkpoint()
            assert server.storage.directories[0].active.capacity == 2 * MIB
        for entry_id, payload in enumerate(payloads):
            expected = v2.ReadResponse(0, 1, entry_id, entry(1, entry_id, payload))
            assert await wire.ask(read(1, entry_id)) == expected
