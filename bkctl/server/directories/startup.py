"""Inspects the directories of a starting bookie, and applies the `verdict` to the directory record."""

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from bkctl.config.bookie import BookieSettings
from bkctl.errors import BookieStartError, CorruptDataError
from bkctl.formats.directory_label import DirectoryLabel, Positions, PublishedLabels, Role
from bkctl.formats.directory_record import DirectoryEntry, DirectoryRecord, ServiceState
from bkctl.runtime import running_time
from bkctl.runtime.timestamps import now_ms
from bkctl.server.directories.contents import sample_contents
from bkctl.server.directories.probe import (
    describe,
    directories_by_role,
    is_disk_failure,
    is_separable,
    paths_of,
    positions_of,
    probe,
)
from bkctl.server.directories.threads import TICK_S, DirectoryThreads
from bkctl.server.directories.verdict import Observation, Verdict, judge
from bkctl.server.disk_monitor import DiskMonitor
from bkctl.server.identity import CookieValidation, is_bare, is_stamped
from bkctl.server.mounts import describe_unmounted
from bkctl.storage.directory_label import read_label
from bkctl.storage.directory_record import load_record, read_copy
from bkctl.storage.fs import Fs
from bkctl.storage.pools import start_in
from bkctl.storage.unchecked import UNCHECKED

_Stat = Callable[[str], os.stat_result]


@dataclass(frozen=True, slots=True)
class StartPlan:
    """The evidence about a bookie's directories, the verdict, and the record to start with."""

    observed: tuple[Observation, ...]
    published: PublishedLabels
    verdict: Verdict
    record: DirectoryRecord

    def newest_first(self, currents: Sequence[Path]) -> list[Path]:
        """Move the stale ones of these directories to the end, and the oldest of them last."""
        committed, stale = self.verdict.committed, self.verdict.stale
        ages = {each.current: committed - each.generation for each in self.observed if each.current in stale}
        return sorted(currents, key=lambda current: ages.get(current, 0))


def recorded_states(settings: BookieSettings, fs: Fs) -> DirectoryRecord:
    """Return the record that the bookie last wrote. Blocks. Raises CorruptDataError."""
    return load_record(
        fs,
        [Path(path, "current") for path in settings.journal_directories],
        [Path(path, "current") for path in settings.ledger_directories],
    )


async def plan_start_with_timeout(
    settings: BookieSettings, threads: DirectoryThreads, published: PublishedLabels
) -> StartPlan:
    """Run `plan_start` in a thread. A directory that does not respond within the timeout counts as failed.

    Raises:
        BookieStartError: Such a directory cannot go offline.
        CorruptDataError: The directory record is unusable.
    """
    planning = start_in(
        threads.control,
        plan_start,
        settings,
        threads.fs,
        published,
        lambda path: threads.run(path, os.stat, path),
    )
    hung: list[int] = []
    while not planning.done():
        await running_time.wait([planning], TICK_S)
        threads.tick()
        for number in threads.hung:
            hung.append(number)
            threads.abandon(number)
    plan = planning.result()
    for number in hung:
        if number not in plan.record.numbers(ServiceState.OFFLINE):
            paths = " or ".join(paths_of(settings, number))
            raise BookieStartError(
                plan.verdict.refusal or f"{paths} does not respond; check the disk and its mount"
            )
    return plan


def plan_start(
    settings: BookieSettings, fs: Fs, published: PublishedLabels, stat: _Stat | None = None
) -> StartPlan:
    """Inspect the directories, and decide how the bookie may start. Blocks, and changes nothing.

    Raises:
        CorruptDataError: The directory record is unusable.
    """
    record = recorded_states(settings, fs)
    observed = _with_contents(
        fs, [_observe(settings, fs, record, *each) for each in _distinct(settings, record, stat or os.stat)]
    )
    verdict = judge(
        observed,
        _counts(settings),
        published,
        accept_empty=settings.integrity_checking and settings.accept_empty,
        accept_missing=settings.accept_missing,
    )
    stale = {  # under each of their paths
        Path(directories_by_role(settings)[role][number], "current"): verdict.stale[each.current]
        for each in observed
        for role, number in each.positions.items()
        if each.current in verdict.stale
    }
    # A stale record may be from before the directory came online again and stored further ledgers.
    for number in record.numbers(ServiceState.OFFLINE) if verdict.stale else ():
        record = record.with_entry(number, replace(record.entries[number], complete=False))
    for number, reason in verdict.offline.items():
        entry = DirectoryEntry(ServiceState.OFFLINE, since_ms=now_ms(), reason=reason)
        record = record.with_entry(number, entry)
    return StartPlan(observed, published, replace(verdict, stale=stale), record)


def confirm_plan(
    settings: BookieSettings, fs: Fs, plan: StartPlan, validation: CookieValidation, monitor: DiskMonitor
) -> None:
    """Check that no disk has changed since `plan_start`. Blocks.

    The monitor has pinned the directories in `fs`, so this checks the disks that the bookie will use.
    Raises BookieStartError.
    """
    offline = offline_paths(settings, plan.record)
    for each in plan.observed:
        if each.path in offline and not each.failure:  # it may seem older because it is another bookie's
            with suppress(OSError):
                is_stamped(each.current, validation.cookie)
    for before in (each for each in plan.observed if each.path not in offline):
        now = _observe(settings, fs, plan.record, before.path, before.positions)
        if now.failure and not now.empty:
            raise BookieStartError(f"{now.failure}; check the disk and its mount")
        has_changed = now != replace(before, contents={}) or monitor.loss_of(before.path) is not None
        if has_changed or (now.empty and now.current not in validation.empty):
            raise BookieStartError(
                f"the disk of {before.path} has failed or was replaced during startup: check the mounts, and"
                " start the bookie again"
            )
        try:
            _read_label(fs, before.current)
        except OSError as error:
            raise BookieStartError(f"cannot read {error.filename}: {error.strerror}") from error


def check_position(settings: BookieSettings, fs: Fs, number: int) -> None:
    """Check that the disks of an offline ledger directory are not those of another directory. Blocks.

    Raises BookieStartError, OSError.
    """
    observed = [
        Observation(path, positions_of(settings, path), label=_read_label(fs, Path(path, "current")))
        for path in paths_of(settings, number)
    ]
    if refusal := judge(_with_contents(fs, observed), _counts(settings), PublishedLabels()).refusal:
        raise BookieStartError(refusal)


def _counts(settings: BookieSettings) -> dict[Role, int]:
    return {role: len(paths) for role, paths in directories_by_role(settings).items()}


def _with_contents(fs: Fs, observed: Sequence[Observation]) -> tuple[Observation, ...]:
    unlabelled = [each.current for each in observed if not (each.label or each.empty or each.failure)]
    contents = sample_contents(fs, unlabelled)
    return tuple(replace(each, contents=contents.get(each.current, {})) for each in observed)


def _distinct(
    settings: BookieSettings, record: DirectoryRecord, stat: _Stat
) -> Iterator[tuple[str, Positions]]:
    """Yield each directory in service once, with all its positions, even if it has several paths."""
    offline = offline_paths(settings, record)
    distinct: dict[object, tuple[str, dict[Role, int]]] = {}
    for paths in directories_by_role(settings).values():
        for path in (path for path in paths if path not in offline):
            identity: object = os.path.abspath(path)
            with suppress(OSError):
                status = stat(path)
                identity = status.st_dev, status.st_ino
            distinct.setdefault(identity, (path, {}))[1].update(positions_of(settings, path))
    yield from distinct.values()


def _observe(
    settings: BookieSettings, fs: Fs, record: DirectoryRecord, path: str, positions: Positions
) -> Observation:
    current, number = Path(path, "current"), positions.get(Role.LEDGER, positions.get(Role.INDEX))
    separable = number if number is not None and is_separable(settings, number) else None
    error = probe(fs, path)
    missing = isinstance(error, FileNotFoundError)
    # Resolving the path has no timeout, so it needs a disk that has just responded.
    if (error is None or missing) and (unmounted := describe_unmounted(path)):
        return Observation(path, positions, separable, unmounted)
    if error is not None:
        return Observation(path, positions, separable, describe(path, error), empty=missing)
    label, empty = None, False
    with suppress(OSError):  # `confirm_plan` reports it
        empty = fs.exists(current / UNCHECKED) or (number is not None and is_bare(current))
        label = _read_label(fs, current)
    predates_record = number is not None and _predates_record(fs, path, record, number)
    return Observation(path, positions, separable, "", empty, label, predates_record)


def _read_label(fs: Fs, current: Path) -> DirectoryLabel | None:
    """Return the label, or None if the disk has lost it. Raises OSError for any other cause."""
    try:
        return read_label(fs, current)
    except OSError as error:
        if not is_disk_failure(error):
            raise
        return None


def _predates_record(fs: Fs, path: str, record: DirectoryRecord, number: int) -> bool:
    """Return whether the directory lacks the record that it received when it came online."""
    if not record.joined(number):
        return False
    try:
        own = read_copy(fs, Path(path, "current"))
    except OSError, CorruptDataError:
        return True
    return own is None or own.joined(number) < record.joined(number)


def offline_paths(settings: BookieSettings, record: DirectoryRecord) -> list[str]:
    """Return the ledger and index directories that are offline."""
    return [path for number in record.numbers(ServiceState.OFFLINE) for path in paths_of(settings, number)]


def without_offline(settings: BookieSettings, record: DirectoryRecord) -> BookieSettings:
    """Return settings that list only the directories in service. Their positions have no meaning."""
    offline = record.numbers(ServiceState.OFFLINE)
    return replace(
        settings,
        ledger_directories=tuple(d for n, d in enumerate(settings.ledger_directories) if n not in offline),
        index_directories=tuple(d for n, d in enumerate(settings.index_directories) if n not in offline),
    )
