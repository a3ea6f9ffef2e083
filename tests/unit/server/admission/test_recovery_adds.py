"""A recovery add replaces an intact entry only if that was provably never acknowledged (I27, B11)."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from itertools import product
from unittest.mock import patch

import pytest

from bkctl.formats import request_v2 as v2
from bkctl.formats import request_v3 as v3
from bkctl.formats.entry import Digester, read_header
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.metadata.drivers.memory import MemoryStore
from bkctl.server.bookie import Bookie
from bkctl.types import DigestType
from tests.support.embedded_bookie import KEY, Wire, fence, peers_of, read, running_bookie
from tests.support.packing import pack_entries
from tests.support.sweeps import sweep
from tests.unit.server.gc_world import described, world
from tests.unit.server.word_entries import (
    CHECKED,
    FENCED,
    OK,
    PLACES,
    STORED,
    add_all,
    content,
    create,
    entries,
    move_entries,
    write_old,
)

pytestmark = [pytest.mark.fault("F86"), pytest.mark.simulated, pytest.mark.slow]


async def rewrite(wire, bodies, protocol="v2"):
    """Send recovery adds together, and return their results in the order of the entry ids."""
    if protocol == "v2":
        return await add_all(wire, bodies, flags=v2.RECOVERY_ADD | v2.HIGH_PRIORITY)
    frame = partial(wire.v3_frame, pb.ADD_ENTRY, masterKey=KEY, flag=pb.AddRequest.RECOVERY_ADD)
    wire.send(b"".join(frame(ledgerId=7, entryId=read_header(body).entry_id, body=body) for body in bodies))
    responses = [v3.decode_response(await wire.frame()) for _ in bodies]
    return [
        pb.StatusCode.Name(each.status) for each in sorted(responses, key=lambda r: r.addResponse.entryId)
    ]


@sweep(("place", "protocol", "digest"), product(PLACES, ("v2", "v3"), DigestType), every=9)
async def test_another_lac_is_no_difference_but_another_payload_is(tmp_path, place, protocol, digest):
    piece_bytes = "1" if place == "journal as entry log" else "0"
    async with world(tmp_path, **CHECKED | {"bkctl.journalPieceBytesMin": piece_bytes}) as w:
        await write_old(w, digest=digest)
        await move_entries(w, place)
        await w.wire.ask(fence(7))
        wire = await Wire.to(w.server)
        assert await rewrite(wire, entries("new3* new4* new5*", digest=digest), protocol) == [FENCED] * 3
        assert await rewrite(wire, entries("new6*", digest=digest), protocol) == [FENCED]
        assert await content(w, digest=digest) == STORED
        with patch.object(w.server.guard, "advance", wraps=w.server.guard.advance) as advance:
            adds = entries("old1* old2* old3* old4* old5*", digest=digest)
            assert await rewrite(wire, adds, protocol) == [OK] * 5
        assert not advance.called
        assert not w.server.storage.ledger(7).watched
        await move_entries(w, "replay")
        assert await content(w, digest=digest) == "old0 old1 old2 old3 old4 old5"


@pytest.mark.parametrize("digest", DigestType)
async def test_a_difference_where_a_mac_would_be_counts(tmp_path, digest):
    def packed(lac, payload):
        return pack_entries(Digester(digest, b""), 7, 3, lac, 0, [payload.ljust(30)])[0]

    async with world(tmp_path, **CHECKED) as w:
        await create(w, digest=digest)
        assert await add_all(w.wire, packed(2, b"old")) == [OK]
        assert await rewrite(w.wire, packed(1, b"new")) == [FENCED]


async def test_a_run_fills_a_gap_without_replacing_its_own_or_other_entries(tmp_path):
    async with world(tmp_path, **CHECKED) as w:
        await write_old(w, 8)
        await create(w)
        assert await rewrite(w.wire, entries("old6 old7")) == [OK] * 2
        with patch.object(Bookie, "add_entry", side_effect=AssertionError("a gap takes the fast path")):
            assert await rewrite(w.wire, entries("old0 old1")) == [OK] * 2
        assert w.server.storage.ledger(7).highest_entry_id == 7
        assert sorted(await rewrite(w.wire, entries("old2 old3 new3"))) == [FENCED, OK, OK]
        assert await rewrite(await Wire.to(w.server), entries("old4 old5 new6")) == [OK, OK, FENCED]
        assert await rewrite(await Wire.to(w.server), entries("old2", 8) + entries("new7")) == [OK, FENCED]
        assert await content(w) == " ".join(f"old{entry_id}" for entry_id in range(8))


@pytest.mark.parametrize("digest", [DigestType.CRC32C, DigestType.MAC])
@pytest.mark.parametrize("position", [16, 33, -1], ids=["lac", "digest", "payload"])
async def test_a_corrupt_replica_is_repaired(tmp_path, position, digest):
    async with world(tmp_path, **CHECKED) as w:
        await create(w, digest=digest)
        corrupt = bytearray(*entries("old3", digest=digest))
        corrupt[position] ^= 1
        assert await add_all(w.wire, [bytes(corrupt)]) == [OK]
        assert await rewrite(w.wire, entries("old3*", digest=digest)) == [OK]
        assert await content(w, digest=digest) == "old3"


@pytest.mark.parametrize("reason", ["reused id", "other bookies"])
async def test_a_copy_replaces_entries_that_are_no_replicas(tmp_path, reason):
    async with world(tmp_path, **CHECKED) as w:
        await write_old(w)
        await asyncio.sleep(1)
        if reason == "reused id":
            await create(w, token=2)
        else:
            await w.rewrite(7, replace(described(["other"], last=4), digest_type=DigestType.CRC32C))
        assert await rewrite(w.wire, entries("new0 new1 new2 new3 new4")) == [OK] * 5
        assert await content(w) == "new0 new1 new2 new3 new4"


@pytest.mark.parametrize(
    ("ack_quorum", "on_peers", "expected"),
    [
        (2, ["new", "new"], OK),
        (3, ["new", "new"], OK),
        (2, ["new", "old"], FENCED),
        (3, ["new", "old"], FENCED),
        (2, ["new", None], FENCED),
        (2, ["new"], FENCED),
        (1, ["new", "new"], FENCED),
    ],
)
async def test_the_other_replicas_decide_which_entry_is_a_second_writers(
    tmp_path, ack_quorum, on_peers, expected
):
    names, memory = [f"bookie-{number}" for number in range(len(on_peers) + 1)], MemoryStore()
    async with AsyncExitStack() as stack:
        start = partial(running_bookie, metadata=memory, peers=peers_of, **CHECKED)
        servers = [await stack.enter_async_context(start(tmp_path / name, bookieId=name)) for name in names]
        metadata = replace(described(names), ack_quorum_size=ack_quorum)
        await servers[0].store.ledgers.create(metadata, 7, creator_token=1)
        wires = [await Wire.to(server) for server in servers]
        for wire, word in zip(wires, ["old", *on_peers], strict=True):
            if word is not None:
                assert await add_all(wire, entries(f"{word}1")) == [OK]
        assert await rewrite(wires[0], entries("new1*")) == [expected]
        assert [(await wires[0].ask(read(7, 1))).entry] == entries("new1*" if expected == OK else "old1")


@pytest.mark.parametrize("foreign", [2, 5, 8], ids=["shorter", "as long", "longer"])
async def test_a_recovery_repairs_the_replica_that_a_second_writer_has_filled(tmp_path, foreign):
    names, memory = [f"bookie-{number}" for number in range(3)], MemoryStore()
    async with AsyncExitStack() as stack:
        start = partial(running_bookie, metadata=memory, peers=peers_of, **CHECKED)
        servers = [await stack.enter_async_context(start(tmp_path / name, bookieId=name)) for name in names]
        ledgers = servers[0].store.ledgers
        await ledgers.create(replace(described(names), ack_quorum_size=2), 7, creator_token=1)
        wires = [await Wire.to(server) for server in servers]
        for wire, word, count in zip(wires, ("new", "old", "old"), (foreign, 5, 5), strict=True):
            assert await add_all(wire, entries(" ".join(f"{word}{n}*" for n in range(count)))) == [OK] * count
        client = peers_of(servers[0].store)
        stack.push_async_callback(client.close)
        closed = await client.recover(7, await ledgers.read(7))
        assert (closed.last_entry_id, closed.last_segment.ensemble) == (4, tuple(names))
        for wire in wires:
            found = [(await wire.ask(read(7, entry_id))).entry for entry_id in range(5)]
            assert found == entries("old0* old1* old2* old3* old4*")
