"""The HTTP server has the paths, bodies and status codes of Java bookies."""

import asyncio
import json
import re
import socket
from functools import partial
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

from bkctl.admin.http.client import HttpAdminClient
from bkctl.admin.http.java_json import to_json
from bkctl.errors import (
    BookieHandleNotAvailableError,
    BookieStartError,
    MetadataUnreachableError,
    NotFoundError,
    RefusedError,
)
from bkctl.formats.result_code import ResultCode
from bkctl.formats.service_info import BookieServiceInfo
from bkctl.server.start_stop import BookieServer
from bkctl.types import Address, BookieId, DigestType, EntryId, LedgerMetadata, MetadataState, Segment
from tests.support.embedded_bookie import Wire, add, read
from tests.support.http_client import HTTP, http_request
from tests.support.polling import eventually_async
from tests.support.ports import free_port
from tests.unit.admin.harness import administered_bookie, http_address

pytestmark = pytest.mark.slow

PROMETHEUS = {
    "statsProviderClass": "org.apache.bookkeeper.stats.prometheus.PrometheusMetricsProvider",
    "prometheusStatsHttpAddress": "127.0.0.1",
}
GOLDEN = Path(__file__).parents[1] / "metrics.txt"


def metadata(number: int, state: MetadataState) -> LedgerMetadata:
    ensemble = (BookieId("b1:3181"), BookieId("b2:3181"))
    closed = state is MetadataState.CLOSED
    return LedgerMetadata(
        2,
        2,
        1,
        (Segment(EntryId(0), ensemble), Segment(EntryId(5), ensemble[::-1])),
        state=state,
        length=700 if closed else 0,
        last_entry_id=EntryId(9 if closed else -1),
        digest_type=DigestType.CRC32C,
        password=b"secret",
        ctime_ms=1_700_000_000_000 + number,
        custom_metadata={"application": b"pulsar"},
        creator_token=77,
    )


METADATA_JSON = """{
  "%d" : {
    "ledgerId" : %d,
    "metadataFormatVersion" : 3,
    "ensembleSize" : 2,
    "writeQuorumSize" : 2,
    "ackQuorumSize" : 1,
    "state" : "CLOSED",
    "length" : 700,
    "lastEntryId" : 9,
    "ctime" : 1700000000001,
    "digestType" : "CRC32C",
    "password" : "",
    "customMetadata" : {
      "application" : "cHVsc2Fy"
    },
    "ctoken" : 77,
    "allEnsembles" : {
      "0" : [ {
        "id" : "b1:3181"
      }, {
        "id" : "b2:3181"
      } ],
      "5" : [ {
        "id" : "b2:3181"
      }, {
        "id" : "b1:3181"
      } ]
    },
    "closed" : true
  }
}"""


async def test_probes_and_state_are_answered_as_upstream_does(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path, **HTTP) as server:
        at = partial(http_request, http_address(server))
        assert (await at("/heartbeat"))[:2] == (await at("/heartbeat/"))[:2] == (200, "OK\n")
        assert (await at("/api/v1/bookie/is_ready"))[:2] == (200, "OK")
        assert await at("/api/v1/bookie/state") == (
            200,
            '{\n  "running" : true,\n  "readOnly" : false,\n  "shuttingDown" : false,\n'
            '  "availableForHighPriorityWrites" : true\n}',
            "application/json; charset=utf-8",
        )
        status, body, _ = await at("/api/v1/bookie/info")
        assert status == 200
        assert re.fullmatch(r'\{\n  "freeSpace" : \d+,\n  "totalSpace" : \d+\n\}', body)
        assert (await at("/api/v1/bookie/state", "PUT"))[0] == 404
        assert (await at("/api/v1/bookie/is_ready", "POST"))[0] == 404
        assert (await at("/nothing"))[0] == 404


async def test_a_bookie_that_no_client_finds_is_not_ready(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path, **HTTP) as server:
        server.mode.publisher._registration.missing = "a quota does not allow it"
        status, body, _ = await http_request(http_address(server), "/api/v1/bookie/is_ready")
        assert (status, body) == (503, "Bookie is not registered: a quota does not allow it")


def test_a_bookie_that_stops_is_not_ready(tmp_path: Path) -> None:
    seen = []

    async def scenario() -> None:
        async with administered_bookie(tmp_path, **HTTP) as server:
            close = server.listener.close
            at = partial(http_request, http_address(server))

            async def first() -> None:
                seen.append((await at("/api/v1/bookie/is_ready"))[0])
                seen.append(json.loads((await at("/api/v1/bookie/state"))[1])["shuttingDown"])
                seen.append((await at("/api/v1/bookie/gc_details"))[0])
                seen.append("bookie_SERVER_STATUS -1" in (await at("/metrics"))[1])
                await close()

            server.listener.close = first  # type: ignore[method-assign]

    asyncio.run(scenario())
    assert seen == [503, True, 503, True]


async def test_garbage_collections_are_triggered_and_reported(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path, **HTTP) as server:
        at = partial(http_request, http_address(server))
        assert (await at("/api/v1/bookie/gc"))[1] == '{\n  "is_in_force_gc" : "false"\n}'
        status, body, _ = await at("/api/v1/bookie/gc_details")
        assert status == 200
        assert body == to_json(
            [
                {
                    "forceCompacting": False,
                    "majorCompacting": False,
                    "minorCompacting": False,
                    "lastMajorCompactionTime": 0,
                    "lastMinorCompactionTime": 0,
                    "lastEntryLocationCompactionTime": 0,
                    "majorCompactionCounter": 0,
                    "minorCompactionCounter": 0,
                    "entryLocationCompactionCounter": 0,
                }
            ]
        )
        status, body, _ = await at("/api/v1/bookie/gc", "PUT", '{"forceMajor":"true","forceMinor":false}')
        assert (status, body) == (200, '"Triggered GC on BookieServer: bookie-1"')
        await eventually_async(lambda: server.collector.status().counters.major_compactions != 0)
        (details,) = json.loads((await at("/api/v1/bookie/gc_details"))[1])
        assert (details["majorCompactionCounter"], details["minorCompactionCounter"]) == (1, 0)
        assert details["lastMajorCompactionTime"] > 1_600_000_000_000
        assert (await at("/api/v1/bookie/gc", "DELETE"))[0] == 405


@pytest.mark.parametrize("body", ["[]", "{", '{"forceMajor": 3}', "\x00"])
async def test_a_body_that_is_not_an_object_of_flags_is_a_bad_request(tmp_path: Path, body: str) -> None:
    async with administered_bookie(tmp_path, **HTTP) as server:
        at = partial(http_request, http_address(server))
        assert (await at("/api/v1/bookie/gc", "PUT", body))[0] == 400
        assert (await at("/api/v1/bookie/gc/suspend_compaction", "PUT", body))[0] == 400
        assert (await at("/api/v1/bookie/gc/suspend_compaction", "PUT", "{}"))[0] == 400
        assert (await at("/api/v1/bookie/gc", "PUT", "x" * 70_000))[0] == 413
        assert server.collector.status().counters.runs == 0


async def test_compactions_are_suspended_and_resumed(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path, **HTTP) as server:
        at = partial(http_request, http_address(server))
        suspend, resume = "/api/v1/bookie/gc/suspend_compaction", "/api/v1/bookie/gc/resume_compaction"
        status, body, _ = await at(suspend, "PUT", '{"suspendMajor":true,"suspendMinor":true}')
        assert (status, body) == (
            200,
            '"Suspend majorGC on BookieServer: bookie-1, Suspend minorGC on BookieServer: bookie-1"',
        )
        assert (await at(resume, "PUT", '{"resumeMinor":true}'))[0] == 200
        assert (await at(suspend))[1] == (
            '{\n  "isMajorGcSuspended" : "true",\n  "isMinorGcSuspended" : "false"\n}'
        )
        assert (await at(resume))[0] == 404


async def test_read_only_is_switched_and_refused_while_other_reasons_stay(tmp_path: Path) -> None:
    path = "/api/v1/bookie/state/readonly"
    async with administered_bookie(tmp_path, **HTTP) as server:
        at = partial(http_request, http_address(server))
        assert (await at(path))[:2] == (200, '{\n  "readOnly" : false\n}')
        assert (await at(path, "PUT", '{"readOnly":true}'))[:2] == (200, '{\n  "readOnly" : true\n}')
        assert (await (await Wire.to(server)).ask(add(7, 0))).rc == ResultCode.EREADONLY.rc
        assert (await at(path, "PUT", '{"readOnly":false}'))[:2] == (200, '{\n  "readOnly" : false\n}')
    async with administered_bookie(tmp_path / "forced", forceReadOnlyBookie="true", **HTTP) as server:
        status, text, _ = await http_request(http_address(server), path, "PUT", '{"readOnly":false}')
        assert status == 400
        assert "forceReadOnlyBookie" in text


async def test_bookies_are_listed_by_mode_and_with_their_hosts(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path, **HTTP) as server:
        at = partial(http_request, http_address(server), method="GET")
        path = "/api/v1/bookie/list_bookies"
        assert (await at(path))[1] == '{\n  "bookie-1" : null\n}'
        assert (await at(f"{path}?type=ro"))[1] == "{ }"
        assert (await at(f"{path}?print_hostnames=true"))[1] == '{\n  "bookie-1" : "127.0.0.1"\n}'


async def test_hosts_are_not_reported_without_the_store(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def away(*_: object) -> None:
        raise MetadataUnreachableError("gone")

    async with administered_bookie(tmp_path, **HTTP) as server:
        monkeypatch.setattr(server.store.registration, "resolve", away)
        path = "/api/v1/bookie/list_bookies?print_hostnames=true"
        assert (await http_request(http_address(server), path, method="GET"))[:2] == (500, "gone")


async def test_ledgers_are_listed_whole_by_page_and_with_metadata(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("bkctl.metadata.ledgers._NAMES_AT_ONCE", 70)  # so that pages span batches

    async with administered_bookie(tmp_path, **HTTP) as server:
        at = partial(http_request, http_address(server))
        path = "/api/v1/ledger/list"
        assert (await at(path))[:2] == (200, "{ }")
        ids = []
        for number in range(1, 251):
            closed = metadata(number, MetadataState.CLOSED)
            ids.append((await server.store.ledgers.create(closed, creator_token=77))[0])
        status, body, kind = await at(path)
        assert (status, kind) == (200, "application/json; charset=utf-8")
        assert body == to_json(dict.fromkeys(map(str, ids)))
        pages = [f"{path}?print_metadata=true&decode_meta=true&page={page}" for page in (1, 2, 3, 4)]
        found = [json.loads((await at(page))[1]) for page in pages]
        assert [list(page) for page in found] == [
            [str(i) for i in ids[first : first + 100]] for first in (0, 100, 200, 300)
        ]
        first = (await at(f"/api/v1/ledger/metadata?ledger_id={ids[0]}"))[1]
        assert first == METADATA_JSON % (ids[0], ids[0])
        assert found[0][str(ids[0])] == json.loads(first)[str(ids[0])]
        encoded = json.loads((await at(f"{path}?print_metadata=true&page=1"))[1])
        assert all(value.startswith("BookieMetadataFormatVersion\t3\n") for value in encoded.values())
        assert "secret" not in str(encoded)


async def test_pages_of_other_sites_change_and_read_nothing(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path, **HTTP) as server:
        at = partial(http_request, http_address(server))
        switch = "/api/v1/bookie/state/readonly", "PUT", '{"readOnly": true}'
        for headers in ({"Host": "site.example"}, {"Origin": "http://site.example"}):
            assert (await at(*switch, **headers))[0] == 403
            assert (await at("/api/v1/ledger/list", **headers))[0] == 403
            assert (await at("/metrics", **headers))[0] == 200
            assert (await at("/api/v1/bookie/is_ready/", **headers))[0] == 200
        assert not server.bookie.read_only
        assert (await at(*switch))[0] == 200


@pytest.mark.parametrize(
    ("path", "status"),
    [
        ("/api/v1/ledger/metadata", 404),
        ("/api/v1/ledger/metadata?ledger_id=99999", 404),
        ("/api/v1/ledger/metadata?ledger_id=-1", 400),
        ("/api/v1/ledger/metadata?ledger_id=1e3", 400),
        ("/api/v1/ledger/metadata?ledger_id=99999999999999999999", 400),
        ("/api/v1/ledger/list?print_metadata=true&page=x", 400),
    ],
)
async def test_ledgers_that_are_not_there_and_bad_numbers_have_their_codes(
    tmp_path: Path, path: str, status: int
) -> None:
    async with administered_bookie(tmp_path, **HTTP) as server:
        found, text, _ = await http_request(http_address(server), path)
        assert found == status
        assert "\n" not in text


async def test_a_port_in_use_keeps_the_bookie_from_starting(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        overrides = HTTP | {"httpServerPort": str(taken.getsockname()[1])}
        with pytest.raises(BookieStartError, match="httpServerPort") as caught:
            async with administered_bookie(tmp_path / "taken", **overrides):
                pass
        assert caught.value.exit_code == 2
    async with administered_bookie(tmp_path / "free", **HTTP):
        pass


# -- metrics -------------------------------------------------------------------------------------------


async def scraped(server: BookieServer) -> str:
    status, text, kind = await http_request(http_address(server), "/metrics")
    assert (status, kind) == (200, "text/plain; version=0.0.4; charset=utf-8")
    return text


async def test_prometheus_reads_the_metrics_and_finds_the_names_that_dashboards_use(tmp_path: Path) -> None:
    directories = ",".join(str(tmp_path / name) for name in ("journal", "journal-2"))
    async with administered_bookie(tmp_path, journalDirectories=directories, **HTTP) as server:
        wire = await Wire.to(server)
        for n in range(20):
            assert (await wire.ask(add(7, n))).rc == 0
        await wire.ask(read(7, 0))
        await wire.ask(read(7, 99))
        text = await scraped(server)
        families = {family.name: family for family in text_string_to_metric_families(text)}
        label = re.compile("[^a-zA-Z0-9_]").sub("_", str(tmp_path / "ledgers"))
        shapes = []
        for name, family in sorted(families.items()):
            labels = ",".join(sorted(family.samples[0].labels)) or "-"
            shapes.append(f"{name.replace(label, '_DIR')} {family.type} {labels}")
        assert shapes == GOLDEN.read_text().splitlines()
        adds = families["bookkeeper_server_ADD_ENTRY_REQUEST"].samples
        value = {(s.name, s.labels["success"], s.labels.get("quantile")): s.value for s in adds}
        name = "bookkeeper_server_ADD_ENTRY_REQUEST"
        assert value[f"{name}_count", "true", None] == 20
        assert value[f"{name}_count", "false", None] == 0
        assert 0 < value[name, "true", "0.5"] <= value[name, "true", "0.99"] <= value[name, "true", "1.0"]
        assert value[f"{name}_sum", "true", None] > 0
        reads = families["bookkeeper_server_READ_ENTRY"].samples
        assert [s.value for s in reads if s.name.endswith("_count")] == [1, 1]
        (status,) = families["bookie_SERVER_STATUS"].samples
        assert status.value == 1
        syncs = [s for s in families["bookie_journal_JOURNAL_SYNC"].samples if s.name.endswith("_count")]
        assert {s.labels["journalIndex"] for s in syncs} == {"0", "1"}
        assert max(s.value for s in syncs) > 0


async def test_a_summary_has_the_shape_of_upstreams_provider(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path, **HTTP) as server:
        text = await scraped(server)
        lines = [line for line in text.splitlines() if "bookie_journal_JOURNAL_SYNC" in line]
        quantiles = ["0.5", "0.75", "0.95", "0.99", "0.999", "0.9999", "1.0"]
        name = "bookie_journal_JOURNAL_SYNC"
        assert lines[0] == f"# TYPE {name} summary"
        assert [line.rsplit(" ", 1)[0] for line in lines[1:10]] == [
            *(f'{name}{{success="false",quantile="{q}",journalIndex="0"}}' for q in quantiles),
            f'{name}_count{{success="false",journalIndex="0"}}',
            f'{name}_sum{{success="false",journalIndex="0"}}',
        ]
        assert lines[1].endswith(" NaN")


async def test_metrics_have_a_port_of_their_own_without_the_admin_api(tmp_path: Path) -> None:
    port = free_port()
    overrides = PROMETHEUS | {"prometheusStatsHttpPort": str(port)}
    async with administered_bookie(tmp_path, **overrides) as server:
        assert [e.protocol for e in server.view.endpoints] == ["bookie-rpc", "bkctl-admin-grpc"]
        address = Address("127.0.0.1", port)
        status, text, _ = await http_request(address, "/metrics")
        assert status == 200
        assert "bookie_SERVER_STATUS 1\n" in text
        assert (await http_request(address, "/metrics", "PUT"))[0] == 403
        assert (await http_request(address, "/api/v1/bookie/state"))[0] == 404


async def test_no_http_is_served_unless_configured(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path, prometheusStatsHttpEnable="true") as server:
        assert [e.protocol for e in server.view.endpoints] == ["bookie-rpc", "bkctl-admin-grpc"]


# -- the client of Java's API, against ours ------------------------------------------------------------


async def test_the_client_of_the_java_api_controls_garbage_collection(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path, **HTTP) as server:
        java = HttpAdminClient.of(BookieId("bookie-1"), BookieServiceInfo(server.view.endpoints))
        assert (await java.gc_details())["majorCompactionCounter"] == 0
        await java.pause_gc(minor=True, major=False)
        assert await java.paused() == (True, False)
        await java.resume_gc(minor=True, major=False)
        assert await java.paused() == (False, False)
        await java.trigger_gc(minor=False, major=True)
        async with asyncio.timeout(60):
            while (await java.gc_details())["majorCompactionCounter"] == 0:
                await asyncio.sleep(0.02)
        assert await java.set_read_only(True)
        assert (await java.state())["readOnly"] is True
        with pytest.raises(NotFoundError):
            await java._request_json("GET", "/api/v1/bookie/nothing")
        with pytest.raises(RefusedError, match="400"):
            await java._request_json("PUT", "/api/v1/bookie/gc/resume_compaction", {})
    with pytest.raises(BookieHandleNotAvailableError):
        await java.state()
