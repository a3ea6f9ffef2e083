"""A reload has the same result as a start with that file, and reaches the work in progress."""

import asyncio
import logging
import random
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from types import MethodType
from unittest.mock import patch

import pytest

from bkctl.autorecovery import service
from bkctl.autorecovery.metrics import AutorecoveryMetrics
from bkctl.config.bookie import SETTINGS, BookieSettings, load_bookie_settings, settings_as_text
from bkctl.config.reload import RELOADABLE
from bkctl.errors import BadInputError, RefusedError
from bkctl.metadata.drivers.memory import MemoryStore
from bkctl.runtime.tasks import cancel
from bkctl.server.reloader import Reloader
from tests.support.embedded_bookie import metadata_store, peers_of, running_bookie
from tests.support.small_disks import small_disks
from tests.support.sweeps import sweep

pytestmark = pytest.mark.simulated

# Every combination of these values and the defaults is valid.
VALUES = {
    "bkctl.readShareMin": "0.3 1", "bkctl.logLevel": "error warning", "flushInterval": "7000 30000",
    "bkctl.integrityBytesPerSecond": "4096 77777", "bkctl.scrubPeriodSeconds": "0 90000",
    "bkctl.scrubHours": "01:00-02:00 22:00-06:00", "readOnlyModeOnAnyDiskFullEnabled": "false true",
    "diskUsageThreshold": "0.93 0.97", "diskUsageWarnThreshold": "0.8 0.92",
    "diskUsageLwmThreshold": "0.7 0.9", "diskCheckInterval": "3000 20000",
    "bkctl.clientReserveRatio": "0 0.2", "minUsableSizeForEntryLogCreation": "1000 99999",
    "bkctl.ledgerReserveBytes": "65536 9000000", "minUsableSizeForIndexFileCreation": "0 5000",
    "minUsableSizeForHighPriorityWrites": "1073741824 17", "gcWaitTime": "600000 200000",
    "gcMetadataOpRateLimit": "50 5000", "gcOverreplicatedLedgerWaitTime": "0 86400000",
    "gcOverreplicatedLedgerMaxConcurrentRequests": "3 30", "isForceGCAllowWhenNoSpace": "false true",
    "minorCompactionThreshold": "0 0.3", "minorCompactionInterval": "3600 900",
    "minorCompactionMaxTimeMillis": "100 9000", "majorCompactionThreshold": "0.8 0.5",
    "majorCompactionInterval": "-1 86400", "majorCompactionMaxTimeMillis": "200 8000",
    "forceAllowCompaction": "true false", "useTargetEntryLogSizeForGc": "true false",
    "compactionRate": "1000 7", "compactionRateByEntries": "11 40000",
    "compactionRateByBytes": "5000 3000000", "isThrottleByBytes": "true false",
    "entryLocationCompactionInterval": "-1 7200", "auditorPeriodicBookieCheckInterval": "0 5000",
    "auditorPeriodicCheckInterval": "0 6000", "auditorReplicasCheckInterval": "7000 8000",
    "auditorPeriodicPlacementPolicyCheckInterval": "9000 9500", "replicationRateByBytes": "1000 50000",
    "zkReplicationTaskRateLimit": "0.5 40",
}  # fmt: skip


@pytest.fixture(autouse=True)
def restored_log_level(caplog):
    caplog.set_level(logging.INFO)


def write(conf: Path, values: dict[str, str]) -> None:
    conf.write_text("".join(f"{key}={value}\n" for key, value in values.items()))


@asynccontextmanager
async def bookie_with(directory: Path, values: dict[str, str], usage: float = 0.5):
    """Yield a bookie with autorecovery, whose reloadable keys come only from its file."""
    directory.mkdir(exist_ok=True)
    conf, metadata = directory / "conf", MemoryStore()
    write(conf, values)
    options: dict = {"conf": conf, **dict.fromkeys(RELOADABLE)}
    with small_disks() as fs, patch.object(service, "open_store", lambda *_, **__: metadata_store(metadata)):
        fs.mount(directory, 1 << 40).fill_to(usage)
        async with running_bookie(directory, metadata=metadata, fs=fs, peers=peers_of, **options) as server:
            arguments = server.view.reloader, server.bookie_id, AutorecoveryMetrics(60), 1 << 20
            recovery = asyncio.create_task(service.run_embedded_autorecovery(*arguments))
            try:
                await asyncio.sleep(1)
                yield server
                assert not recovery.done()
                assert not server.failed.done()
            finally:
                await cancel([recovery])


async def reload(server, values: dict[str, str], **options):
    write(server.settings.source.file, values)
    result = await server.view.reloader.reload(**options)
    await asyncio.sleep(1)
    return result


def numbers_in(server) -> dict[str, object]:
    """Return every number and flag that the components hold, by its path, except in their settings."""
    found, pending, seen = {}, [("", server)], set()
    for path, value in pending:
        if value is None or isinstance(value, int | float):
            found[path] = value
        elif id(value) not in seen or getattr(getattr(value, "__dataclass_params__", None), "frozen", False):
            seen.add(id(value))
            pending.extend((f"{path}.{name}", part) for name, part in parts_of(value))
    return found


def parts_of(value):
    if isinstance(value, dict):
        return value.items()
    if isinstance(value, list | tuple):
        return enumerate(value[:8])
    if isinstance(value, partial):
        return enumerate(value.args)
    if isinstance(value, MethodType):
        return [("self", value.__self__)]
    module = type(value).__module__
    if isinstance(value, BookieSettings) or not module.startswith("bkctl.") or ".metadata." in module:
        return []
    return [
        (name, getattr(value, name, None))
        for name in getattr(value, "__dict__", None) or getattr(value, "__slots__", ())
    ]


def generate_files(seed: int) -> list[dict[str, str]]:
    """Return two files in which every key differs."""
    rng = random.Random(seed)
    pairs = {key: rng.sample(["", *VALUES[key].split()], 2) for key in RELOADABLE}
    return [{key: pair[n] for key, pair in pairs.items() if pair[n]} for n in (0, 1)]


@sweep("seed", range(6))
async def test_a_reload_equals_a_start_with_that_file(tmp_path: Path, seed: int) -> None:
    old, new = generate_files(seed)
    async with bookie_with(tmp_path / "a", new) as server:
        started, expected = numbers_in(server), settings_as_text(server.settings)
    async with bookie_with(tmp_path / "b", old) as server:
        before, replaced = numbers_in(server), server.settings
        await reload(server, new)
        reloaded, found = numbers_in(server), settings_as_text(server.settings)
        assert logging.getLevelName(logging.getLogger().level) == expected["bkctl.logLevel"].upper()
        for key in RELOADABLE:  # a component that still reads the old settings now fails
            object.__delattr__(replaced, SETTINGS[key].name)
        await server.collector.run_next(force=True)
        await asyncio.sleep(25)
        assert (server.collector.status().error, server.capacity().is_estimate) == (None, False)
    async with bookie_with(tmp_path / "c", new) as server:
        again = numbers_in(server)

    assert [key for key in RELOADABLE if found[key] != expected[key]] == []
    # Times and ids differ between two starts with the same file.
    derived = {path: value for path, value in started.items() if again.get(path) == value != before.get(path)}
    assert len(derived) > len(RELOADABLE)
    assert {path: reloaded.get(path) for path in derived} == pytest.approx(derived)


async def test_thresholds_change_the_mode_at_once_and_a_dry_run_warns(tmp_path: Path) -> None:
    low = {"diskUsageLwmThreshold": "0.5"}
    async with bookie_with(tmp_path, low, usage=0.96) as server:
        assert server.bookie.read_only
        await reload(server, low | {"diskUsageThreshold": "0.98"})
        assert not server.bookie.read_only
        (warning,) = (await reload(server, low, dry_run=True)).warnings
        assert "is full (96.0% used)" in warning
        assert not server.bookie.read_only
        await reload(server, low)
        assert server.bookie.read_only


async def test_thresholds_that_would_stop_the_bookie_are_rejected(tmp_path: Path) -> None:
    strict = {"readOnlyModeEnabled": "false"}
    async with bookie_with(tmp_path, strict, usage=0.92) as server:
        for limit in ({"diskUsageThreshold": "0.91"}, {"bkctl.ledgerReserveBytes": str(1 << 39)}):
            with pytest.raises(RefusedError, match="readOnlyModeEnabled=false"):
                await reload(server, strict | limit)


async def test_new_intervals_end_the_waits_in_progress(tmp_path: Path) -> None:
    async with bookie_with(tmp_path, {"bkctl.scrubPeriodSeconds": "0"}) as server:
        short = {
            "gcWaitTime": "5000",
            "entryLocationCompactionInterval": "5",
            "bkctl.scrubPeriodSeconds": "9",
        }
        await reload(server, short)
        with patch.object(server.storage.directories[0], "compact_indexes", lambda: iter(())):  # no RocksDB
            await asyncio.sleep(12)
        assert server.collector.status().counters.runs >= 2
        assert server.index_compaction.count >= 1
        assert server.scrubber.status().passes >= 1


@pytest.mark.parametrize(
    ("values", "reason"),
    [
        ({"gcWaitTime": "soon"}, "needs a whole number or auto"),
        ({"bookiePort": "70000"}, "is outside"),
        ({"diskUsageThreshold": "0.5"}, "must not be above"),
        ({"bkctl.logLevel": "loud"}, "needs one of"),
        ({"permittedStartupUsers": "nobody-else"}, "does not include"),
        ({"include": "missing.conf"}, "No such file"),
        ({"metadataServiceUri": ""}, "is it complete"),
    ],
)
async def test_an_invalid_file_changes_nothing(tmp_path: Path, values: dict[str, str], reason: str) -> None:
    conf, valid = tmp_path / "conf", {"metadataServiceUri": "memory://"}
    write(conf, valid)
    reloader = Reloader(settings := load_bookie_settings(conf, {}))
    write(conf, valid | {"compactionRate": "5"} | values)
    with pytest.raises(BadInputError, match=f"no setting was changed: .*{reason}"):
        await reloader.reload()
    assert reloader.settings is settings


async def test_overrides_restarts_and_mistakes_are_reported_each_time(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("BKCTL_JAVA_OPTS", "-Dbkctl.readShareMin=0.5")
    conf = tmp_path / "conf"
    write(conf, {"knownMistake": "1"})
    reloader = Reloader(load_bookie_settings(conf, {"compactionRate": "5"}))
    keys = ("compactionRate", "bkctl.readShareMin", "bookiePort", "gcWaitTim", "knownMistake")
    write(conf, dict.fromkeys((*keys, "httpServerKeyStorePassword"), "1"))
    for _ in range(2):
        result = await reloader.reload()
        assert {each.key: (each.before, each.value, each.state) for each in result.changes} == {
            "bookiePort": ("3181", "1", "needs restart"),
            "httpServerKeyStorePassword": ("", "(hidden)", "needs restart"),
            "compactionRate": ("5", "1", "overridden"),
            "bkctl.readShareMin": ("0.5", "1", "overridden"),
        }
        assert result.warnings == [
            "bookiePort is part of a bookie's identity, so one that has data may not start with this file",
            f"{conf}:4: unknown key gcWaitTim is ignored; did you mean gcWaitTime?",
        ]


async def test_a_truncated_file_is_rejected_although_an_option_names_the_store(tmp_path: Path) -> None:
    conf, lines = tmp_path / "conf", ["bookieId=b1\n", "journalDirectory=/j\n", "ledgerDirectories=/l\n"]
    conf.write_text("".join([*lines, "diskUsageThreshold=0.98"]))
    reloader = Reloader(load_bookie_settings(conf, {"metadataServiceUri": "memory://"}))
    for count in range(len(lines)):
        conf.write_text("".join(lines[:count]))
        with pytest.raises(BadInputError, match="ledgerDirectories; is it complete"):
            await reloader.reload()
    assert reloader.settings.disk_usage_max == 0.98


async def test_an_appended_line_without_effect_is_reported(tmp_path: Path) -> None:
    conf, text = tmp_path / "conf", "compactionRate=5\ninclude=shared\n"
    conf.write_text(text)
    write(tmp_path / "shared", {"compactionRate": "7"})
    reloader = Reloader(load_bookie_settings(conf, {}))
    assert (await reloader.reload()).changes == []
    conf.write_text(f"{text}compactionRate=9\n")
    (change,) = (await reloader.reload()).changes
    assert str(change) == f"compactionRate: stays 5 ({conf}:1), which overrides the file's 9"


async def test_a_shorter_time_for_undo_causes_a_warning(tmp_path: Path) -> None:
    write(conf := tmp_path / "conf", {"gcWaitTime": "900000"})
    reloader = Reloader(load_bookie_settings(conf, {}))
    for value, warns in (("auto", False), ("30000", True), ("60000", False)):
        write(conf, {"gcWaitTime": value})
        assert any("time for undo" in each for each in (await reloader.reload()).warnings) == warns
