"""Autorecovery over HTTP, with the JSON, texts and codes of upstream 4.17's services."""

from functools import partial
from pathlib import Path
from unittest.mock import patch

import pytest

from bkctl.admin.http.command_runner import CommandRunner
from bkctl.server.start_stop import BookieServer
from bkctl.types import BookieId, LedgerId
from tests.support.http_client import HTTP, http_request
from tests.unit.admin.harness import administered_bookie, http_address

pytestmark = pytest.mark.slow

BASE = "/api/v1/autorecovery"


async def mark(server: BookieServer, ledger_id: int, *bookies: str) -> None:
    marks = server.store.underreplication
    await marks.add_missing(LedgerId(ledger_id), [BookieId(name) for name in bookies], 1000)


async def test_the_switch(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path, **HTTP) as server:
        at = partial(http_request, http_address(server), f"{BASE}/status")
        on, off = '{\n  "enabled" : true\n}', '{\n  "enabled" : false\n}'
        assert await at() == (200, on, "application/json; charset=utf-8")
        for value, answer in (("false", off), ("FALSE", off), ("true", on), ("true", on)):
            path = f"{BASE}/status?enabled={value}"
            assert (await http_request(http_address(server), path, "PUT"))[:2] == (200, answer)
            assert (await at())[1] == answer
        assert (await at("PUT"))[:2] == (400, "Param 'enabled' not found in {}")
        assert (await http_request(http_address(server), f"{BASE}/status?enabled=yes", "PUT"))[0] == 400
        assert (await at("POST"))[:2] == (404, "Not found method. Should be GET or PUT method")
        assert (await at())[1] == on


async def test_marked_ledgers(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path, **HTTP) as server:
        path = f"{BASE}/list_under_replicated_ledger"
        at = partial(http_request, http_address(server))
        assert (await at(path))[:2] == (404, "No under replicated ledgers found")
        await mark(server, 7, "b1:3181")
        await mark(server, 300, "b1:3181", "b2:3181")
        assert (await at(path))[:2] == (200, "[ 7, 300 ]")
        assert (await at(f"{path}?missingreplica=b2:3181"))[1] == "[ 300 ]"
        assert (await at(f"{path}?missingreplica=b1:3181&excludingmissingreplica=b2:3181"))[1] == "[ 7 ]"
        assert (await at(f"{path}?excludingmissingreplica=b1:3181"))[0] == 404
        shown = '{\n  "7" : [ "b1:3181" ],\n  "300" : [ "b1:3181", "b2:3181" ]\n}'
        assert (await at(f"{path}?printmissingreplica=true"))[:2] == (200, shown)
        unreadable = f"{server.store.root}/underreplication/ledgers/0000/0000/0000/0009/urL0000000009"
        await server.store.tree.create(unreadable, b"what", parents=True)
        assert (await at(path))[1] == "[ 7, 9, 300 ]"
        assert (await at(path, "PUT"))[:2] == (404, "Not found method. Should be GET method")


async def test_the_auditor_is_shown_and_triggered(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path, **HTTP) as server:
        at, marks = partial(http_request, http_address(server)), server.store.underreplication
        assert (await at(f"{BASE}/who_is_auditor"))[:2] == (404, "No auditor elected")
        refused = (
            "Exception when do operation.No auditor elected, though Autorecovery is enabled. So giving up."
        )
        assert (await at(f"{BASE}/trigger_audit", "PUT"))[:2] == (404, refused)
        await marks.set_lost_bookie_delay(5)
        await marks.wait_until_elected(BookieId("b1:3181"))
        assert (await at(f"{BASE}/who_is_auditor"))[:2] == (200, "Auditor: b1:3181")
        delay = f"{server.store.root}/underreplication/lostBookieRecoveryDelay"
        assert (await at(f"{BASE}/trigger_audit", "PUT"))[:2] == (200, "Success trigger audit.")
        node = await server.store.tree.get(delay)
        assert (node.data, node.stat.version) == (b"5", 1)
        await marks.set_enabled(on=False)
        refused = "Exception when do operation.Autorecovery is disabled. So giving up!"
        assert (await at(f"{BASE}/trigger_audit", "PUT"))[:2] == (404, refused)
        assert (await at(f"{BASE}/trigger_audit"))[:2] == (404, "Not found method. Should be PUT method")


async def test_the_delay(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path, **HTTP) as server:
        at = partial(http_request, http_address(server), f"{BASE}/lost_bookie_recovery_delay")
        assert (await at())[0] == 404
        for seconds in (600, 0):
            done = await at("PUT", f'{{"delay_seconds": {seconds}}}')
            assert done[:2] == (200, f"Success set lostBookieRecoveryDelay to {seconds}")
            assert (await at())[:2] == (200, f"lostBookieRecoveryDelay value: {seconds}")
        assert (await at("PUT"))[:2] == (404, "Request body not contains lostBookieRecoveryDelay.")
        for wrong in ("-1", "true", '"5"', "1e3", "10000000000"):
            assert (await at("PUT", f'{{"delay_seconds": {wrong}}}'))[0] == 400
        assert (await at("PUT", "[5]"))[0] == 400
        assert (await at())[1] == "lostBookieRecoveryDelay value: 0"


async def test_bookies_are_recovered_and_removed_by_commands(tmp_path: Path) -> None:
    sent: list[str] = []
    with patch.object(
        CommandRunner, "submit", lambda _, *words: sent.append(" ".join(words)) or len(sent) < 4
    ):
        async with administered_bookie(tmp_path, **HTTP) as server:
            recover = partial(http_request, http_address(server), f"{BASE}/bookie")
            remove = partial(http_request, http_address(server), f"{BASE}/decommission")
            for wrong in ('{"bookie_src": "b1"}', '{"bookie_src": []}', '{"bookie_src": ["b 1"]}', "7"):
                assert (await recover("PUT", wrong))[0] == 400
            assert (await recover("PUT"))[:2] == (404, "No request body provide.")
            assert (await remove("PUT"))[:2] == (404, "Request body not contains bookie_src.")
            assert (await remove("PUT", '{"bookie_src": "--help"}'))[0] in (200, 400)
            assert (await remove())[:2] == (404, "Not found method. Should be PUT method")
            sent.clear()
            done = (200, "Success send recovery request command.")
            assert (await recover("PUT", '{"bookie_src": ["b1:3181", "b2"]}'))[:2] == done
            assert (await recover("PUT", '{"bookie_src": ["b1:3181"], "delete_cookie": true}'))[:2] == done
            done = (200, "Success send decommission Bookie command b1:3181")
            assert (await remove("PUT", '{"bookie_src": "b1:3181"}'))[:2] == done
            assert (await remove("PUT", '{"bookie_src": "b1:3181"}'))[0] == 503
    assert sent[:3] == [
        "shell recover -f -- b1:3181",
        "shell recover -f -d -- b1:3181",
        "bookie decommission --yes --if-down --keep-cookie -- b1:3181",
    ]


async def test_pages_of_other_sites_switch_nothing_off(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path, **HTTP) as server:
        at = partial(http_request, http_address(server), f"{BASE}/status?enabled=false", "PUT")
        assert (await at(Host="site.example"))[0] == 403
        assert (await at(Origin="http://site.example"))[0] == 403
        assert await server.store.underreplication.disabled_stat() is None
