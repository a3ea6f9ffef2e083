"""A database is put in place durably and at once; a kill at any step leaves the old one or the new one."""

import errno
import os
import subprocess
import sys
from pathlib import Path

import pytest

from bkctl.errors import RefusedError
from bkctl.offline.repair import index_swap
from bkctl.offline.repair.index_swap import IndexSwap, check_free_space, required_space
from bkctl.storage.fs import OsFs
from tests.unit.offline.index_helpers import disk, known, places
from tests.unit.offline.interrupted_fs import WatchedFs
from tests.unit.offline.sample_files import entries_of, log_bytes


def watch_exchange(monkeypatch: pytest.MonkeyPatch, fs: WatchedFs) -> None:
    real = index_swap.exchange

    def exchange(one: Path, other: Path) -> None:
        fs.step(f"{one.name} <-> {other.name}")
        real(one, other)

    monkeypatch.setattr(index_swap, "exchange", exchange)


def refuse_exchange(monkeypatch: pytest.MonkeyPatch, number: int = errno.EINVAL) -> None:
    def exchange(one: Path, other: Path) -> None:
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(index_swap, "exchange", exchange)


def databases(tmp_path: Path) -> Path:
    current = tmp_path / "current" / "locations"
    current.mkdir(parents=True)
    (current / "CURRENT").write_text("old")
    return current


def built(current: Path, fs: OsFs) -> Path | None:
    with IndexSwap(current, "T", fs) as new:
        for name in ("CURRENT", "1.sst"):
            (new.path / name).write_text("new")
        return new.install()


FORCED = [
    "force 1.sst",
    "force CURRENT",
    "force locations.TEMP-T/",
    "force current/",
]


def test_everything_is_forced_before_the_names_change_and_these_after(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    current, fs = databases(tmp_path), WatchedFs()
    watch_exchange(monkeypatch, fs)
    assert built(current, fs) == current.with_name("locations.BACKUP-T")
    assert fs.steps == [
        *FORCED,
        "locations.TEMP-T <-> locations",
        "force current/",
        "locations.TEMP-T -> locations.BACKUP-T",
        "force current/",
    ]
    assert (current / "CURRENT").read_text() == "new"
    assert (current.with_name("locations.BACKUP-T") / "CURRENT").read_text() == "old"
    assert list(current.parent.glob("locations.*")) == [current.with_name("locations.BACKUP-T")]


def test_where_there_was_none_it_is_renamed(tmp_path: Path) -> None:
    fs = WatchedFs()
    (tmp_path / "current").mkdir()
    assert built(tmp_path / "current" / "locations", fs) is None
    assert fs.steps == [*FORCED, "locations.TEMP-T -> locations", "force current/"]
    assert list((tmp_path / "current").glob("locations.*")) == []


@pytest.mark.parametrize("number", [errno.EINVAL, errno.ENOSYS])
def test_a_file_system_that_cannot_exchange_gets_two_renames(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    current, fs = databases(tmp_path), WatchedFs()
    refuse_exchange(monkeypatch, number)
    backup = built(current, fs)
    assert fs.steps == [
        *FORCED, "locations -> locations.BACKUP-T", "locations.TEMP-T -> locations", "force current/"
    ]  # fmt: skip
    assert backup is not None
    assert ((current / "CURRENT").read_text(), (backup / "CURRENT").read_text()) == ("new", "old")


@pytest.mark.parametrize("exchanging", [True, False])
def test_a_failure_at_any_step_leaves_one_of_them_in_place_and_the_old_one_somewhere(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, exchanging: bool
) -> None:
    for failing in range(20):
        count = -1

        def fail(_step: str, failing: int = failing) -> None:
            nonlocal count
            count += 1
            if count == failing:
                raise OSError(errno.EIO, "Input/output error")

        current = databases(tmp_path / str(failing))
        fs = WatchedFs(fail)
        with monkeypatch.context() as patched:
            if exchanging:
                watch_exchange(patched, fs)
            else:
                refuse_exchange(patched)
            try:
                built(current, fs)
            except OSError:
                pass
            else:
                assert failing == (8 if exchanging else 7)
                return
        assert (current / "CURRENT").read_text() in ("old", "new")
        contents = [(path / "CURRENT").read_text() for path in current.parent.iterdir()]
        assert contents.count("old") == 1
        if failing < len(FORCED):
            assert contents == ["old"]
    raise AssertionError("it never came to an end")


def test_without_space_nothing_begins(tmp_path: Path) -> None:
    current = databases(tmp_path)
    fs = OsFs()
    free = fs.usable_bytes(current.parent)
    check_free_space(current, 1 << 20, fs)
    with pytest.raises(RefusedError, match=r"MiB free, and a new index needs about .* free some space"):
        check_free_space(current, free + (1 << 40), fs)
    assert required_space(current, 0) - required_space(current.with_name("none"), 0) == len("old") * 3 // 2
    assert required_space(current, 1 << 30) == required_space(current.with_name("none"), 1 << 30) > 1 << 30


KILLED = """
import os, signal, sys
from pathlib import Path
from bkctl.offline.repair import index_swap
from bkctl.offline.entry_logs import log_files
from bkctl.offline.indexes import DbIndex
from bkctl.offline.repair.ledgers_rebuild import LedgersRebuilder
from bkctl.offline.repair.locations_rebuild import LocationsRebuilder
from tests.unit.offline.index_helpers import bookie_of
from tests.unit.offline.interrupted_fs import WatchedFs

def rebuild(name, current, left):
    def before(step):
        nonlocal left
        left -= 1
        if left < 0:
            os.kill(os.getpid(), signal.SIGKILL)

    def exchange(one, other):
        fs.step("exchange")
        real(one, other)

    fs, real = WatchedFs(before), index_swap.exchange
    index_swap.exchange = exchange
    logs = log_files([current])
    if name == "locations":
        work = LocationsRebuilder(DbIndex(current, current), logs, fs, lambda *_: None, bookie_of(current))
    else:
        work = LedgersRebuilder(current, logs, [], fs, lambda *_: None, 0, bookie_of(current))
    work.rebuild("T", skip_damaged=True)

for step, current in enumerate(sys.argv[2:]):
    child = os.fork()
    if child == 0:
        rebuild(sys.argv[1], Path(current), step)
        os._exit(0)
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    if code != -signal.SIGKILL:
        sys.exit(code or step)
"""
STEPS_MAX = 30


@pytest.mark.system
@pytest.mark.parametrize("name", ["locations", "ledgers"])
def test_a_kill_at_any_step_leaves_the_old_index_or_the_new_one(tmp_path: Path, name: str) -> None:
    """The old index of locations lacks an entry, that of ledgers the fences: so they can be told apart."""
    disks = []
    for step in range(STEPS_MAX):
        current = disk(tmp_path / str(step), [log_bytes(entries_of(5, 3)), log_bytes(entries_of(6, 1))])
        (current / "2.log").write_bytes(log_bytes(entries_of(6, 2)))
        disks.append(current)
    quiet_fork = "-Wignore:This process:DeprecationWarning"  # if a library has a thread
    ran = subprocess.run(
        [sys.executable, quiet_fork, "-c", KILLED, name, *map(str, disks)], capture_output=True, check=False
    )
    assert ran.stderr == b""
    assert 8 < ran.returncode < STEPS_MAX, "the step that none was killed at"
    seen = []
    for current in disks[: ran.returncode + 1]:
        fenced = {data.fenced for data in known(current).values()}
        assert len(fenced) == 1
        assert known(current).keys() == {5, 6}
        count = len(places(current))
        assert count in ((4, 5) if name == "locations" else (4,))
        seen.append(count == 5 if name == "locations" else fenced == {True})
    assert seen == sorted(seen)
    assert (seen[0], seen[-1], seen[-4]) == (False, True, True)
