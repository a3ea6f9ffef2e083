"""Writes and reads ledgers on one bookie, with a word such as `old3` for each entry."""

from dataclasses import replace
from functools import partial

from bkctl.formats import request_v2 as v2
from bkctl.formats import request_v3 as v3
from bkctl.formats.entry import Digester, read_header
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.result_code import ResultCode
from bkctl.types import DigestType
from tests.support.embedded_bookie import (
    KEY,
    OWN_DISK,
    Wire,
    read,
)
from tests.support.packing import pack_entries
from tests.unit.server.gc_world import ME, described

OK, FENCED = "EOK", "EFENCED"
CHECKED = {"bkctl.checkFirstAdds": "true", **OWN_DISK}
PLACES = (
    "active cache",
    "flushing cache",
    "entry log",
    "journal as entry log",
    "restart",
    "replay",
    "read cache",
)
PROTOCOLS = ("v2", "plain v3", "deferred v3")
STORED = "old0 old1 old3 old4"  # entry 2 is in another stripe, or has not arrived yet


def entries(words, ledger_id=7, digest=DigestType.CRC32C):
    """Pack words such as `old3`, which is entry 3. `old3*` has the same payload, but another LAC."""
    packed = []
    for word in words.split():
        name = word.rstrip("*")
        entry_id = int(name[3:])
        lac = entry_id - 1 if name == word else -1
        payloads = [name.encode().ljust(40, b".")]
        packed += pack_entries(Digester(digest, b""), ledger_id, entry_id, lac, 40 * entry_id, payloads)[0]
    return packed


async def add_all(wire, bodies, protocol="v2", flags=0):
    """Send the adds together, and return their results in the order of the entry ids."""
    if protocol == "v2":
        wire.send(b"".join(v2.AddRequest(flags, KEY, body).encode() for body in bodies))
        names = {code.rc: code.name for code in ResultCode}
        responses = [v2.decode_response(await wire.frame()) for _ in bodies]
        results = [(each.entry_id, names[each.rc]) for each in responses]
    else:
        more = {"writeFlags": v3.DEFERRED_SYNC} if protocol == "deferred v3" else {}
        frame = partial(wire.v3_frame, pb.ADD_ENTRY, masterKey=KEY, **more)
        pairs = zip(map(read_header, bodies), bodies, strict=True)
        wire.send(b"".join(frame(ledgerId=ids[0], entryId=ids[1], body=body) for ids, body in pairs))
        responses = [v3.decode_response(await wire.frame()) for _ in bodies]
        results = [(each.addResponse.entryId, pb.StatusCode.Name(each.status)) for each in responses]
    return [name for _, name in sorted(results)]


async def content(w, ledger_id=7, digest=DigestType.CRC32C):
    wire, digester = await Wire.to(w.server), Digester(digest, b"")
    found = [await wire.ask(read(ledger_id, entry_id)) for entry_id in range(8)]
    payloads = [digester.open_entry(each.entry, ledger_id, each.entry_id) for each in found if each.rc == 0]
    return " ".join(payload.rstrip(b".").decode() for payload in payloads)


async def create(w, ledger_id=7, digest=DigestType.CRC32C, token=1, **fields):
    if await w.store.ledgers.exists(ledger_id):
        await w.store.ledgers.delete(ledger_id)
    await w.store.ledgers.create(
        replace(described([ME]), digest_type=digest, **fields), ledger_id, creator_token=token
    )


async def write_old(w, ledger_id=7, digest=DigestType.CRC32C):
    await create(w, ledger_id, digest)
    assert await add_all(w.wire, entries(STORED, ledger_id, digest)) == [OK] * 4


async def move_entries(w, place, settings=CHECKED):
    if place == "flushing cache":
        assert w.server.storage.directories[0].rotate()
    elif place in ("restart", "replay"):
        if place == "replay":
            w.server.failed.set_result(OSError("killed"))
        await w.stop()
        await w.start(**settings)
    elif place != "active cache":
        await w.server.flush()
    if place == "read cache":
        for ledger_id in w.held():
            await w.wire.ask(read(ledger_id, 0))
