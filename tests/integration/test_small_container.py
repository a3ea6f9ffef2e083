"""In 256 MiB, no load gets a bookie killed, and clients that follow the protocol finish their work.

cgroup v1 does not charge socket buffers to the limit, so the test adds them, as cgroup v2 would.
"""

import asyncio
import random
import resource
import socket
import ssl
import struct
import threading
from contextlib import contextmanager
from typing import NamedTuple

import pytest

from bkctl.client import BookKeeper
from bkctl.formats import request_v2 as v2
from bkctl.formats import request_v3 as v3
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.result_code import ResultCode
from bkctl.types import DigestType
from tests.support.certificates import authority
from tests.support.cgroups import NoCgroupError
from tests.support.cluster import Cluster
from tests.support.disks import CLOUD
from tests.support.embedded_bookie import KEY, Wire, add, entry, read

pytestmark = pytest.mark.long  # because it needs a writable cgroup

MIB = 1 << 20
LIMIT_MIB = 256
CODE_MIB = 16  # of page cache and kernel objects, without which the bookie could not run
LARGEST = 5 * MIB - 256
MIXED = (1, 1, 100, 100, 1000, 5000, 30_000, 70_000, 70_000, 200_000, 200_000, 900_000)
TIMEOUT_S = 300


class Load(NamedTuple):
    connections: int
    sizes: tuple[int, ...]
    stalling: float = 0  # the share of the clients that stop reading
    tls: bool = False


LOADS = {
    "tiny": Load(1000, (1, 100)),
    "medium": Load(1000, (30_000, 100_000, 400_000)),
    "largest": Load(64, (3 * MIB, LARGEST)),
    "mixed": Load(1000, (*MIXED * 3, 2 * MIB, LARGEST), stalling=0.1),
    "stalled": Load(1000, (20_000, 70_000), stalling=0.9),
    "tls": Load(1000, (*MIXED * 6, LARGEST), stalling=0.05, tls=True),
}


class Client:
    """Writes one ledger on a connection of its own, with all requests in flight at once."""

    def __init__(self, ledger_id: int, load: Load, draw: random.Random) -> None:
        self.ledger_id, self.size = ledger_id, draw.choice(load.sizes)
        self.count = min(max(1, 200_000 // self.size), 100)
        self.protocol = draw.choice(["v2", "v3", "batch"])
        self.stalls = draw.random() < load.stalling

    async def connect(self, address: str, tls: ssl.SSLContext | None) -> None:
        self.reader, self.stream = await asyncio.open_connection(*address.split(":"))
        self.stream.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 128 << 10)
        self.wire = Wire(self.reader, self.stream)
        if tls is not None:
            assert (await self.wire.ask_v3(pb.START_TLS)).status == pb.EOK
            await self.stream.start_tls(tls)
        self.adds = b"".join(map(self.add_frame, range(self.count)))

    def add_frame(self, entry_id: int) -> bytes:
        if self.protocol != "v3":
            return add(self.ledger_id, entry_id, bytes(self.size)).encode()
        body = entry(self.ledger_id, entry_id, bytes(self.size))
        return self.wire.v3_frame(
            pb.ADD_ENTRY, ledgerId=self.ledger_id, entryId=entry_id, masterKey=KEY, body=body
        )

    def read_frame(self, entry_id: int) -> bytes:
        if self.protocol == "v3":
            return self.wire.v3_frame(pb.READ_ENTRY, ledgerId=self.ledger_id, entryId=entry_id)
        if self.protocol == "batch":
            return v2.BatchReadRequest(0, self.ledger_id, entry_id, entry_id, 3, 5 * MIB).encode()
        return read(self.ledger_id, entry_id).encode()

    async def succeeds(self, size_min: int) -> bool:
        """Receive a response. Return False if it asks the client to try again."""
        frame = await self.reader.readexactly(int.from_bytes(await self.reader.readexactly(4)))
        if self.protocol == "v3":
            code, busy = v3.decode_response(frame).status, pb.ETOOMANYREQUESTS
        else:
            code, busy = struct.unpack_from(">i", frame, 4)[0], ResultCode.ETOOMANYREQUESTS.rc
        assert code == busy or (code == 0 and len(frame) > size_min), code
        return code == 0

    async def write(self) -> None:
        for start in range(
            0, len(self.adds), 32 << 10
        ):  # in pieces, so that no other client stalls meanwhile
            self.wire.send(self.adds[start : start + (32 << 10)])
            await self.stream.drain()
        for _ in range(self.count):
            assert await self.succeeds(0)

    async def read(self) -> None:
        missing = min(self.count, 20)
        if self.stalls:
            if not self.stream.is_closing():
                self.stream.transport.pause_reading()
                self.wire.send(b"".join(map(self.read_frame, range(missing))) * 20)
            return
        while missing:
            self.wire.send(b"".join(map(self.read_frame, range(missing))))
            missing -= sum([await self.succeeds(self.size) for _ in range(missing)])

    async def write_and_read(self) -> None:
        await self.write()
        await self.read()


async def run(uri: str, address: str, load: Load, draw: random.Random) -> None:
    async with await BookKeeper.connect(uri) as bk:
        quorums = {"ensemble_size": 1, "write_quorum_size": 1, "ack_quorum_size": 1}
        first, ledgers = await bk.create_ledger(**quorums, digest_type=DigestType.DUMMY), bk.metadata.ledgers
        metadata = (await ledgers.read(first.ledger_id)).value
        clients, tls = [Client(100 + number, load, draw) for number in range(load.connections)], None
        await asyncio.gather(*(ledgers.create(metadata, each.ledger_id, creator_token=1) for each in clients))
        if load.tls:
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            tls.load_verify_locations(cadata=authority().pem.decode())
            tls.check_hostname = False
        for client in clients:
            await client.connect(address, tls)
        try:
            async with asyncio.timeout(TIMEOUT_S):
                await asyncio.gather(*(client.write_and_read() for client in clients))
                await asyncio.gather(*(client.read() for client in clients))  # mostly from the disk
        finally:
            for client in clients:
                client.stream.transport.abort()


@contextmanager
def sampling(limit):
    """Yield a growing list of the private memory and the socket buffers, in MiB."""
    samples, done = [], threading.Event()

    def sample() -> None:
        while not done.wait(0.02):
            samples.append((limit.anonymous_bytes // MIB, limit.socket_bytes // MIB))

    (thread := threading.Thread(target=sample)).start()
    try:
        yield samples
    finally:
        done.set()
        thread.join()
        print(f"peak: {max(samples, key=sum)}; separately: {[*map(max, zip(*samples, strict=True))]}")


@pytest.mark.timeout(2 * TIMEOUT_S)
@pytest.mark.parametrize("name", LOADS)
def test_a_bookie_stays_within_a_small_limit(tmp_path, name):
    load, (files, files_max) = LOADS[name], resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(files, 4096), files_max))
    keys = authority().write_pem(tmp_path / "keys") if load.tls else {}
    with Cluster(tmp_path) as cluster:
        bookie = cluster.add(settings=[f"{key}={value}" for key, value in keys.items()], small=False)
        cluster.volume(bookie, CLOUD, "journal")
        cluster.volume(bookie, CLOUD, "ledgers")
        try:
            limit = cluster.limit_memory(bookie, LIMIT_MIB)
        except NoCgroupError as error:
            pytest.skip(str(error))
        bookie.start()
        with sampling(limit) as samples:
            asyncio.run(run(cluster.uri, bookie.address, load, random.Random(name)))
        assert limit.oom_kills == 0
        assert max(sockets for _, sockets in samples) > 0, "the socket buffers were not measured"
        assert max(map(sum, samples)) <= LIMIT_MIB - CODE_MIB
        assert "may run out of memory" not in bookie.log.read_text()
