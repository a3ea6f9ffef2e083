"""Racks follow the names and registrations of bookies, and a failed lookup never yields a default rack."""

import asyncio
from types import SimpleNamespace

import pytest

from bkctl.client.ensemble import rack_script
from bkctl.client.ensemble.topology import Topology
from bkctl.client.settings import ClientSettings
from bkctl.errors import BookieHandleNotAvailableError
from bkctl.metadata.hosts import HostDirectory
from bkctl.types import Address
from tests.unit.client.placement_helpers import script

pytestmark = pytest.mark.fault("F73")

BY_ADDRESS = 'for a; do case $a in 192.0.2.*) echo "/r${a##*.}";; *) echo /default-rack;; esac; done'


class Registrations:
    def __init__(self, hosts):
        self.hosts = HostDirectory(self)
        self._registered = hosts
        self._watchers = []

    async def service_info(self, bookie_id, watcher):
        if not self._registered.get(bookie_id):
            raise BookieHandleNotAvailableError("not registered")
        self._watchers.append(watcher)
        return SimpleNamespace(bookie_rpc_address=Address(self._registered[bookie_id], 3181), properties={})

    def change(self, bookie_id, host):
        self._registered[bookie_id] = host
        while self._watchers:
            self._watchers.pop()(None)


class Racks:
    """A topology with one bookie, `b`, which has registered the name `pod`."""

    def __init__(self, directory, monkeypatch, **options):
        self.registrations = Registrations({"b": "pod"})
        settings = ClientSettings(rack_script=script(directory, BY_ADDRESS), **options)
        self._topology = Topology(None, self.registrations, settings)
        self._skipped_s, loop = 0, asyncio.get_running_loop()
        monkeypatch.setattr(loop, "time", lambda time=loop.time: time() + self._skipped_s)
        monkeypatch.setattr(rack_script, "_LATER_LOOKUP_S", 60)

    async def after(self, seconds, bookie_id="b"):
        """Return the bookie's rack, or else the fault."""
        self._skipped_s += seconds
        await self._topology.learn([bookie_id])
        return self._topology.known.get(bookie_id) or self._topology.fault([bookie_id])


async def test_a_failed_lookup_is_a_fault_until_the_name_resolves(tmp_path, monkeypatch, name_server):
    racks = Racks(tmp_path, monkeypatch)
    assert await racks.after(0) == "the rack of bookie b is unknown: unknown host pod"
    name_server.records["pod"] = ["192.0.2.1"]
    assert await racks.after(0) == "/r1"


async def test_behind_a_proxy_no_rack_comes_from_a_local_lookup(tmp_path, monkeypatch, name_server):
    name_server.records["pod"] = ["192.0.2.1"]
    racks = Racks(tmp_path, monkeypatch, proxy_url="socks5://gateway.test")
    assert "needs the IP address of pod, which a proxy does not report" in await racks.after(0)
    racks.registrations.change("b", "192.0.2.3")
    assert (await racks.after(0), name_server.queries) == ("/r3", {})


async def test_a_lost_bookie_without_a_record_is_no_fault(tmp_path, monkeypatch, name_server):
    assert await Racks(tmp_path, monkeypatch).after(0, "gone:3181") == ""


async def test_a_rack_follows_the_name_the_script_and_the_registration(tmp_path, monkeypatch, name_server):
    racks, name_server.records["pod"] = Racks(tmp_path, monkeypatch), ["192.0.2.1"]
    assert await racks.after(0) == "/r1"
    name_server.records["pod"] = ["192.0.2.2"]
    assert await racks.after(10) == "/r2"
    racks.registrations.change("b", "192.0.2.3")
    assert await racks.after(0) == "/r3"
    script(tmp_path, "echo /moved")
    assert await racks.after(300) == "/moved"
    racks.registrations.change("b", None)
    assert await racks.after(0) == "/moved"
    assert await racks.after(600) == ""


async def test_a_rack_outlasts_failures_only_until_it_expires(tmp_path, monkeypatch, name_server):
    racks, name_server.records["pod"] = Racks(tmp_path, monkeypatch), ["192.0.2.1"]
    assert await racks.after(0) == "/r1"
    del name_server.records["pod"]
    script(tmp_path, "exit 1")
    assert await racks.after(300) == "/r1"
    assert (await racks.after(300)).endswith("unknown host pod")
    name_server.records["pod"] = ["192.0.2.1"]
    assert (await racks.after(10)).endswith("failed: exit status 1")


async def test_a_silent_name_server_delays_only_the_first_caller(tmp_path, monkeypatch, name_server):
    racks, name_server.records["pod"] = Racks(tmp_path, monkeypatch), ["192.0.2.1"]
    name_server.hung.add("pod")
    monkeypatch.setattr(rack_script, "_FIRST_LOOKUP_S", 0.01)
    for _ in range(3):
        assert (await racks.after(1)).endswith("no name server responds")
    name_server.release()
    while await racks.after(0) != "/r1":
        await asyncio.sleep(0.01)
    assert name_server.queries["pod"] == 1
