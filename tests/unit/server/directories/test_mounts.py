"""A bookie never writes below an expected mount point whose disk is not mounted."""

import os
import random
import shutil

import pytest

from bkctl.errors import BookieStartError, RefusedError
from bkctl.server import mounts
from bkctl.storage.fs import write_file
from tests.unit.server.directories.helpers import OFFLINE, ONLINE, Site, states


@pytest.fixture
def mount(tmp_path, monkeypatch):
    """Return a function that replaces the table of mounted file systems."""
    monkeypatch.setattr(mounts, "_MOUNTED", tmp_path / "mounts")
    monkeypatch.setattr(mounts, "_FSTAB", tmp_path / "fstab")
    monkeypatch.setattr(mounts, "_UNIT_DIRECTORIES", [tmp_path])
    monkeypatch.setenv(mounts.VARIABLE, "auto")
    return lambda *points: (tmp_path / "mounts").write_text("".join(f"disk {each} ext4\n" for each in points))


@pytest.mark.parametrize("source", ["variable", "fstab", "unit"])
def test_each_source_of_mount_points_counts(mount, tmp_path, monkeypatch, source):
    (link := tmp_path / "link").symlink_to("/data/a b")
    (tmp_path / "fstab").write_text("#disk /data ext4\n")
    assert mounts.describe_unmounted(f"{link}/ledgers") == ""
    if source == "variable":
        monkeypatch.setenv(mounts.VARIABLE, "/other,/data/a b/")
    elif source == "fstab":
        (tmp_path / "fstab").write_text("disk\t/data/a\\040b/ ext4 nofail\n")
    else:
        (tmp_path / "data-a\\x20b.mount").touch()
    assert "/data/a b is not mounted" in mounts.describe_unmounted(f"{link}/ledgers")
    assert mounts.describe_unmounted("/data/a bc") == ""
    mount("/data/a\\040b")
    assert mounts.describe_unmounted(f"{link}/ledgers") == ""


def test_malformed_lines_do_not_hide_a_mount_point(mount, tmp_path):
    noise = bytes(random.Random(1).choices(b"\\0478 \t\n#/\xff\0", k=20_000))
    (tmp_path / "fstab").write_bytes(noise + b"\ndisk /data ext4\n")
    assert "/data is not mounted" in mounts.describe_unmounted("/data/ledgers")


@pytest.mark.parametrize("key", ["journalDirectories", "ledgerDirectories", "indexDirectories"])
async def test_a_first_start_needs_every_disk(mount, tmp_path, key):
    (tmp_path / "fstab").write_text(f"disk {tmp_path}/b ext4\n")
    with pytest.raises(BookieStartError, match="/b is not mounted"):
        async with Site(tmp_path).bookie(**{key: f"{tmp_path}/a/data,{tmp_path}/b/data"}):
            pass
    assert os.listdir(tmp_path) == ["fstab"]


@pytest.mark.slow
@pytest.mark.parametrize("accept_empty", ["false", "true"])
async def test_a_directory_is_offline_until_its_disk_is_mounted(mount, tmp_path, accept_empty):
    site = Site(tmp_path, dataIntegrityChecking=accept_empty, dataIntegrityStampMissingCookies=accept_empty)
    (tmp_path / "fstab").write_text("".join(f"disk {each} ext4\n" for each in site.disks))
    mount(*site.disks)
    async with site.bookie():
        site_files = os.listdir(site.disks[1])
    removed = site.replace_disk(1)
    mount()
    with pytest.raises(BookieStartError, match="is not mounted"):
        async with site.bookie():
            pass
    mount(site.disks[0])
    async with site.bookie() as server:
        assert states(server) == [ONLINE, OFFLINE]
        with pytest.raises(RefusedError, match="is not mounted"):
            await server.directory_manager.bring_online(1, force=True)
        assert (os.listdir(site.disks[1]), os.listdir(removed)) == ([], site_files)
        removed.rename(site.disks[1])
        mount(*site.disks)
        await server.directory_manager.bring_online(1, keep_data=True)
        assert OFFLINE not in states(server)


async def test_a_write_between_two_checks_does_not_reach_the_directory_beneath_a_disk(tmp_path):
    site = Site(tmp_path)
    async with site.bookie():
        current = site.disks[1] / "current"
        detached = site.replace_disk(1)
        current.mkdir()
        shutil.copy(detached / "current/VERSION", current)
        shutil.copy(detached / "current/DIRTY", current)
        write_file(site.fs, current / "bkctl-generation", b"", sync=False)
    assert sorted(os.listdir(current)) == ["DIRTY", "VERSION"]
