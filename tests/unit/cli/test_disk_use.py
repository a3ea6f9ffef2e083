"""Commands, metrics and screens show where the space of a real bookie is."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from bkctl.admin.metrics.bookie import BookieMetrics
from bkctl.admin.rpc import service, stats
from bkctl.formats.disk_parts import PARTS
from tests.support.polling import eventually
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.filling_bookie import (
    DEAD,
    DISK_BYTES,
    ENTRY_BYTES,
    LIVE,
    UNDER_PRESSURE,
    FillingBookie,
    filling_bookie,
)
from tests.unit.cli.results import items
from tests.unit.cli.terminal_output import WIDTH, terminal  # noqa: F401 a fixture
from tests.unit.server.gc_world import ME

pytestmark = pytest.mark.slow


@pytest.fixture
def b(bkctl: Bkctl, uri: str, tmp_path: Path) -> Iterator[FillingBookie]:
    """A bookie with a deleted ledger that it has not noticed yet, and whose compactions would take hours."""
    with filling_bookie(bkctl, uri, tmp_path) as bookie:
        bookie.start({"isThrottleByBytes": "true", "compactionRateByBytes": "1"})
        bookie.write_log()
        bookie.delete_ledger()
        yield bookie


def test_all_views_divide_the_disk_alike(b: FillingBookie, terminal: Bkctl) -> None:  # noqa: F811
    b.restart()
    eventually(lambda: "until the first collection" in terminal("gc", "status").out, "the first measurement")
    assert re.search(r"freed 0 B\n.*ledgers: 32\d.\d KiB not freed: .* in 23h59m; --major", b.collect().err)

    disk = items(b.run("gc status -o json"))[0]["disks"][1]
    assert disk["live_bytes"] == pytest.approx(LIVE * ENTRY_BYTES, rel=0.05)
    assert disk["garbage_bytes"] == disk["due_bytes"] == pytest.approx(DEAD * ENTRY_BYTES, rel=0.05)
    assert sum(disk[f"{part}_bytes"] for part in PARTS) == DISK_BYTES
    shown = items(b.run(f"bookie show {ME} -o json"))[0]["admin"]["disks"][1]
    assert shown["garbage_bytes"] == disk["garbage_bytes"]
    metrics = b.on_loop(BookieMetrics(b.bookie.server.view).text)
    assert re.search(rf'bkctl_disk_bytes{{.*"garbage".*}} {disk["garbage_bytes"]}\b', metrics)

    b.start_other()
    for command in (("gc", "status"), ("gc", "status", ME), ("bookie", "show", ME)):
        out = terminal(*command).out
        assert re.search(r"garbage +32\d.\d KiB +0.2%\n", out), out
        assert "a compaction frees" in out
        assert all(len(line) <= WIDTH or str(b.root) in line for line in out.splitlines()), out
    assert len(b.run("gc status").out.splitlines()) == 3  # a pipe gets only the table
    assert "GARBAGE" not in b.run("gc status").out
    assert re.search(r"DISK.GARBAGE", b.run("gc status -o wide").out)
    assert items(b.run(f"gc status {ME} -o json"))[0]["disk_garbage_bytes"] == disk["garbage_bytes"]


def test_a_run_does_not_wait_for_a_background_compaction(b: FillingBookie) -> None:
    b.collect()
    b.fill(UNDER_PRESSURE)
    b.bookie.skip_time(20)
    eventually(lambda: b.status.phase == "compacting", "the compaction")
    b.write(300)
    b.flush()
    b.delete_ledger()

    result = b.collect("-o json")
    [row] = items(result)
    assert (row["started"], row["phase"]) == (True, "compacting")
    assert row["freed_bytes"] > 0
    assert "not freed: compactionRateByBytes limits" in result.err
    metrics = b.on_loop(BookieMetrics(b.bookie.server.view).text)
    assert re.search(r'bkctl_gc_obstacle{.*"setting".*} 1', metrics)


def test_an_earlier_release_is_awaited_and_shown_without_disks(
    b: FillingBookie,
    terminal: Bkctl,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def earlier(status: Any, current: Any = stats.gc_message) -> Any:
        message = current(status)
        for name in ("disks", "requested", "next_run_in_s"):
            message.ClearField(name)
        return message

    for module in (service, stats):
        monkeypatch.setattr(module, "gc_message", earlier)
    [row] = items(b.collect("-o json"))
    assert (row["deleted_ledgers"], row["phase"], row["disks"], row["next_run"]) == (1, "idle", None, None)
    assert "garbage" not in terminal("gc", "status").out
    assert terminal("bookie", "show", ME).out.count("free of") == 3
