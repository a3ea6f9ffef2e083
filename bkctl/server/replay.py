"""Replays the journals at startup, and reports progress, since the time grows with their size.

Source: upstream Journal.replay, which logs nothing until it has finished.
"""

import logging
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from bkctl.formats.journal import JournalRecord
from bkctl.formats.small_files import LogMark
from bkctl.runtime.text import count_of
from bkctl.storage.fs import Fs
from bkctl.storage.journal.files import replay, replay_bytes
from bkctl.storage.journal.tail import DigestCheck
from bkctl.storage.ledger_storage import LedgerStorage

log = logging.getLogger(__name__)

_LINE_EVERY_S = 5.0
_MIB = 1 << 20


@dataclass(slots=True)
class ReplayState:
    """The progress of one journal's replay. `size_bytes` is its size after the mark, with preallocation."""

    directory: Path
    size_bytes: int
    read_bytes: int = 0
    records: int = 0
    finished: bool = False
    started_s: float = field(default_factory=time.monotonic)

    @property
    def took_s(self) -> float:
        return time.monotonic() - self.started_s

    @property
    def words(self) -> str:
        """The percentage, record count, rate and remaining time, for a log line or a progress bar."""
        took_s = max(self.took_s, 1e-6)
        bytes_per_s = self.read_bytes / took_s
        left_s = (self.size_bytes - self.read_bytes) / bytes_per_s if bytes_per_s else 0.0
        part = self.read_bytes / self.size_bytes if self.size_bytes else 1.0
        return (
            f"{part:.0%} of {self.size_bytes / _MIB:,.0f} MiB, {count_of(self.records, 'record')},"
            f" {bytes_per_s / _MIB:,.0f} MiB/s, {left_s:.0f} s left"
        )


ReplayCallback = Callable[[ReplayState], None]
"""Called on the replaying thread after every few MiB, and once at the end."""


class ReplayLog:
    """Logs the progress of a replay every few seconds, and once at the end."""

    def __init__(self, every_s: float = _LINE_EVERY_S) -> None:
        self._every_s = every_s
        self._logged_s: float | None = None

    def __call__(self, state: ReplayState) -> None:
        now_s = time.monotonic()
        if state.finished:
            log.info(
                "replayed %d records of %s in %d ms", state.records, state.directory, state.took_s * 1000
            )
            self._logged_s = None
        elif now_s - (state.started_s if self._logged_s is None else self._logged_s) >= self._every_s:
            log.info("replaying %s: %s", state.directory, state.words)
            self._logged_s = now_s


def replay_journal(
    directory: Path,
    fs: Fs,
    mark: LogMark,
    storage: LedgerStorage,
    *,
    skip_invalid: bool,
    skipped: Callable[[], None],
    replaying: ReplayCallback,
    replayed: Callable[[Sequence[JournalRecord]], None],
    check_digest: DigestCheck = lambda _record: None,
) -> None:
    """Replay the journal in `directory` from `mark` on. The caller must then call `LedgerStorage.flush_all`.

    Raises as `storage.journal.files.replay` and `LedgerStorage.replay`.
    """
    state = ReplayState(directory, replay_bytes(directory, fs, mark))

    def progress(read_bytes: int) -> None:
        state.read_bytes = read_bytes
        replaying(state)

    records = replay(
        directory,
        fs,
        mark,
        skip_invalid=skip_invalid,
        skipped=skipped,
        progress=progress,
        check_digest=check_digest,
    )
    for batch in records:
        storage.replay(batch)
        replayed(batch)
        state.records += len(batch)
    state.finished = True
    replaying(state)
