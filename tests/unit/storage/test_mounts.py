"""Directories that draw on one pool of space count it once, and add up their reserves."""

import os
import random
from collections import Counter
from itertools import accumulate
from pathlib import Path

import pytest

from bkctl.config.bookie import load_bookie_settings
from bkctl.server.disk_monitor import DiskMonitor, DiskSpace
from bkctl.server.gc.policy import GcPolicy
from bkctl.server.gc.pressure import disks_by_path
from bkctl.storage import mounts
from bkctl.storage.mounts import FileSystem, Mount, Space, find_quotas, parse_mount, pools_of
from tests.support.small_disks import MIB, SmallDisks


def test_a_line_of_mountinfo_is_parsed_unless_it_is_incomplete():
    line = "36 35 98:0 /mnt1 /mnt/with\\040space rw,noatime master:1 - ext3 /dev/root rw,errors=continue"
    options = "rw", "noatime", "errors=continue"
    assert parse_mount(line) == Mount("/mnt/with space", "ext3", options, "/dev/root", os.makedev(98, 0))
    for broken in ("", "36 35", "a b c d e f", "36 35 98:0 / / rw -"):
        assert parse_mount(broken) is None


def test_every_byte_of_generated_file_systems_counts_once():
    for seed in range(200):
        chance, spaces, limits, sizes = random.Random(seed), {}, {}, Counter()
        for device, used in enumerate(chance.sample(range(1, 900), 6)):
            zfs_pool = chance.choice(("", "tank", "other"))
            has_own_limit = not zfs_pool or chance.random() < 0.4  # all quotas are equal
            limit, free = (device, 1000 - used) if has_own_limit else (zfs_pool, 5000)
            sizes[limit] += used + (0 if limit in sizes else free)
            for name in range(chance.randint(1, 2)):
                spaces[device, name] = Space(FileSystem(device, zfs_pool), used + free, free)
                limits[device, name] = limit
        pools = pools_of(spaces, {})
        assert len({each.number for each in pools.values()}) == len(sizes), seed
        assert all(pools[key].total_bytes == sizes[limit] for key, limit in limits.items()), seed


@pytest.mark.parametrize(
    ("kind", "total_mib", "free_mib", "sharing"),
    [("btrfs", 1000, 700, 2), ("zfs", 1300, 700, 2), ("tmpfs", 2000, 1400, 1)],
)
def test_a_bookie_with_two_subvolumes_or_datasets(tmp_path, monkeypatch, kind, total_mib, free_mib, sharing):
    fs, roots, real_stat = SmallDisks(), [tmp_path / "a", tmp_path / "b"], os.stat
    for root in roots:
        (root / "current").mkdir(parents=True)
        (root / "current/VERSION").touch()
        fs.mount(root, 1000 * MIB).foreign_bytes = 300 * MIB

    def stat(path, **options):
        found, volume = real_stat(path, **options), fs.volume_of(Path(path))
        return os.stat_result((*found[:2], 50 + roots.index(volume.root), *found[3:])) if volume else found

    listed = [Mount(str(root), kind, (), f"tank/{root.name}", 49) for root in roots]
    given = {"ledgerDirectories": ",".join(map(str, roots)), "bkctl.ledgerReserveBytes": str(MIB)}
    settings = load_bookie_settings(None, given | {"journalDirectories": str(tmp_path / "journal")})
    with monkeypatch.context() as patch:
        patch.setattr(mounts, "read_mounts", lambda: listed)
        patch.setattr(os, "stat", stat)
        monitor = DiskMonitor(settings, fs)
        _, *reports = monitor.check()
    assert monitor.ledger_space() == DiskSpace(total_mib * MIB, free_mib * MIB)
    assert [report.reserve_bytes for report in reports] == [sharing * MIB] * 2
    disk = disks_by_path(GcPolicy.of(settings), reports)[str(roots[0])]
    assert (disk.ledger_directories, disk.total_bytes) == (sharing, total_mib * MIB * sharing // 2)


def quota_monitor(tmp_path, *quotas, **given):
    """Return a monitor for a journal and ledger directories on one file system, with (size, usage) in MiB."""
    fs, roots = SmallDisks(), [tmp_path / str(number) for number in range(len(quotas))]
    for root, (size_mib, used_mib) in zip(roots, quotas, strict=True):
        (root / "current").mkdir(parents=True)
        (root / "current/VERSION").touch()
        with (root / "current/data").open("wb") as file:
            file.truncate(used_mib * MIB)
        fs.mount(root, size_mib * MIB)
    paths = {"journalDirectories": str(roots[0]), "ledgerDirectories": ",".join(map(str, roots[1:]))}
    settings = load_bookie_settings(None, paths | {"bkctl.ledgerReserveBytes": str(MIB)} | given)
    return DiskMonitor(settings, fs), GcPolicy.of(settings)


@pytest.mark.parametrize("shared_disk", ["false", "true"])
@pytest.mark.parametrize(
    ("quotas", "total_mib", "free_mib", "ledger_directories"),
    [
        ([(1000, 10), (50_000, 0)], 50_000, 50_000, 1),
        ([(1000, 10), (1000, 300), (1000, 301)], 2000, 1399, 1),
        ([(1000, 10), (1000, 0), (1000, 0)], 1000, 1000, 2),  # nothing shows that these are separate
    ],
)
def test_project_quotas_are_separate_pools(
    tmp_path, quotas, total_mib, free_mib, ledger_directories, shared_disk
):
    monitor, policy = quota_monitor(tmp_path, *quotas, **{"bkctl.sharedDisk": shared_disk})
    journal, ledgers, *_ = reports = monitor.check()
    assert monitor.ledger_space() == DiskSpace(total_mib * MIB, free_mib * MIB)
    assert journal.device != ledgers.device
    assert ledgers.reserve_bytes == ledger_directories * MIB
    disk = disks_by_path(policy, reports)[ledgers.path]
    assert (disk.ledger_directories, disk.pressure) == (ledger_directories, 0)


def test_quotas_that_their_file_system_limits_are_one_pool(tmp_path):
    monitor, policy = quota_monitor(tmp_path, (1000, 100), (10_000, 9100))
    journal, ledgers = reports = monitor.check()
    assert journal.reserve_bytes == ledgers.reserve_bytes > MIB
    disk = disks_by_path(policy, reports)[ledgers.path]
    assert (disk.total_bytes, disk.usable_bytes) == (10_000 * MIB, 900 * MIB)


def test_an_offline_directory_keeps_its_quota(tmp_path):
    monitor, _ = quota_monitor(tmp_path, (1000, 10), (2000, 0), (3000, 0))
    monitor.check()
    monitor.ignore([str(tmp_path / "1")])
    journal, _, ledgers = monitor.check()
    assert (ledgers.reserve_bytes, monitor.ledger_space().total_bytes) == (MIB, 3000 * MIB)
    assert journal.device != ledgers.device


def test_writes_and_deletions_between_measurements_do_not_divide_a_file_system():
    for seed in range(2000):
        chance = random.Random(seed)
        steps = (chance.choice((0, -4096, -chance.randrange(MIB), chance.randrange(MIB))) for _ in range(99))
        free = accumulate(steps, initial=1000 * MIB)
        spaces = {name: Space(FileSystem(1), 2000 * MIB, next(free)) for name in "abc"}
        assert find_quotas(spaces, lambda _name, free=free: next(free)) == dict.fromkeys("abc"), seed
