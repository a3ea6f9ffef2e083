"""With `bkctl.sharedDisk`, as on a laptop, only free bytes and the bookie's own files make a disk full."""

import os

import pytest

from bkctl.config.bookie import MIB, load_bookie_settings
from bkctl.doctor.disk import check_disks, check_space, directory_facts
from bkctl.errors import BadInputError
from bkctl.localcluster.cluster import LocalCluster
from bkctl.localcluster.standalone import Standalone
from bkctl.server.disk_monitor import DirectoryState, DiskMonitor
from bkctl.storage.fs import OsFs
from tests.support.child_site import fixed_disk

GIB = 1 << 30


@pytest.fixture
def standalone(tmp_path):
    bookie = Standalone(tmp_path)
    bookie.write_conf()
    return bookie


@pytest.fixture
def leave_free(tmp_path, monkeypatch):
    def set_disk(free_bytes):
        disk = fixed_disk.describe(tmp_path, total_bytes=500 * GIB, free_bytes=free_bytes)
        monkeypatch.setenv(fixed_disk.VARIABLE, disk)

    return set_disk


def monitor_of(standalone, shared="true"):
    for name in ("journal", "ledgers"):
        (standalone.directory / name / "current").mkdir(parents=True)
        (standalone.directory / name / "current/VERSION").touch()
    return DiskMonitor(load_bookie_settings(standalone.conf, {"bkctl.sharedDisk": shared}), OsFs())


@pytest.mark.parametrize(
    ("shared", "free_bytes", "state"),
    [
        ("false", 40 * GIB, DirectoryState.ALMOST_FULL),
        ("false", 20 * GIB, DirectoryState.FULL),
        ("true", 40 * GIB, DirectoryState.WRITABLE),
        ("true", 1 * GIB, DirectoryState.WRITABLE),
        ("true", 50 * MIB, DirectoryState.FULL),
        ("true", 0, DirectoryState.FULL),
    ],
)
def test_the_state_of_the_ledger_directory(standalone, leave_free, shared, free_bytes, state):
    leave_free(free_bytes)
    _, ledgers = monitor_of(standalone, shared).check()
    assert (ledgers.state, ledgers.usable_bytes) == (state, free_bytes)


def test_the_size_counts_each_own_file_once_and_no_other_file(standalone, leave_free, tmp_path):
    leave_free(GIB)
    monitor = monitor_of(standalone)
    for name in ("journal/current/1.txn", "ledgers/current/0.log", "foreign"):
        (tmp_path / name).write_bytes(os.urandom(MIB))
    (tmp_path / "ledgers/current/1.log").hardlink_to(tmp_path / "journal/current/1.txn")
    (tmp_path / "ledgers/current/elsewhere").symlink_to(tmp_path)
    monitor.check()
    assert monitor.ledger_space().total_bytes == GIB + 2 * MIB

    (tmp_path / "ledgers/current/0.log").unlink()
    monitor.check()
    assert monitor.ledger_space().total_bytes == GIB + MIB


@pytest.mark.parametrize("shared", [True, False])
def test_the_doctor_agrees_before_the_first_start(standalone, leave_free, shared):
    leave_free(20 * GIB)
    settings = load_bookie_settings(standalone.conf, {"bkctl.sharedDisk": str(shared)})
    _, ledgers = directory_facts(settings)
    assert ("would be read-only" in check_space(ledgers, settings).detail) is not shared


def test_the_doctor_requires_the_reserve_before_the_first_start(standalone, leave_free):
    leave_free(110 * MIB)  # enough for each directory alone
    settings = load_bookie_settings(standalone.conf, {})
    checks = check_disks(directory_facts(settings), settings)
    assert sum("below the reserve" in check.detail for check in checks) == 2


async def test_a_new_local_cluster_names_the_space_that_it_lacks(tmp_path, leave_free):
    leave_free(100 * MIB)
    with pytest.raises(BadInputError, match=r"needs 242 MiB in .*, but only 100 MiB are free"):
        await LocalCluster(tmp_path, [0, 0, 0], print, lost_after_s=None).start()
    assert not (tmp_path / "metadata.db").exists()


@pytest.mark.parametrize(
    ("line", "missing"), [("", ["bkctl.sharedDisk=true"]), ("bkctl.sharedDisk = false\r\n", [])]
)
def test_the_file_of_an_earlier_release_gets_the_setting_unless_the_user_has_chosen(
    standalone, line, missing
):
    standalone.conf.write_text(standalone.conf.read_text().replace("bkctl.sharedDisk=true\n", line))
    assert standalone.missing_settings() == missing
