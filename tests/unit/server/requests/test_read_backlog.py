"""Queued disk reads delay nothing else on their connection, and their memory is bounded."""

import asyncio
import random
from collections import Counter
from functools import partial

import pytest

from bkctl import native
from bkctl.admin.metrics.bookie import BookieMetrics
from bkctl.client.transport.pool import BookiePool
from bkctl.formats import request_v2 as v2
from bkctl.formats import request_v3 as v3
from bkctl.formats.bookie_identity import BookieIdentity, BookieTarget
from bkctl.formats.entry_batch import IdPattern
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.result_code import BY_RC, BY_STATUS, ResultCode
from bkctl.server import assembly
from bkctl.server.requests.read_backlog import STALL_S
from bkctl.server.requests.reads import ReadProcessor
from bkctl.storage.device.scheduler import IoClass
from tests.support.bookie_health import problems_of
from tests.support.embedded_bookie import KEY, Wire, add, entry, fence, read, running_bookie
from tests.support.sweeps import sweep

pytestmark = pytest.mark.simulated
needs_fast_path = pytest.mark.skipif(native.compiled is None, reason="the fast path needs the C extension")

MIB = 1 << 20
BACKLOG, ENTRIES = range(10, 22), 20
WRITTEN, FENCED, RECOVERED, WARM = 1, 2, 3, 4
WARM_PAYLOAD = b"in the page cache"
PROMPT_S = 0.02
DISK_READS = {
    2: ["plain", "last", "missing", "batch", "unlimited batch", "striped"],
    3: ["plain", "last", "missing", "lac", "list", "poll"],
}


class SlowDisk:
    """Delays each read of a directory, except a fetch that returns only entries of the warm ledger."""

    def __init__(self, directory, latency_s):
        self.latency_s = latency_s
        self.running = 0
        self._fetch, self._is_warm = directory.loader.fetch, False
        self._directory = directory
        directory.loader.fetch, directory.read_pool.enqueue = self.fetch, self.enqueue
        loop = asyncio.get_running_loop()
        run = loop.run_in_executor
        loop.run_in_executor = lambda pool, *call: (
            self.submit(*call) if pool is directory.read_pool else run(pool, *call)
        )

    def submit(self, *call):
        result = asyncio.get_running_loop().create_future()
        self.enqueue(result, partial(*call))
        return result

    def fetch(self, reads, bytes_max):
        fetched = self._fetch(reads, bytes_max)
        self._is_warm = fetched[1].count(WARM_PAYLOAD) == fetched[0]
        return *fetched[:5], 0 if self._is_warm else int(self.latency_s * 1e9)

    def enqueue(self, outcome, call):
        self._is_warm = False
        result = call()
        self._directory.read_cache.discard(b"", [*BACKLOG, RECOVERED, WARM])
        self.running += 1
        asyncio.get_running_loop().call_later(
            0 if self._is_warm else self.latency_s, self._end, outcome, result
        )

    def _end(self, outcome, result):
        self.running -= 1
        outcome.set_result(result)


class Client:
    """One connection, which counts the responses to its backlog, and waits for each other one."""

    def __init__(self, wire, version):
        self.wire, self.version = wire, version
        self.codes, self.sent = Counter(), 0
        self._probes = asyncio.Queue()
        self.receiver = asyncio.create_task(self._receive())

    def frame(self, kind, ledger_id, entry_id=0, payload=b"payload"):
        entry_id = {"last": -1, "missing": 99}.get(kind, entry_id)
        if self.version == 2:
            batch = partial(v2.BatchReadRequest, 0, ledger_id, entry_id, 0)
            requests = {
                "add": add(ledger_id, entry_id, payload),
                "fence": fence(ledger_id, entry_id),
                "urgent": v2.ReadRequest(v2.HIGH_PRIORITY, ledger_id, entry_id),
                "batch": batch(5, MIB),
                "unlimited batch": batch(0, 5 * MIB),
                "striped": v2.BatchReadRequest(
                    v2.STRIPED, ledger_id, entry_id, 0, 0, MIB, pattern=IdPattern(3, 3)
                ),
            }
            return requests.get(kind, read(ledger_id, entry_id)).encode()
        operation, fields = {
            "add": (
                pb.ADD_ENTRY,
                {"entryId": entry_id, "masterKey": KEY, "body": entry(ledger_id, entry_id, payload)},
            ),
            "fence": (
                pb.READ_ENTRY,
                {"entryId": entry_id, "masterKey": KEY, "flag": pb.ReadRequest.FENCE_LEDGER},
            ),
            "urgent": (pb.READ_ENTRY, {"entryId": entry_id, "priority": 100}),
            "lac": (pb.READ_LAC, {}),
            "list": (pb.GET_LIST_OF_ENTRIES_OF_LEDGER, {}),
            "poll": (
                pb.READ_ENTRY,
                {"entryId": -1, "previousLAC": -1, "flag": pb.ReadRequest.ENTRY_PIGGYBACK},
            ),
        }.get(kind, (pb.READ_ENTRY, {"entryId": entry_id}))
        return self.wire.v3_frame(operation, ledgerId=ledger_id, **fields)

    def flood(self, chance, kinds, count):
        wanted = [
            (chance.choice(kinds), chance.choice(BACKLOG), chance.randrange(ENTRIES)) for _ in range(count)
        ]
        self.wire.send(b"".join(self.frame(*each) for each in wanted))
        self.sent += count

    async def probe(self, *request):
        """Return the duration of a request, which must succeed."""
        began_s = asyncio.get_running_loop().time()
        self.wire.send(self.frame(*request))
        assert await asyncio.wait_for(self._probes.get(), 1000) is ResultCode.EOK, request[:3]
        return asyncio.get_running_loop().time() - began_s

    async def drain(self):
        """Return the codes of the backlog's responses, once all have arrived."""
        async with asyncio.timeout(1000):
            while self.codes.total() < self.sent:
                await asyncio.sleep(1)
        self.receiver.cancel()
        return set(self.codes)

    async def _receive(self):
        while body := await self.wire.frame(1000):
            if self.version == 2:
                response = v2.decode_response(body)
                ledger_id, code = response.ledger_id, BY_RC[response.rc]
            else:
                response = v3.decode_response(body)
                ledger_id, code = response.ListFields()[-1][1].ledgerId, BY_STATUS[response.status]
            if ledger_id in BACKLOG:
                self.codes[code] += 1
            else:
                self._probes.put_nowait(code)


async def slow_down(server, latency_s):
    """Store the old ledgers, and return the disk that they are on."""
    wire = await Wire.to(server)
    for ledger_id in (*BACKLOG, RECOVERED, WARM):
        payload = WARM_PAYLOAD if ledger_id == WARM else b"old"
        wire.send(b"".join(add(ledger_id, entry_id, payload).encode() for entry_id in range(ENTRIES)))
        for _ in range(ENTRIES):
            await wire.frame()
    await server.flush()
    return SlowDisk(server.storage.directories[0], latency_s)


def limit_reads(monkeypatch, bytes_max):
    monkeypatch.setattr(
        assembly, "ReadProcessor", lambda *arguments: ReadProcessor(*arguments[:-1], bytes_max)
    )


@sweep("seed", range(36))
async def test_a_backlog_delays_no_add_fence_or_cached_read_and_its_memory_is_bounded(
    tmp_path, monkeypatch, seed
):
    chance, version = random.Random(seed), 2 + seed % 2
    kinds = [DISK_READS[version][seed // 2 % 6], *chance.sample(DISK_READS[version], seed // 12)]
    is_ample = chance.random() < 0.3
    limit_reads(monkeypatch, 64 * MIB if is_ample else chance.choice([64, 256]) << 10)
    async with running_bookie(tmp_path) as server:
        disk, backlog = await slow_down(server, chance.uniform(0.1, 0.4)), server.reads.backlog
        writer, reader, leaver = [Client(await Wire.to(server), version) for _ in range(3)]
        await leaver.probe("add", FENCED)
        await writer.probe("add", WRITTEN)
        for ledger_id in chance.sample(BACKLOG, chance.choice([0, 6])):
            server.storage.ledger(ledger_id).max_lac = None  # as after a restart
        reader.flood(chance, kinds, 150)
        await asyncio.sleep(PROMPT_S)
        leaver.flood(chance, kinds, 40)
        cached = [kind for kind in DISK_READS[version] if kind not in ("missing", "list")]
        for entry_id in range(1, 4):
            writer.flood(chance, kinds, chance.randrange(50, 150))
            payload = bytes(chance.choice([10, 200_000]))
            assert await writer.probe("add", WRITTEN, entry_id, payload) < PROMPT_S
            assert await writer.probe("fence", FENCED) < PROMPT_S
            for kind in cached:
                assert await writer.probe(kind, WRITTEN) < PROMPT_S, kind
            assert backlog.held_bytes < backlog.bytes_max + 3 * (32 << 10)  # each peer's last run
            urgent = chance.choice(["fence", "urgent"])
            assert await writer.probe(urgent, RECOVERED, entry_id) < disk.latency_s + PROMPT_S
            assert server.listener.memory.held_bytes < MIB
        assert await reader.probe("fence", FENCED) < 3 * STALL_S  # it has only read so far
        leaver.receiver.cancel()
        await leaver.wire.close()
        disk.latency_s = 0
        served = {ResultCode.ENOENTRY if kind == "missing" else ResultCode.EOK for kind in kinds}
        may_reject = not is_ample and set(kinds) != {"poll"}
        for client in reader, writer:
            assert (
                set()
                < await client.drain() - ({ResultCode.ETOOMANYREQUESTS} if may_reject else set())
                <= served
            )
        pipeline = Client(await Wire.to(server), version)
        pipeline.flood(chance, kinds, 150)
        assert await pipeline.drain() == served  # a fast disk causes no errors
        await asyncio.sleep(2)
        buffers = server.reads.of(server.storage.directories[0]).lanes.buffers
        assert (backlog.held_bytes, buffers.held_bytes, server.listener.waiting_reads) == (0, 0, 0)


async def test_the_reads_of_many_recoveries_delay_no_add_in_a_small_container(tmp_path, monkeypatch):
    limit_reads(monkeypatch, 8 * MIB)
    async with running_bookie(tmp_path) as server:
        disk, client = await slow_down(server, 8), Client(await Wire.to(server), 2)
        await client.probe("add", WRITTEN)
        client.flood(random.Random(1), ["fence", "urgent"], 600)
        await asyncio.sleep(1)
        assert await client.probe("add", WRITTEN, 1) < PROMPT_S
        disk.latency_s = 0
        assert await client.drain() == {ResultCode.EOK}
        assert server.listener.memory.polls_bytes == 0


@needs_fast_path
@sweep("kind", DISK_READS[2])
async def test_a_disconnect_frees_a_backlog_while_its_disk_is_paused(tmp_path, kind):
    async with running_bookie(tmp_path) as server:
        await slow_down(server, 8)
        clients = [Client(await Wire.to(server), 2) for _ in range(5)]
        for client in clients:  # the last one gets no slot
            others_bytes = server.reads.backlog.held_bytes
            client.flood(random.Random(1), [kind], 600 if kind == "plain" else 60)
            client.receiver.cancel()
            await asyncio.sleep(0.1)
        assert server.reads.backlog.held_bytes > others_bytes
        await clients[-1].wire.close()
        await asyncio.sleep(0.1)
        assert server.reads.backlog.held_bytes == others_bytes
        if kind == "plain":
            await clients[0].wire.close()
            await asyncio.sleep(0.1)
            assert server.reads.backlog.held_bytes < others_bytes


@needs_fast_path
async def test_reads_that_need_the_lac_share_its_load_and_are_not_rejected(tmp_path, monkeypatch):
    limit_reads(monkeypatch, MIB)
    async with running_bookie(tmp_path) as server:
        await slow_down(server, 0.1)
        client = Client(await Wire.to(server), 3)
        await client.probe("add", WRITTEN)
        for ledger_id in BACKLOG:
            server.storage.ledger(ledger_id).max_lac = None
        client.flood(random.Random(1), ["plain"], 200)
        await asyncio.sleep(PROMPT_S)
        assert (client.codes, server.reads.waiting) == ({}, 0)
        assert await client.drain() == {ResultCode.EOK}


@needs_fast_path
async def test_cold_ledgers_are_fetched_concurrently_and_a_warm_one_overtakes_them(tmp_path):
    async with running_bookie(tmp_path) as server:
        disk, client = await slow_down(server, 0.1), Client(await Wire.to(server), 2)
        await client.probe("plain", RECOVERED)
        await client.probe("plain", WARM)
        client.flood(random.Random(1), ["plain"], 200)
        await asyncio.sleep(PROMPT_S)
        assert disk.running == 4
        assert await client.probe("plain", WARM, 5) < PROMPT_S
        assert await client.probe("plain", RECOVERED, 5) > 3 * disk.latency_s
        assert await client.drain() == {ResultCode.EOK}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("replication", "options", "expected"),
    [
        (False, {}, IoClass.READ),
        (True, {}, IoClass.REPAIR),
        (True, {"high_priority": True}, IoClass.RECOVERY),
        (False, {"fence_key": KEY}, IoClass.RECOVERY),
    ],
)
async def test_a_read_takes_a_turn_of_its_class(tmp_path, replication, options, expected):
    async def locate(bookie_id):
        return BookieTarget(server.address, BookieIdentity(bookie_id))

    async with running_bookie(tmp_path) as server:
        await slow_down(server, 0.1)
        pool = BookiePool(locate)
        await pool.channel("bookie-1", replication=replication).read_entry(RECOVERED, 0, **options)
        await pool.close()
        classes = server.storage.directories[0].io.usage().classes
        assert [kind for kind, usage in classes.items() if usage.busy_s > 0.05] == [expected]


@pytest.mark.system
@pytest.mark.parametrize(("version", "kind"), [(2, "plain"), (2, "last"), (3, "plain")])
async def test_reads_that_keep_queueing_for_seconds_are_reported(tmp_path, version, kind):
    async with running_bookie(tmp_path) as server:
        disk, chance = await slow_down(server, 0.2), random.Random(0)
        client = Client(await Wire.to(server), version)
        for _ in range(60):  # the disk is always busy, but it keeps up
            client.flood(chance, [kind], 3)
            await asyncio.sleep(0.5)
        assert "READS_QUEUED" not in problems_of(server)
        disk.latency_s = 30
        client.flood(chance, [kind], 100)
        await asyncio.sleep(28)
        assert problems_of(server)["READS_QUEUED"].startswith("reads queue for up to 2")
        age = f'bkctl_queued_read_age_seconds{{path="{tmp_path}/ledgers"}} 2'
        assert age in BookieMetrics(server.view).text()
        disk.latency_s = 0
        await client.drain()
        await asyncio.sleep(26)
        assert "READS_QUEUED" not in problems_of(server)


@pytest.mark.system
async def test_a_client_that_does_not_receive_its_responses_is_not_blamed_on_the_disk(tmp_path):
    async with running_bookie(tmp_path) as server:
        await slow_down(server, 0.01)
        wire = await Wire.to(server)
        await wire.ask(add(BACKLOG[0], 99, bytes(500_000)))
        await server.flush()
        wire.send(read(BACKLOG[0], 99).encode() * 200)
        await asyncio.sleep(28)
        assert server.listener.waiting_reads
        assert "READS_QUEUED" not in problems_of(server)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
async def test_a_stall_of_the_process_is_not_taken_for_a_slow_disk(tmp_path, monkeypatch, seed):
    chance, loop = random.Random(seed), asyncio.get_running_loop()
    runs_s, stall_s, stalls = [(0.03, 3, 1), (0.02, 0.08, 40)][seed % 2]  # a pause, or a CPU quota
    limit_reads(monkeypatch, 256 << 10)
    async with running_bookie(tmp_path) as server:
        await slow_down(server, 0.004)
        client = Client(await Wire.to(server), 2)
        client.flood(chance, [chance.choice(["plain", "last", "unlimited batch"])], 1500)
        for _ in range(stalls):
            await asyncio.sleep(runs_s)
            loop.block(stall_s)
        assert await client.drain() == {ResultCode.EOK}


@pytest.mark.slow
async def test_recovery_reads_beyond_the_memory_of_long_polls_pause_their_connection(tmp_path):
    async with running_bookie(tmp_path, **{"bkctl.heldBytesMaxPerConnection": str(MIB)}) as server:
        disk, client = await slow_down(server, 8), Client(await Wire.to(server), 2)
        client.flood(random.Random(1), ["urgent"], 1500)
        await asyncio.sleep(1)
        assert MIB < server.listener.memory.held_bytes < 2.1 * MIB
        disk.latency_s = 0
        assert await client.drain() == {ResultCode.EOK}
        assert server.listener.memory.held_bytes == 0
