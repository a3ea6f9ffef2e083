"""Measures a bookie's journal on its own, in a local directory."""

import os
import shutil
import struct
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from bkctl.bench.load import NS_PER_S, iso_now, latency_percentiles
from bkctl.bench.processes import Processes, describe_machine, file_system_of
from bkctl.errors import BadInputError, BkctlError
from bkctl.runtime.histogram import Histogram
from bkctl.runtime.timestamps import now_ms
from bkctl.storage.journal.direct import find_sector_bytes

if TYPE_CHECKING:
    from bkctl.storage.journal.writer import Journal

_RECORD = struct.Struct(">iqq")  # formats.journal: length, ledger id, entry id
_FILE_BYTES_MAX = 256 * 1024 * 1024  # then the journal rolls over and the old file is deleted
_SHOW_S = 0.25
_STALLED_S = 60.0


@dataclass(frozen=True, slots=True)
class JournalLoad:
    """One journal measurement, which ends after `entries` appends or after `seconds`."""

    entry_bytes: int
    outstanding: int
    entries: int | None
    seconds: float | None
    alignment: int


@contextmanager
def scratch_directory(directory: Path) -> Iterator[Path]:
    try:
        scratch = Path(tempfile.mkdtemp(prefix="bkctl-bench-", dir=directory))
    except OSError as error:
        raise BadInputError(f"cannot write to {directory}: {error.strerror}") from error
    try:
        yield scratch
    finally:
        shutil.rmtree(scratch, ignore_errors=True)


class _Appends:
    """Tracks the appends in flight and their latencies. Its methods run on the journal's thread."""

    def __init__(self, outstanding: int) -> None:
        self.latencies = Histogram()
        self.error: str | None = None
        self.slots = threading.Semaphore(outstanding)

    def completed(self, sent_ns: list[int]) -> None:
        now_ns = time.perf_counter_ns()
        for each in sent_ns:
            self.latencies.record(now_ns - each)
        if sent_ns:
            self.slots.release(len(sent_ns))

    def failed(self, error: BaseException) -> None:
        self.error = str(error)
        self.slots.release(1)

    def stalled(self, sent_ns: list[int]) -> None:
        self.error = "the disk is full"
        self.slots.release(1 + len(sent_ns))


def measure_journal(scratch: Path, load: JournalLoad, shown: Callable[[float, int], None]) -> dict[str, Any]:
    """Run a load on a new journal and return the result. Raises BkctlError if the disk fails or is full."""
    from bkctl.storage.fs import OsFs
    from bkctl.storage.journal.settings import JournalSettings
    from bkctl.storage.journal.writer import Journal

    home = Path(tempfile.mkdtemp(dir=scratch))
    appends = _Appends(load.outstanding)
    settings = JournalSettings(
        home,
        size_bytes_max=_FILE_BYTES_MAX,
        backups_max=0,
        alignment_bytes=load.alignment,
        sector_bytes=find_sector_bytes(home),
    )
    journal = Journal(
        settings, OsFs(), completed=appends.completed, failed=appends.failed, stalled=appends.stalled
    )
    processes = Processes(client_devices=[home.stat().st_dev])
    facts = describe_machine(file_system_of(home))
    started_at = iso_now()
    journal.start(now_ms())
    processes.begin()
    began_ns, cpu_ns = time.perf_counter_ns(), time.process_time_ns()
    try:
        _append(journal, appends, load, began_ns, shown)
    finally:
        journal.stop()
    seconds = (time.perf_counter_ns() - began_ns) / NS_PER_S
    cpu_ns = time.process_time_ns() - cpu_ns
    shutil.rmtree(home)
    if appends.error is not None:
        raise BkctlError(f"the journal in {scratch.parent} stopped: {appends.error}")
    count, statistics = appends.latencies.count, journal.statistics
    return {
        "name": f"{load.entry_bytes}x{load.outstanding}",
        "benchmark": "journal",
        "entries": count,
        "seconds": round(seconds, 3),
        "per_s": round(count / seconds, 1),
        "mb_per_s": round(count * load.entry_bytes / seconds / 1e6, 2),
        **latency_percentiles(appends.latencies),
        "cpu_us_per_entry": round(cpu_ns / 1000 / max(1, count), 2),
        "entry_bytes": load.entry_bytes,
        "outstanding": load.outstanding,
        "alignment": load.alignment,
        "syncs": statistics.sync.count,
        "appends_per_sync": round(count / max(1, statistics.sync.count), 2),
        **latency_percentiles(statistics.sync, "sync_"),
        **latency_percentiles(statistics.write, "write_"),
        "journal_bytes": statistics.size_bytes,
        "started_at": started_at,
        **processes.result(count),
        "machine": facts,
    }


def _append(
    journal: "Journal",
    appends: _Appends,
    load: JournalLoad,
    began_ns: int,
    shown: Callable[[float, int], None],
) -> None:
    """Append until the load ends or an error occurs, and delete the files that are full."""
    body = os.urandom(load.entry_bytes)
    end_ns = None if load.seconds is None else began_ns + int(load.seconds * NS_PER_S)
    number, next_shown_ns = 0, began_ns
    while (load.entries is None or number < load.entries) and appends.error is None:
        if not appends.slots.acquire(timeout=_STALLED_S):
            appends.error = f"no sync finished within {_STALLED_S:.0f} s"
            return
        now_ns = time.perf_counter_ns()
        if end_ns is not None and now_ns >= end_ns:
            return
        record = _RECORD.pack(_RECORD.size - 4 + load.entry_bytes, 1, number)
        journal.append((record, body), now_ns)
        number += 1
        if now_ns >= next_shown_ns:
            next_shown_ns = now_ns + int(_SHOW_S * NS_PER_S)
            shown((now_ns - began_ns) / NS_PER_S, appends.latencies.count)
        if journal.unreleased_files:
            journal.delete_before(journal.mark())
