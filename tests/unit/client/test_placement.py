"""Ledgers of a client whose cluster has racks."""

import asyncio
import json
import random
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.ensemble.bookie_info import BookieInfoReader
from bkctl.client.ensemble.rack_script import RackScript
from bkctl.client.factory import client_settings, configure_process
from bkctl.client.settings import ClientSettings
from bkctl.config.bookie import load_bookie_settings
from bkctl.errors import BadInputError, BookieHandleNotAvailableError, NotEnoughBookiesError
from bkctl.formats.disk_parts import Capacity
from bkctl.formats.rack_map import RACK_MAP_PATH
from bkctl.metadata.api import Node, Watcher
from bkctl.metadata.drivers.memory import MemoryTree
from bkctl.metadata.rack_mapping import RackMapping
from bkctl.placement.region_aware import RegionAware
from bkctl.placement.settings import policy_of
from bkctl.types import BookieId
from tests.unit.client.fake_cluster import FakeCluster, payloads
from tests.unit.client.placement_helpers import script

pytestmark = pytest.mark.instant

RACKS = {BookieId(f"b{i}"): f"/r{(i - 1) // 2}" for i in range(1, 7)}  # b1 b2 | b3 b4 | b5 b6


def mapping(racks: Mapping[BookieId, str]) -> bytes:
    return json.dumps({"g": {b: {"rack": rack, "hostname": None} for b, rack in racks.items()}}).encode()


async def map_racks(client: BookKeeper, racks: Mapping[BookieId, str]) -> None:
    if await client.metadata.tree.exists(RACK_MAP_PATH) is None:
        await client.metadata.tree.create(RACK_MAP_PATH)
    await client.metadata.tree.set(RACK_MAP_PATH, mapping(racks), -1)


async def racks_of_new_ledgers(client: BookKeeper, count: int = 20, **options: Any) -> list[set[str]]:
    ledgers = [await client.create_ledger(**options) for _ in range(count)]
    return [{RACKS[b] for b in ledger.metadata.last_segment.ensemble} for ledger in ledgers]


async def test_replicas_are_in_different_racks_as_soon_as_they_are_known() -> None:
    async with FakeCluster(6).client(min_racks=3) as client:
        assert {len(racks) for racks in await racks_of_new_ledgers(client)} != {3}
        await map_racks(client, RACKS)
        assert {len(racks) for racks in await racks_of_new_ledgers(client)} == {3}


async def test_a_failed_bookie_is_replaced_by_one_of_its_rack() -> None:
    cluster = FakeCluster(6)
    async with cluster.client() as client:
        await map_racks(client, RACKS)
        for _ in range(5):
            async with await client.create_ledger() as ledger:
                bad = ledger.metadata.last_segment.ensemble[0]
                cluster.bookies[bad].down = True
                await ledger.append(b"x")
                await ledger.append(b"y")
            after = ledger.metadata.last_segment.ensemble
            assert bad not in after
            assert {RACKS[b] for b in after} == {"/r0", "/r1", "/r2"}
            cluster.bookies[bad].down = False
            client.chooser._failed_until.clear()


async def test_repeated_violations_of_the_placement_policy_are_logged_once(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with FakeCluster(3).client() as client:
        await map_racks(client, dict.fromkeys(RACKS, "/r0"))
        await client.create_ledger()
        await client.create_ledger()
    assert caplog.text.count("violates the placement policy") == 1
    assert "b1 in /r0" in caplog.text


async def test_the_rack_mapping_serves_concurrent_callers_and_survives_a_corrupt_update() -> None:
    class SlowTree(MemoryTree):
        async def get(self, path: str, watcher: Watcher | None = None) -> Node:
            await asyncio.sleep(0.01)
            return await super().get(path, watcher)

    tree = SlowTree()
    await tree.open()
    await tree.create(RACK_MAP_PATH, mapping(RACKS))
    racks = RackMapping(tree, "/ledgers")
    assert [len(found) for found in await asyncio.gather(racks.racks(), racks.racks())] == [6, 6]
    await tree.set(RACK_MAP_PATH, b"{", -1)  # somebody damages it: the racks stay
    assert len(await racks.racks()) == 6
    await tree.set(RACK_MAP_PATH, b"{}", -1)
    assert await racks.racks() == {}
    await tree.close()


async def test_creating_a_ledger_fails_if_the_enforced_number_of_racks_is_missing() -> None:
    async with FakeCluster(6).client(enforce_min_racks=True) as client:
        with pytest.raises(NotEnoughBookiesError, match="/default-rack has 6"):
            await client.create_ledger()


async def test_racks_come_from_a_file(tmp_path: Path) -> None:
    file = tmp_path / "racks.json"
    file.write_bytes(b"\xef\xbb\xbf" + mapping(RACKS))
    async with FakeCluster(6).client(rack_file=str(file), min_racks=3) as client:
        assert {len(racks) for racks in await racks_of_new_ledgers(client)} == {3}
    with pytest.raises(BadInputError, match="racks cannot be read"):
        async with FakeCluster(3).client(rack_file=str(tmp_path / "none")) as client:
            await client.create_ledger()


@pytest.mark.parametrize("content", [b"", b"\xef\xbb\xbf \n"])
async def test_an_empty_rack_file_is_an_error(tmp_path: Path, content: bytes) -> None:
    file = tmp_path / "racks.json"
    file.write_bytes(content)
    with pytest.raises(BadInputError, match="it is empty"):
        async with FakeCluster(3).client(rack_file=str(file)) as client:
            await client.create_ledger()
    file.write_text("{}")
    async with FakeCluster(3).client(rack_file=str(file)) as client:
        await client.create_ledger()


async def test_the_rack_script_receives_each_address_only_once(tmp_path: Path) -> None:
    program = script(tmp_path, f'echo "$@" >> {tmp_path}/calls; for a; do echo "/r${{a##*.}}"; done')
    racks = RackScript(program, 2)
    hosts = [f"192.0.2.{i}" for i in range(1, 4)]
    assert await racks.locations(hosts) == {host: f"/r{host[-1]}" for host in hosts}
    await asyncio.gather(*(racks.locations([*hosts, "192.0.2.4"]) for _ in range(3)))
    calls = (tmp_path / "calls").read_text().splitlines()
    assert calls == ["192.0.2.1 192.0.2.2", "192.0.2.3", "192.0.2.4"]


@pytest.mark.parametrize(
    ("lines", "words"),
    [("echo /r1 /r2", "printed 2 locations for 1"), ("exit 3", "exit status 3"), ("yes", "more than")],
)
async def test_a_failed_rack_script_is_logged_and_runs_again_after_a_delay(
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
    lines: str,
    words: str,
) -> None:
    racks = RackScript(script(tmp_path, lines), 100)
    assert await racks.locations(["192.0.2.1"]) == {}
    assert words in caplog.text
    script(tmp_path, "echo r1")
    assert await racks.locations(["192.0.2.1"]) == {}  # not at once: whoever makes a ledger waits for it
    await asyncio.sleep(60)
    assert await racks.locations(["192.0.2.1"]) == {"192.0.2.1": "/r1"}


async def test_a_missing_rack_script_locates_no_bookie(tmp_path: Path) -> None:
    assert await RackScript(str(tmp_path / "none"), 100).locations(["192.0.2.1"]) == {}


async def test_bookies_with_more_free_disk_get_more_ledgers() -> None:
    class Told:
        def __init__(self, free: int) -> None:
            self._free = free

        async def capacity(self) -> Capacity:
            if not self._free:
                raise BookieHandleNotAvailableError("gone")
            return Capacity(1_000, 500, self._free - 80, reclaimable_bytes=80)

    class Pool:
        def channel(self, bookie_id: BookieId) -> Told:
            return Told({"b1": 100, "b2": 300}.get(bookie_id, 0))

    draw = random.Random(3)
    space = BookieInfoReader(Pool(), ClientSettings(weighted_by_disk=True), draw.random)
    bookies = [BookieId(name) for name in ("b1", "b2", "b3")]
    first = Counter([(await space.order(bookies))[0] for _ in range(2_000)])
    # b3 counts as the one that has least; the limit is three times the median, 100.
    assert [first[b] / 2_000 for b in bookies] == pytest.approx([0.2, 0.6, 0.2], abs=0.04)


async def test_reads_go_first_to_a_bookie_in_the_clients_rack() -> None:
    cluster = FakeCluster(6)
    async with cluster.client(own_location="/r1") as client:
        await map_racks(client, RACKS)
        async with await client.create_ledger() as ledger:
            await ledger.append_many(payloads(10))
        reader = await client.open_ledger(ledger.ledger_id)
        near = client.chooser.local_indexes(ledger.metadata.last_segment.ensemble)
        assert [RACKS[ledger.metadata.last_segment.ensemble[i]] for i in near] == ["/r1"]
        for bookie_id, bookie in cluster.bookies.items():
            bookie.down = RACKS[bookie_id] != "/r1"
        for _ in range(5):
            assert len(await reader.read(0, 9)) == 10
        assert client.chooser.quarantined() == set()  # nobody else was asked


def test_a_bookies_client_uses_the_placement_settings_of_its_configuration_file(
    tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    file = tmp_path / "bk_server.conf"
    file.write_text(
        "ensemblePlacementPolicy=org.apache.bookkeeper.client.RegionAwareEnsemblePlacementPolicy\n"
        "reppRegionsToWrite=eu;us\nminNumRacksPerWriteQuorum=3\nnetworkTopologyScriptFileName=/etc/racks.sh\n"
    )
    request.addfinalizer(configure_process)
    configure_process(load_bookie_settings(file, {}))
    settings = client_settings()
    assert isinstance(policy_of(settings), RegionAware)
    assert (settings.regions_to_write, settings.min_racks, settings.rack_script) == (
        "eu;us",
        3,
        "/etc/racks.sh",
    )
    pulsar = {"reppDnsResolverClass": "org.apache.pulsar.bookie.rackawareness.BookieRackAffinityMapping"}
    configure_process(load_bookie_settings(file, pulsar))
    assert client_settings().rack_script == ""


def test_unsupported_or_inconsistent_placement_settings_are_rejected() -> None:
    java = "org.apache.bookkeeper.client.ZoneawareEnsemblePlacementPolicy"
    assert ClientSettings(placement_policy=java).placement_policy == java
    for wrong in (
        {"placement_policy": "com.example.Mine"},
        {"placement_policy": "local-node"},
        {"placement_policy": java, "min_zones": 4},
        {"placement_policy": "region-aware", "regions_to_write": "r1"},
    ):
        with pytest.raises(BadInputError):
            ClientSettings(**wrong)
