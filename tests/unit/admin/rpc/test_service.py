"""The admin service, called over gRPC."""

import asyncio
import logging
import time
from pathlib import Path
from typing import Any

import grpc.aio
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection_pb2, reflection_pb2_grpc

from bkctl import native
from bkctl.admin.rpc.client import AdminClient, connect
from bkctl.admin.v1 import admin_pb2 as pb
from bkctl.config.bookie import load_bookie_settings
from bkctl.errors import (
    BadInputError,
    BookieHandleNotAvailableError,
    BookieStartError,
    NotFoundError,
    RefusedError,
    TooManyRequestsError,
)
from bkctl.formats.bookie_identity import BookieIdentity
from bkctl.formats.pb import wire_pb2
from bkctl.formats.result_code import ResultCode
from bkctl.formats.service_info import ADMIN_GRPC, BOOKIE_RPC, BookieServiceInfo, Endpoint
from bkctl.metadata.drivers.memory import MemoryStore
from bkctl.metadata.registration import RegistrationManager
from bkctl.server.start_stop import BookieServer
from bkctl.types import Address, BookieId, EntryId, LedgerMetadata, Segment
from tests.support.embedded_bookie import KEY, Wire, add, fence, metadata_store, read, running_bookie
from tests.support.ports import free_port
from tests.unit.admin.harness import admin_address, administered_bookie, client_of

pytestmark = pytest.mark.slow

BOOKIE = BookieId("bookie-1")


async def pages(client: AdminClient, **wanted: Any) -> list[list[int]]:
    return [[ledger.ledger_id for ledger in page.ledgers] async for page in client.list_ledgers(**wanted)]


async def test_a_description_names_the_bookie_and_the_origin_of_each_setting(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path, flushInterval="1234") as server, client_of(server) as client:
        found = await client.describe()
        assert (found.bookie_id, found.address) == (BOOKIE, str(server.address))
        assert found.mode.state == pb.Mode.WRITABLE
        assert {(d.kind, d.path) for d in found.directories} == {
            (pb.Directory.JOURNAL, str(tmp_path / "journal")),
            (pb.Directory.LEDGER, str(tmp_path / "ledgers")),
        }
        assert all(0 < d.free_bytes <= d.total_bytes and not d.error for d in found.directories)
        settings = {setting.key: (setting.value, setting.origin) for setting in found.settings}
        assert settings["flushInterval"] == ("1234", "command line")
        assert settings["journalSyncData"] == ("true", "default")
        assert settings["ledgerDirectories"] == (str(tmp_path / "ledgers"), "command line")
        assert [e.protocol for e in found.endpoints] == ["bookie-rpc", "bkctl-admin-grpc"]
        cookie = await server.store.cookies.read(BOOKIE)
        assert cookie is not None
        assert found.instance_id == cookie.value.instance_id


def test_the_origin_of_a_setting_is_its_line_in_the_file(tmp_path: Path) -> None:
    conf = tmp_path / "bk_server.conf"
    conf.write_text("# a comment\nflushInterval=77\nzkServers=h1:2181\n")
    settings = load_bookie_settings(conf, {"bookiePort": "0"}, {"bookiePort": "BK_PORT"})
    assert settings.origins == {
        "flushInterval": f"{conf}:2",
        "bookiePort": "BK_PORT",
        "metadataServiceUri": f"{conf}:3",
    }


async def test_statistics_count_every_entry_and_separate_the_intervals(tmp_path: Path) -> None:
    started_s = time.monotonic()
    async with administered_bookie(tmp_path) as server, client_of(server) as client:
        wire = await Wire.to(server)
        wire.send(b"".join(add(7, n, b"x" * 100).encode() for n in range(50)))
        for _ in range(50):
            await wire.frame()
        for n in range(10):
            await wire.ask(read(7, n))
        assert (await wire.ask(read(7, 99))).rc == ResultCode.ENOENTRY.rc
        watching = client.watch_stats(200)
        first = await anext(watching)
        assert (first.adds.total, first.adds.latency.count, first.adds.failed_total) == (50, 50, 0)
        assert first.adds.total_bytes == 50 * (4 + 32 + 100)  # records as they are journaled
        assert 0 < first.adds.latency.p50_ms <= first.adds.latency.p99_ms <= first.adds.latency.max_ms
        assert (first.reads.total, first.reads.failed_total) == (10, 1)
        assert first.reads.total_bytes == 10 * 132
        (journal,) = first.journals
        assert journal.total_bytes > 50 * 136
        assert journal.total_syncs > 0
        assert journal.sync.p50_ms > 0
        assert (first.connections, first.ledgers) == (1, 1)
        assert first.rss_bytes > 1 << 20
        second = await anext(watching)
        assert (second.adds.total, second.adds.latency.count, second.adds.per_s) == (50, 0, 0)
        assert 0.15 < second.interval_s < time.monotonic() - started_s
        assert (await wire.ask(add(7, 50))).rc == 0
        third = await anext(watching)
        while third.adds.total == 50:  # it was told before the add was synced
            third = await anext(watching)
        assert (third.adds.total, third.adds.latency.count) == (51, 1)
        assert third.adds.per_s == pytest.approx(1 / third.interval_s)
        assert (await client.stats()).adds.latency.count == 51  # since the start


async def test_reads_of_the_lac_alone_leave_statistics_that_can_be_reported(tmp_path: Path) -> None:
    """They look into the caches, too, and are no reads of a client's."""

    async with administered_bookie(tmp_path) as server, client_of(server) as client:
        assert (await (await Wire.to(server)).ask(add(7, 0))).rc == 0
        await client.flush()
        wire = await Wire.to(server)
        for _ in range(3):
            assert (await wire.ask_v3(wire_pb2.READ_LAC, ledgerId=7)).status == 0
        stats = await client.stats()
        assert stats.write_cache.hits_total == 0
        assert stats.reads.total == 0


async def test_reads_from_disk_are_misses_of_the_caches(tmp_path: Path) -> None:
    """Also where the system has in memory what was on disk."""

    async with administered_bookie(tmp_path) as server, client_of(server) as client:
        wire = await Wire.to(server)
        assert (await wire.ask(add(7, 0))).rc == 0
        await wire.ask(read(7, 0))
        await client.flush()
        misses = 2 if native.compiled else 1  # a compiled fetch caches an entry when it sees it again
        for _ in range(misses):
            await wire.ask(read(7, 0))  # from disk
        await wire.ask(read(7, 0))  # from the read cache
        stats = await client.stats()
        assert (stats.write_cache.hits_total, stats.write_cache.misses_total) == (1, misses + 1)
        assert (stats.read_cache.hits_total, stats.read_cache.misses_total) == (1, misses)
        assert stats.checkpoint.count == 1
        server.storage.directories[0].read_cache.discard(b"", [7])
        await wire.ask(read(7, 0))
        stats = await client.stats()
        assert (stats.write_cache.hits_total, stats.write_cache.misses_total) == (1, misses + 2)
        assert (stats.read_cache.hits_total, stats.read_cache.misses_total) == (1, misses + 1)


@pytest.mark.parametrize("interval_ms", [0, 199, 60_001])
async def test_an_interval_out_of_bounds_is_refused(tmp_path: Path, interval_ms: int) -> None:
    async with administered_bookie(tmp_path) as server, client_of(server) as client:
        with pytest.raises(BadInputError, match="200 to 60000"):
            await anext(client.watch_stats(interval_ms))


async def test_streams_beyond_the_limit_are_refused_until_one_ends(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path) as server, client_of(server) as client:
        watching = [client.watch_stats(60_000) for _ in range(16)]
        for each in watching:
            await anext(each)
        with pytest.raises(TooManyRequestsError, match="statistics streams: 16 are"):
            await client.stats()
        await watching[0].aclose()  # type: ignore[attr-defined]
        async with asyncio.timeout(60):
            while True:
                try:
                    assert (await client.stats()).uptime_s > 0
                    break
                except TooManyRequestsError:
                    await asyncio.sleep(0.02)
        for each in watching[1:]:
            await each.aclose()  # type: ignore[attr-defined]


async def test_ledgers_come_in_pages_ascending_and_filtered(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path) as server, client_of(server) as client:
        for ledger_id in range(2500, 0, -1):
            descriptor = server.storage.directory_for(ledger_id).create_ledger(ledger_id, KEY)
            if ledger_id % 100 == 0:
                descriptor.directory.set_fenced(descriptor)
        everything = await pages(client)
        assert [len(page) for page in everything] == [1000, 1000, 500]
        assert [i for page in everything for i in page] == list(range(1, 2501))
        assert await pages(client, fenced=True) == [list(range(100, 2501, 100))]
        assert await pages(client, id_min=998, id_max=1002) == [[998, 999, 1000, 1001, 1002]]
        assert await pages(client, id_min=5, limit=3) == [[5, 6, 7]]
        assert await pages(client, id_min=5000) == await pages(client, limbo=True) == []


async def test_a_ledger_is_reported_with_what_the_bookie_stores_of_it(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path) as server, client_of(server) as client:
        wire = await Wire.to(server)
        for n in range(5):
            await wire.ask(add(7, n, b"x" * 10))
        await wire.ask(fence(8))
        found = await client.ledger(7)
        assert (found.last_entry_id, found.last_add_confirmed, found.size_bytes) == (4, 3, 50)
        assert (found.fenced, found.limbo, found.explicit_lac) == (False, False, False)
        assert found.directory == str(tmp_path / "ledgers" / "current")
        await client.flush()
        assert (await client.ledger(7)).last_entry_id == 4
        empty = await client.ledger(8)
        assert (empty.fenced, empty.last_entry_id, empty.size_bytes) == (True, -1, 0)
        with pytest.raises(NotFoundError, match="does not store ledger 9"):
            await client.ledger(9)


async def test_a_flush_moves_the_mark(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path) as server, client_of(server) as client:
        mark = tmp_path / "ledgers" / "current" / "lastMark"
        before = mark.read_bytes()
        await (await Wire.to(server)).ask(add(7, 0))
        assert mark.read_bytes() == before
        assert await client.flush() > 0
        assert mark.read_bytes() > before


async def test_a_garbage_collection_is_started_once_and_reported(tmp_path: Path) -> None:
    started_s = time.monotonic()
    async with administered_bookie(tmp_path) as server, client_of(server) as client:
        wire = await Wire.to(server)
        await wire.ask(add(7, 0))  # a ledger that the metadata store does not have
        go_on = asyncio.Event()
        delete = server.collector._shared.ledgers.delete_missing

        async def slowly(*, ends_grace: bool) -> None:
            await go_on.wait()
            await delete(ends_grace=ends_grace)

        server.collector._shared.ledgers.delete_missing = slowly  # type: ignore[method-assign]
        status = await client.gc_status()
        assert (status.phase, status.runs_total, status.last_run_ago_s) == ("idle", 0, -1)
        assert await client.trigger_gc(major=True)
        assert not await client.trigger_gc()
        go_on.set()
        async with asyncio.timeout(60):
            while (await client.gc_status()).runs_total == 0:
                await asyncio.sleep(0.02)
        status = await client.gc_status()
        assert (status.deleted_ledgers_total, status.major_compactions_total) == (1, 1)
        assert (status.phase, status.error) == ("idle", "")
        assert 0 <= status.last_run_ago_s < time.monotonic() - started_s
        with pytest.raises(NotFoundError):
            await client.ledger(7)


def test_a_collection_reports_what_the_closed_logs_hold_and_what_it_gave_back(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with (
            administered_bookie(tmp_path, logSizeLimit="4096") as server,
            client_of(server) as client,
        ):
            metadata = LedgerMetadata(1, 1, 1, (Segment(EntryId(0), (BOOKIE,)),))
            ledger_id, _ = await server.store.ledgers.create(metadata, creator_token=1)
            wire = await Wire.to(server)
            for n in range(30):
                assert (await wire.ask(add(ledger_id, n, b"x" * 1000))).rc == 0
            await client.flush()
            await ran(client)
            status = await client.gc_status()
            assert status.closed_logs > 1
            assert 10_000 < status.live_bytes == status.closed_log_bytes < 31_000
            assert list(status.usage_histogram) == [0] * 9 + [status.closed_logs]
            await server.store.ledgers.delete(ledger_id)
            await ran(client)
            status = await client.gc_status()
            assert (status.closed_logs, status.live_bytes, status.closed_log_bytes) == (0, 0, 0)
            assert status.reclaimed_bytes_total > 10_000
            assert status.deleted_logs_total > 1

    async def ran(client: AdminClient) -> None:
        before = (await client.gc_status()).runs_total
        assert await client.trigger_gc()
        async with asyncio.timeout(60):
            while (await client.gc_status()).runs_total == before:
                await asyncio.sleep(0.02)

    asyncio.run(scenario())


async def test_compactions_are_paused_and_resumed_by_kind(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path) as server, client_of(server) as client:
        paused = await client.pause_gc(minor=False)
        assert (list(paused.minor_paused_by), list(paused.major_paused_by)) == ([], ["asked to"])
        await client.pause_gc()
        resumed = await client.resume_gc(major=False)
        assert (list(resumed.minor_paused_by), list(resumed.major_paused_by)) == ([], ["asked to"])
        resumed = await client.resume_gc()
        assert not resumed.major_paused_by


async def test_an_operator_makes_the_bookie_read_only_and_back(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path) as server, client_of(server) as client:
        wire = await Wire.to(server)
        mode = await client.set_read_only(True)
        assert mode.state == pb.Mode.READ_ONLY
        assert list(mode.read_only_reasons) == ["an operator asked for it"]
        assert (await wire.ask(add(7, 0))).rc == ResultCode.EREADONLY.rc
        assert await server.store.registration.readonly() == [BOOKIE]
        assert (await client.stats()).adds.failed_total == 1
        mode = await client.set_read_only(False)
        assert (mode.state, list(mode.read_only_reasons)) == (pb.Mode.WRITABLE, [])
        assert (await wire.ask(add(7, 0))).rc == 0


async def test_other_reasons_to_be_read_only_stay(tmp_path: Path) -> None:
    async with (
        administered_bookie(tmp_path, forceReadOnlyBookie="true") as server,
        client_of(server) as client,
    ):
        await client.set_read_only(True)
        mode = await client.set_read_only(False)
        assert (mode.state, list(mode.read_only_reasons)) == (pb.Mode.READ_ONLY, ["forceReadOnlyBookie"])


async def test_a_bookie_that_never_becomes_read_only_says_so(tmp_path: Path) -> None:
    async with (
        administered_bookie(tmp_path, readOnlyModeEnabled="false") as server,
        client_of(server) as client,
    ):
        with pytest.raises(RefusedError, match="readOnlyModeEnabled"):
            await client.set_read_only(True)


def test_the_log_level_changes_while_it_runs(tmp_path: Path) -> None:
    root = logging.getLogger()
    before = root.level

    async def scenario() -> None:
        async with administered_bookie(tmp_path) as server, client_of(server) as client:
            assert await client.set_log_level("ERROR") == "error"
            assert root.level == logging.ERROR
            assert (await client.describe()).log_level == "error"
            with pytest.raises(BadInputError, match="debug, info, warning, error"):
                await client.set_log_level("loud")

    try:
        asyncio.run(scenario())
    finally:
        root.setLevel(before)


# -- starting, stopping, limits ------------------------------------------------------------------------


async def health(address: Address, service: str = "") -> int:
    async with grpc.aio.insecure_channel(str(address)) as channel:
        stub = health_pb2_grpc.HealthStub(channel)
        answer = await stub.Check(health_pb2.HealthCheckRequest(service=service))
        return int(answer.status)


SERVING, NOT_SERVING = health_pb2.HealthCheckResponse.SERVING, health_pb2.HealthCheckResponse.NOT_SERVING


async def test_while_it_starts_only_the_description_answers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen = []
    register = BookieServer._register

    async def ask_first(server: BookieServer) -> None:
        async with client_of(server) as client:
            seen.append((await client.describe()).mode.state)
            with pytest.raises(BookieHandleNotAvailableError, match="still starting"):
                await client.gc_status()
            with pytest.raises(BookieHandleNotAvailableError, match="still starting"):
                await client.stats()
        seen.append(await health(admin_address(server)))
        seen.append(await health(admin_address(server), "bkctl.admin.v1.BookieAdmin"))
        await register(server)

    monkeypatch.setattr(BookieServer, "_register", ask_first)

    async with administered_bookie(tmp_path) as server:
        assert seen == [pb.Mode.STARTING, NOT_SERVING, SERVING]
        assert await health(admin_address(server)) == SERVING


def test_it_is_not_serving_before_the_port_closes_and_answers_until_the_end(tmp_path: Path) -> None:
    seen: list[Any] = []

    async def scenario() -> None:
        async with administered_bookie(tmp_path) as server:
            close, unregister = server.listener.close, server.mode.publisher.unregister

            async def first() -> None:
                seen.append(await health(admin_address(server)))
                await unregister()

            async def then() -> None:
                async with client_of(server) as client:
                    seen.append((await client.describe()).mode.state)
                    with pytest.raises(BookieHandleNotAvailableError, match="stopping"):
                        await client.flush()
                await close()

            server.mode.publisher.unregister = first  # type: ignore[method-assign]
            server.listener.close = then  # type: ignore[method-assign]
            address = admin_address(server)
            async with client_of(server) as client:
                watching = client.watch_stats(200)
                await anext(watching)
                await server.stop()
                with pytest.raises(BookieHandleNotAvailableError):
                    await anext(watching)
            with pytest.raises(BookieHandleNotAvailableError):
                async with AdminClient(address) as client:
                    await client.describe()

    asyncio.run(scenario())
    assert seen == [NOT_SERVING, pb.Mode.STOPPING]


async def test_a_port_in_use_keeps_the_bookie_from_starting_and_leaves_nothing(tmp_path: Path) -> None:
    metadata = MemoryStore()
    async with administered_bookie(tmp_path / "first") as other:
        taken = str(admin_address(other).port)
        with pytest.raises(BookieStartError, match=r"bkctl\.adminPort") as caught:
            async with administered_bookie(
                tmp_path / "second", metadata=metadata, **{"bkctl.adminPort": taken}
            ):
                pass
        assert caught.value.exit_code == 2
        assert "\n" not in str(caught.value)
    store = await metadata_store(metadata)
    assert await store.registration.writable() == []
    await store.close()
    assert not list((tmp_path / "second" / "ledgers" / "current").glob("*.log"))
    async with administered_bookie(tmp_path / "second", metadata=metadata):
        pass


async def test_a_bookie_without_admin_service_registers_none(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path, **{"bkctl.adminEnabled": "false"}) as server:
        assert [e.protocol for e in server.view.endpoints] == ["bookie-rpc"]
        with pytest.raises(NotFoundError, match="offers no admin service"):
            await connect(server.store.registration, BOOKIE)


async def test_the_client_finds_the_service_by_the_registration(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path) as server:
        async with await connect(server.store.registration, BOOKIE) as client:
            assert client.address == admin_address(server)
        with pytest.raises(BookieHandleNotAvailableError, match="not registered"):
            await connect(server.store.registration, BookieId("nobody"))


async def test_another_bookie_at_the_registered_address_is_not_taken_for_it(tmp_path: Path) -> None:
    """As on the wrong machine, where loopback leads to another bookie."""

    async with (
        administered_bookie(tmp_path / "a", bookieId="other") as other,
        running_bookie(tmp_path / "b") as server,
    ):
        server.view.endpoints += (other.view.endpoints[1],)
        await server.mode.publisher.unregister()
        await server._register()
        with pytest.raises(BookieHandleNotAvailableError, match="another bookie, other"):
            await connect(server.store.registration, BOOKIE)


@pytest.mark.fault("F70")
async def test_a_new_connection_is_verified_before_it_carries_a_command(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path) as server:
        expected = BookieIdentity(BOOKIE, "another cluster")
        async with AdminClient(admin_address(server), expected=expected) as client:
            for call in (client.flush, client.stats, lambda: pages(client)):
                with pytest.raises(
                    BookieHandleNotAvailableError, match=f"of cluster {server.view.instance_id}"
                ):
                    await call()


async def test_an_address_of_another_machines_loopback_is_distinguished_from_a_bookie_that_is_down(
    tmp_path: Path,
) -> None:
    store = await metadata_store(MemoryStore())
    info = BookieServiceInfo(
        (
            Endpoint("bookie", "10.0.0.7", 3181, BOOKIE_RPC),
            Endpoint("admin", "127.0.0.1", free_port(), ADMIN_GRPC),
        )
    )
    registration = RegistrationManager(store.tree, store.root)
    await registration.register(BOOKIE, info, readonly=False)
    with pytest.raises(BookieHandleNotAvailableError, match=r"only on its own machine.*bkctl\.adminHost"):
        await connect(store.registration, BOOKIE)
    await store.close()


async def test_a_service_for_every_address_is_registered_at_the_bookies(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path, **{"bkctl.adminHost": "0.0.0.0"}) as server:
        assert admin_address(server).host == server.address.host
        async with await connect(server.store.registration, BOOKIE) as client:
            assert (await client.describe()).bookie_id == BOOKIE


async def test_a_request_that_is_too_large_is_refused(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path) as server, client_of(server) as client:
        with pytest.raises(TooManyRequestsError):
            await client.set_log_level("x" * 100_000)
        with pytest.raises(BadInputError):
            await anext(client._stream("list_ledgers", pb.ListLedgersRequest(page_count=1001)))


async def test_reflection_reports_the_services_and_the_schema(tmp_path: Path) -> None:
    async with (
        administered_bookie(tmp_path) as server,
        grpc.aio.insecure_channel(str(admin_address(server))) as channel,
    ):
        stub = reflection_pb2_grpc.ServerReflectionStub(channel)
        questions = [
            reflection_pb2.ServerReflectionRequest(list_services=""),
            reflection_pb2.ServerReflectionRequest(file_containing_symbol="bkctl.admin.v1.BookieAdmin"),
        ]
        services, file = [answer async for answer in stub.ServerReflectionInfo(iter(questions))]
        assert {service.name for service in services.list_services_response.service} == {
            "bkctl.admin.v1.BookieAdmin",
            "grpc.health.v1.Health",
            "grpc.reflection.v1alpha.ServerReflection",
        }
        assert file.file_descriptor_response.file_descriptor_proto == [pb.DESCRIPTOR.serialized_pb]
