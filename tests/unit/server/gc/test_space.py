"""The division of a file system into the kinds of data on it."""

from dataclasses import replace

from bkctl.formats.disk_parts import PARTS
from bkctl.server.disk_monitor import DirectoryReport, DirectoryRole, DirectoryState
from bkctl.server.gc.outlook import Outlook
from bkctl.server.gc.pressure import Disk
from bkctl.server.gc.space import DirectorySpace, FileBytes, disk_uses, measure
from bkctl.server.gc.status import ClosedLogs
from bkctl.server.gc.survey import Survey
from bkctl.storage.fs import OsFs

SURVEY = Survey(ClosedLogs(1, 300, 200), moved_bytes=20, retained_bytes=10)
FIRST = DirectorySpace("/a", "/i", FileBytes(400, 50, 7, 3, 30), SURVEY, Outlook(60, 0))


def uses(free_bytes, *directories):
    """Divide a disk with the journal and the ledger directories, and one with the index."""
    roles = {"/j": DirectoryRole.JOURNAL, **{each.path: DirectoryRole.LEDGERS for each in directories}}
    reports = [
        DirectoryReport(path, role, DirectoryState.WRITABLE, 2000, free_bytes, 0, device=path == "/i")
        for path, role in (roles | {"/i": DirectoryRole.INDEX}).items()
    ]
    reports[0] = replace(reports[0], journal_bytes=90)
    disk = Disk(2000, free_bytes, 0, False, len(directories), 1, 1)
    return disk_uses(reports, {report.path: disk for report in reports}, directories)


def parts(use):
    return {part: size for part in PARTS if (size := getattr(use, f"{part}_bytes"))}


def test_each_byte_is_counted_once_and_on_its_own_disk():
    logs, index = uses(1000, FIRST)
    assert (logs.paths, index.paths) == (("/j", "/a"), ("/i",))
    expected = {"live": 270, "garbage": 107, "moved": 20, "retained": 10, "journal": 40, "index": 3}
    assert parts(logs) == expected | {"other": 550, "free": 1000}
    assert parts(index) == {"index": 30, "other": 970, "free": 1000}


def test_an_outdated_disk_check_hides_no_data():
    for free_bytes in range(1500, 2001, 10):
        logs, _ = uses(free_bytes, FIRST)
        assert sum(parts(logs).values()) == 2000
        assert min(parts(logs).values()) > 0
        assert (logs.live_bytes, logs.garbage_bytes) == (270, 107)


def test_entries_are_live_until_the_first_collection():
    logs, _ = uses(1000, replace(FIRST, survey=None))
    assert (logs.examined, logs.live_bytes) == (False, 400)


def test_a_later_compaction_is_not_promised_with_an_earlier_one():
    others = [replace(FIRST, path=f"/{due_s}", outlook=Outlook(5, due_s)) for due_s in (2, 9000)]
    logs, _ = uses(100, FIRST, *others)
    assert (logs.due_in_ms, logs.due_bytes) == (0, 65)


def test_a_file_with_two_names_is_measured_once(tmp_path):
    sizes = {"1.log": 100, "2.log": 1000, "3.log": 20, "3.log.compacting": 20, "lastId": 4}
    for name, size in sizes.items():
        (tmp_path / name).write_bytes(bytes(size))
    assert measure(OsFs(), tmp_path, tmp_path, {2: 300}) == FileBytes(
        logs=400, in_journals=300, unfinished=20
    )
    assert measure(OsFs(), tmp_path / "gone", tmp_path / "gone", {}) == FileBytes()
