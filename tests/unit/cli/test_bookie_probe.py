"""`bkctl bookie probe` and `ping` against a whole bookie of this process."""

import asyncio
import socket
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from bkctl.errors import MetadataUnreachableError, NoSuchLedgerOnMetadataServerError
from bkctl.formats import service_info
from bkctl.formats.service_info import ADMIN_GRPC, BOOKIE_RPC, BookieServiceInfo, Endpoint
from bkctl.metadata.ledgers import LedgerManager
from bkctl.metadata.store import MetadataStore
from bkctl.operations.bookies import probe as probe_module
from bkctl.operations.bookies import scratch_ledger
from bkctl.types import BookieId, LedgerId, LedgerMetadata, Versioned
from tests.unit.cli.conftest import Bkctl, Result
from tests.unit.cli.metadata_fixtures import in_store
from tests.unit.cli.results import item, items
from tests.unit.cli.threaded_bookie import ThreadedBookie

pytestmark = pytest.mark.slow


@pytest.fixture
def bookie(uri: str, tmp_path: Path) -> Iterator[ThreadedBookie]:
    with ThreadedBookie(uri, tmp_path / "bookie") as running:
        yield running


def times(row: dict[str, Any]) -> dict[str, float]:
    """Takes the measured ones out of a row."""
    return {key: row.pop(key) for key in list(row) if key.endswith("_ms")}


def ledgers(bkctl: Bkctl, uri: str) -> int:
    return int(item(bkctl("ledger", "list", "--count", "-u", uri, "-o", "json"))["count"])


def advance_clock(seconds: float) -> None:
    """Let time pass at once for the running event loop."""
    loop = asyncio.get_running_loop()
    clock = loop.time
    loop.time = lambda: clock() + seconds  # type: ignore[method-assign]


Probe = Callable[..., Result]


@pytest.fixture
def probe(bkctl: Bkctl, uri: str) -> Probe:
    return lambda *words: bkctl("bookie", "probe", *words, "-u", uri, "-o", "json")


def test_the_whole_document(probe: Probe, bookie: ThreadedBookie) -> None:
    started_s = time.monotonic()
    row = item(probe("bookie-1"))
    command_ms = (time.monotonic() - started_s) * 1000
    measured = times(row)
    assert measured.pop("write_ms") is None
    assert all(0 < value < command_ms for value in measured.values())
    assert row == {
        "bookie_id": "bookie-1",
        "state": "ok",
        "address": bookie.address,
        "registered": "rw",
        "serving": True,
        "reason": None,
    }


def test_the_result_is_one_line(bkctl: Bkctl, uri: str, bookie: ThreadedBookie) -> None:
    result = bkctl("bookie", "probe", "bookie-1", "-u", uri)
    (line,) = result.out.splitlines()
    assert line.startswith(f"ok: bookie-1 at {bookie.address}: answers in ")
    assert line.endswith("registered rw, serving")


def test_liveness_by_address_needs_no_metadata_store(bkctl: Bkctl, bookie: ThreadedBookie) -> None:
    row = item(bkctl("bookie", "probe", "--address", bookie.address, "-o", "json"))
    assert (row["state"], row["bookie_id"], row["registered"]) == ("ok", None, None)


def test_readiness_by_address_finds_the_bookie(bkctl: Bkctl, uri: str, bookie: ThreadedBookie) -> None:
    for address in (bookie.address, f"localhost:{bookie.server.address.port}"):
        row = item(bkctl("bookie", "probe", "--address", address, "--ready", "-u", uri, "-o", "json"))
        assert (row["state"], row["bookie_id"], row["registered"]) == ("ok", "bookie-1", "rw")
    row = item(bkctl("bookie", "probe", "--address", "127.0.0.1:9", "--ready", "-u", uri, "-o", "json"), 10)
    assert "no bookie is registered with this address" in row["reason"]


def test_a_write_probe_leaves_no_ledger(probe: Probe, bkctl: Bkctl, uri: str, bookie: ThreadedBookie) -> None:
    row = item(probe("bookie-1", "--write"))
    assert row["write_ms"] > 0
    assert row["live_ms"] is None
    assert ledgers(bkctl, uri) == 0


def test_a_readonly_bookie_is_not_ready_unless_that_will_do(
    probe: Probe, bkctl: Bkctl, uri: str, bookie: ThreadedBookie
) -> None:
    bookie.call(bookie.server.mode.set_read_only(True))
    row = item(probe("bookie-1"), 10)
    assert (row["state"], row["registered"], row["serving"]) == ("not ready", "ro", True)
    assert "bkctl bookie why-readonly bookie-1" in row["reason"]
    assert probe("bookie-1", "--allow-readonly").code == 0
    assert probe("bookie-1", "--live").code == 0
    refused = item(probe("bookie-1", "--write"), 10)
    assert "read-only" in refused["reason"]
    assert ledgers(bkctl, uri) == 0


def test_a_bookie_that_is_gone_is_unreachable_and_not_ready(probe: Probe, bookie: ThreadedBookie) -> None:
    address = bookie.address
    bookie.call(bookie.server.stop())
    assert item(probe("bookie-1"), 6)["state"] == "unreachable"
    row = item(probe("bookie-1", "--ready"), 10)
    assert row["reason"].startswith("it is not registered")
    assert item(probe("bookie-1", "--live", "--address", address), 6)["state"] == "unreachable"


def test_a_port_that_says_nothing_is_unreachable_in_time(bkctl: Bkctl) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        where = f"127.0.0.1:{silent.getsockname()[1]}"
        row = item(bkctl("bookie", "probe", "--address", where, "--within", "0.2", "-o", "json"), 6)
        assert row["state"] == "unreachable"
        assert bkctl("bookie", "probe", "--address", where, "--timeout", "0.1").code == 124


def test_a_metadata_store_that_is_unavailable_is_unreachable(
    probe: Probe, bookie: ThreadedBookie, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def away(*_: Any, **__: Any) -> MetadataStore:
        raise MetadataUnreachableError("nobody answers")

    monkeypatch.setattr(MetadataStore, "open", away)
    row = item(probe("bookie-1", "--ready"), 6)
    assert (row["state"], row["reason"]) == ("unreachable", "nobody answers")


def test_the_bookie_of_a_configuration(
    bkctl: Bkctl, uri: str, bookie: ThreadedBookie, tmp_path: Path
) -> None:
    conf = tmp_path / "bk.conf"
    port = bookie.server.address.port
    conf.write_text(
        f"metadataServiceUri={uri}\nbookieId=bookie-1\nbookiePort={port}\n"
        "advertisedAddress=127.0.0.1\nallowLoopback=true\n"
    )
    row = item(bkctl("bookie", "probe", "-c", str(conf), "-o", "json"))
    assert (row["bookie_id"], row["address"]) == ("bookie-1", bookie.address)
    conf.write_text(conf.read_text().replace(uri, "sqlite:///nowhere.db"))
    assert item(bkctl("bookie", "probe", "-c", str(conf), "--live", "-o", "json"))["state"] == "ok"


def test_java_s_readiness_is_asked_where_it_is_offered(uri: str, tmp_path: Path, probe: Probe) -> None:
    running = ThreadedBookie(
        uri, tmp_path / "b", httpServerEnabled="true", httpServerPort="0", httpServerHost="127.0.0.1"
    )
    try:
        assert item(probe("bookie-1"))["serving"] is True
        running.server.view.serving = False
        row = item(probe("bookie-1"), 10)
        assert (row["serving"], row["registered"]) == (False, "rw")
    finally:
        running.server.view.serving = True
        running.end()


def test_the_health_service_is_asked_where_it_is_offered(probe: Probe, bookie: ThreadedBookie) -> None:
    component = bookie.server._component
    assert component is not None
    bookie.call(component.serving(False))
    assert item(probe("bookie-1"), 10)["serving"] is False


def test_loading_what_asks_the_bookie_is_not_held_against_it(
    probe: Probe, bookie: ThreadedBookie, monkeypatch: pytest.MonkeyPatch
) -> None:
    load = probe_module._prepare_serving_request

    def slowly(*arguments: Any) -> Any:
        advance_clock(60)
        return load(*arguments)

    monkeypatch.setattr(probe_module, "_prepare_serving_request", slowly)
    assert item(probe("bookie-1"))["serving"] is True


def test_an_admin_service_on_another_machine_s_loopback_is_not_asked(probe: Probe, uri: str) -> None:
    async def register(store: MetadataStore) -> None:
        endpoints = (
            Endpoint("bookie", "203.0.113.7", 3181, BOOKIE_RPC),  # TEST-NET-3: nobody's
            Endpoint("admin", "127.0.0.1", 1, ADMIN_GRPC),
        )
        data = service_info.encode(BookieServiceInfo(endpoints))
        await store.tree.create(f"{store.root}/available/far:3181", data, parents=True)

    in_store(uri, register)
    row = item(probe("far:3181", "--ready"))
    assert (row["registered"], row["serving"]) == ("rw", None)


def test_usage(probe: Probe, bkctl: Bkctl, uri: str) -> None:
    assert probe().code == 2
    for address in ("nonsense", "host:0", "host:99999", ":3181"):
        assert probe("--address", address).code == 2


# -- the scratch ledger ---------------------------------------------------------------------------


@pytest.mark.parametrize("wait_for", ["create", "add"])
def test_a_write_probe_that_is_called_off_leaves_no_ledger(
    probe: Probe,
    bkctl: Bkctl,
    uri: str,
    bookie: ThreadedBookie,
    monkeypatch: pytest.MonkeyPatch,
    wait_for: str,
) -> None:
    """The deadline cancels as Ctrl-C does: while the ledger is made, or while its bookie is silent."""
    create = LedgerManager.create
    made = []

    async def slow(self: LedgerManager, metadata: LedgerMetadata, *, creator_token: int) -> Any:
        found: tuple[LedgerId, Versioned[LedgerMetadata]] = await create(
            self, metadata, creator_token=creator_token
        )
        made.append(found[0])
        advance_clock(2)
        await asyncio.sleep(0.2)
        return found

    async def forever(self: scratch_ledger.ScratchLedger, payload: bytes) -> None:
        made.append(self.ledger_id)
        advance_clock(2)
        await asyncio.Event().wait()

    if wait_for == "create":
        monkeypatch.setattr(LedgerManager, "create", slow)
    else:
        monkeypatch.setattr(scratch_ledger.ScratchLedger, "add", forever)
    row = item(probe("bookie-1", "--write", "--within", "2"), 6)
    assert row["reason"] == "no response within 2 s"
    assert len(made) == 1
    assert ledgers(bkctl, uri) == 0


async def test_scratch_ledgers_are_distinguished_and_gone_at_the_end(uri: str) -> None:
    """By their token: one maker never takes the ledger of another for its own."""
    store, bookie_id = await MetadataStore.open(uri), BookieId("bookie-1")
    try:
        tokens = set()
        for component in ("probe", "bench", "bench"):
            async with scratch_ledger.scratch_ledger_id(store, bookie_id, component=component) as ledger_id:
                metadata = (await store.ledgers.read(ledger_id)).value
                assert metadata.custom_metadata == {"application": b"bkctl", "component": component.encode()}
                assert metadata.last_segment.ensemble == (bookie_id,)
                tokens.add(metadata.creator_token)
            with pytest.raises(NoSuchLedgerOnMetadataServerError):
                await store.ledgers.read(ledger_id)
        assert len(tokens) == 3
    finally:
        await store.close()


def test_an_entry_that_comes_back_different_is_not_ready(
    probe: Probe, bookie: ThreadedBookie, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def other(self: scratch_ledger.ScratchLedger, entry_id: int) -> bytes:
        return b"other"

    monkeypatch.setattr(scratch_ledger.ScratchLedger, "read", other)
    assert "differs from the one written" in item(probe("bookie-1", "--write"), 10)["reason"]


def test_the_write_goes_to_this_bookie_though_others_would_take_it(
    uri: str, tmp_path: Path, probe: Probe, bookie: ThreadedBookie
) -> None:
    with ThreadedBookie(uri, tmp_path / "other", bookieId="bookie-2"):
        bookie.call(bookie.server.mode.set_read_only(True))
        row = item(probe("bookie-1", "--write"), 10)
        assert "read-only" in row["reason"]
        assert item(probe("bookie-2", "--write"))["state"] == "ok"


# -- ping -----------------------------------------------------------------------------------------


@pytest.fixture
def ping(bkctl: Bkctl, uri: str) -> Probe:
    return lambda *words: bkctl("bookie", "ping", *words, "--interval", "0", "-u", uri, "-o", "json")


def test_the_whole_document_of_a_ping(ping: Probe, bkctl: Bkctl, uri: str, bookie: ThreadedBookie) -> None:
    found = items(ping("bookie-1", "-n", "3", "--write"))
    for row in found:
        least, median, p99, most = times(row).values()
        assert 0 < least <= median <= p99 <= most
    assert found == [
        {
            "bookie_id": "bookie-1",
            "state": "ok",
            "step": step,
            "sent": 3,
            "answered": 3,
            "address": bookie.address,
            "error": None,
        }
        for step in ("connect", "info", "add", "read")
    ]
    assert ledgers(bkctl, uri) == 0


def test_some_silent_bookies_are_partial_and_all_are_unreachable(ping: Probe, bookie: ThreadedBookie) -> None:
    found = items(ping("bookie-1", "nobody:3181", "-n", "1"), 9)
    assert [(r["bookie_id"], r["step"], r["state"]) for r in found] == [
        ("bookie-1", "connect", "ok"),
        ("bookie-1", "info", "ok"),
        ("nobody:3181", "connect", "error"),
        ("nobody:3181", "info", "error"),
    ]
    assert "not registered" in found[2]["error"]
    assert found[2]["min_ms"] is None
    assert items(ping("nobody:3181", "-n", "2"), 6)[0]["sent"] == 2


def test_all_means_every_registered_bookie(ping: Probe, bookie: ThreadedBookie) -> None:
    assert {r["bookie_id"] for r in items(ping("--all", "-n", "1"))} == {"bookie-1"}
    assert ping("-n", "1").code == 2


def test_no_bookie_at_all_is_not_found(ping: Probe) -> None:
    assert ping("--all").code == 3


def test_a_readonly_bookie_answers_all_but_the_add(
    ping: Probe, bkctl: Bkctl, uri: str, bookie: ThreadedBookie
) -> None:
    bookie.call(bookie.server.mode.set_read_only(True))
    found = items(ping("bookie-1", "-n", "2", "--write"), 9)
    assert [(r["step"], r["sent"], r["answered"]) for r in found] == [
        ("connect", 2, 2),
        ("info", 2, 2),
        ("add", 2, 0),
        ("read", 0, 0),
    ]
    assert found[2]["error"]
    assert ledgers(bkctl, uri) == 0
