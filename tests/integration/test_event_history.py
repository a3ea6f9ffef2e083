"""The history of events with real bookies."""

import urllib.request

import pytest

from bkctl.operations import BlockingBookKeeperAdmin
from tests.support.bookie_process import numbered
from tests.support.command_line import interrupted
from tests.support.polling import eventually

pytestmark = pytest.mark.long

HTTP = ("httpServerEnabled=true", "httpServerHost=127.0.0.1", "httpServerPort=0")


def test_incidents_and_operations_are_recorded_once_and_in_order(bkctl, uri, empty_cluster):
    one, two = empty_cluster.add(settings=HTTP, ledgers=2), empty_cluster.add(settings=HTTP)
    empty_cluster.start()
    with BlockingBookKeeperAdmin(uri) as admin:

        def expect(subject, prefix, *suffixes):
            def found():
                events = (each for each in admin.list_events() if each.subject == subject and each.host)
                return [each for each in events if each.kind.startswith(prefix) and each.kind != "bookie_rw"]

            eventually(lambda: len(found()) >= len(suffixes), f"{subject} has {suffixes}")
            assert tuple(each.kind.removeprefix(prefix) for each in found()) == suffixes
            return found()[-1]

        expect(two.name, "bookie_", "started")
        two.kill()
        expect(two.name, "bookie_", "started", "lost")
        two.start()
        expect(two.name, "bookie_", "started", "lost", "crashed", "started")
        two.stop()
        disk = str(numbered(one.directory, "ledgers", 2)[1])
        bkctl.items("disk", "offline", one.name, disk, "--yes", "--force", "--reason", "swap", "-u", uri)
        bkctl.items("disk", "online", one.name, disk, "--keep-data", "--yes", "-u", uri)
        expect(one.name, "directory_offline", "", "_over")
        two.start()
        expect(two.name, "bookie_", "started", "lost", "crashed", "started", "stopped", "started")

        restart = bkctl.start(
            "cluster", "rolling-restart", "--exec", "true hunter2 {bookie}", "--yes", "-u", uri
        )
        expect("cluster rolling-restart", "operation", "_started")
        interrupted(restart)
        assert expect("cluster rolling-restart", "operation", "_started", "").result == "interrupted"
        assert "hunter2" not in repr(admin.list_events())

        [snapshot] = bkctl.items("top", "--once", "-u", uri)
        assert "bookie_crashed" in [each["kind"] for each in snapshot["events"]]
        [port] = [each["port"] for each in snapshot["bookies"][0]["endpoints"] if each["protocol"] == "http"]
        path = "/api/v1/bookie/state/readonly"
        request = urllib.request.Request(
            f"http://127.0.0.1:{port}{path}", b'{"readOnly": true}', method="PUT"
        )
        urllib.request.urlopen(request, timeout=60).close()
        assert expect(f"PUT {path}", "operation", "").result == "succeeded"
        assert "an operator asked" in expect(one.name, "bookie_", "started", "ro").text
