"""A recorded cluster for the screens: five bookies, one of which dies while a ledger is written.

The same numbers at every run: made by the collector from a made-up source and a made-up clock.
"""

import math
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

from bkctl.formats.availability import Availability, Group
from bkctl.formats.disk_parts import DiskUse
from bkctl.formats.scrub import SCRUBBING, ScrubStatus
from bkctl.monitoring.poller import ClusterPoller
from bkctl.monitoring.recording import Recorder
from bkctl.monitoring.settings import PollerSettings
from bkctl.monitoring.snapshot import (
    BookieState,
    Directory,
    DiskLoad,
    Operations,
    Replication,
    ReplicationMarker,
    Space,
)
from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata, MetadataState, Segment
from tests.support.virtual_time import run_instantly
from tests.unit.monitoring.fake_source import (
    GIB,
    START_MS,
    TIB,
    FakeClock,
    FakeSource,
    bookie_id,
    ledger,
    statistics,
)

WATCHED = LedgerId(1042)
SNAPSHOTS = 140
DIES_AT, LOST_AT, MARKED_AT = 110, 115, 125
VICTIM = 3
GAPPY = bookie_id(2)
STEP_MS = 2_000
RATE = 240  # entries per step
FILLS_AT = 60  # until then the cluster is healthy
TOPICS = {  # further open ledgers: their topics, ensembles and entries per step
    979: ("orders-0", (0, 2, 4), 820),
    978: ("orders-1", (2, 4, 0), 760),
    977: ("clicks", (4, VICTIM, 2), 410),
    976: ("inventory", (0, 4, 2), 130),
    975: ("shipments", (2, 0, 4), 64),
    974: ("emails", (VICTIM, 0, 4), 0),
}


def record(path: Path) -> None:
    """Write the recording to a new file."""
    path.write_bytes(_recording())


@cache
def _recording() -> bytes:
    with TemporaryDirectory() as directory:
        path = Path(directory, "cluster.jsonl")
        run_instantly(_record(path))
        return path.read_bytes()


@dataclass(slots=True)
class StorySource(FakeSource):
    """Bookies have of the watched ledger what belongs on them, but for a gap on one."""

    last_entry_id: int = -1

    async def entries(self, ledger_id: LedgerId, bookie_id: BookieId) -> Availability:
        await self._called("entries", bookie_id)
        return _copies(self.ledgers[ledger_id], bookie_id, self.last_entry_id)


def story_source() -> StorySource:
    source = StorySource()
    source.add_bookies(5)
    del source.told[bookie_id(4)]  # a bookie that offers nothing beside its port
    source.bookies[bookie_id(4)] = replace(
        source.bookies[bookie_id(4)], endpoints=source.bookies[bookie_id(4)].endpoints[:1]
    )
    for number in range(60):
        source.ledgers[LedgerId(980 + number)] = ledger(
            ((0, VICTIM, 4), (0, 1, 2), (1, 2, 4), (2, 4, 0), (4, 0, 1))[number % 5],
            state=MetadataState.CLOSED,
            last_entry_id=49_999 - 700 * number,
            owner=f"public/default/persistent/orders-{number % 7}",
            ctime_ms=START_MS - (60 - number) * 3_600_000,
            quorums=(3, 2),
        )
    for number, (topic, ensemble, _) in TOPICS.items():
        source.ledgers[LedgerId(number)] = ledger(
            ensemble, owner=f"public/default/persistent/{topic}", quorums=(3, 2), ctime_ms=START_MS - 900_000
        )
    source.ledgers[WATCHED] = ledger(
        (0, 2, VICTIM), owner="public/default/persistent/payments", quorums=(2, 2), ctime_ms=START_MS
    )
    source.ledgers[LedgerId(1041)] = ledger(
        (0, 2, 4), owner="public/default/persistent/audit", quorums=(3, 2), ctime_ms=START_MS - 600_000
    )
    source.ledgers[LedgerId(1040)] = ledger((2, 4, 0), quorums=(3, 2), ctime_ms=START_MS - 7_200_000)
    source.ledgers[LedgerId(1035)] = replace(
        source.ledgers[LedgerId(1035)], segments=(Segment(EntryId(0), tuple(map(bookie_id, (0, 2, 4, 3)))),)
    )
    source.underreplication = Replication(
        auditor=bookie_id(0),
        auditor_since_ms=START_MS - 93_600_000,
        audited=True,
        lost_bookie_delay_s=10,
        worker_count=5,
    )
    return source


async def _record(path: Path) -> None:
    source, clock, recorder = story_source(), FakeClock(), Recorder(path)
    settings = PollerSettings(refresh_wait_ms=600_000, timeout_ms=600_000, slice_pause_ms=0, busiest_max=16)
    collector = ClusterPoller(source, settings, clock)
    collector.select(ledger_id=WATCHED)
    await collector.collect_once()
    collector.settings = settings
    for number in range(SNAPSHOTS):
        clock.now_ms = START_MS + number * STEP_MS
        _play(source, number)
        if number % 8 == 3:
            await collector.scanner.scan_once()
        recorder.record(await collector.refresh())
    await collector.close()
    recorder.close()


def _play(source: StorySource, number: int) -> None:
    """The cluster after `number` steps."""
    for which in range(5):
        identity = bookie_id(which)
        if identity in source.told:
            jitter = math.sin(number * 12.9898 + which * 78.233) ** 3
            wave = 1 + 0.25 * math.sin(number / 11 + which / 3) + 0.1 * jitter
            shock = 0.0 if number < DIES_AT else 0.75 ** (number - DIES_AT)  # writers wait for new ensembles
            share = (
                0
                if which == 1 and number >= FILLS_AT
                else 1 + (number >= FILLS_AT) / 3 + (number > DIES_AT) / 2
            )
            told = statistics(
                per_second=900.0 * wave * share * (1 - 0.7 * shock), uptime_ms=86_400_000 + number * STEP_MS
            )
            reads = 260 * (1 + 0.3 * math.sin(number / 4 + which) + 0.2 * jitter) + 420 * (
                number >= MARKED_AT
            )
            phase = "compacting" if number % 20 > 14 and which == 2 else "idle"
            source.told[identity] = replace(
                told,
                readonly_reasons=source.told[identity].readonly_reasons,
                directories=tuple(_with_load(each, share) for each in source.told[identity].directories),
                add=replace(told.add, p99_ms=3 + 2 * wave + jitter + 14 * shock, p50_ms=1 + wave / 5)
                if share
                else Operations(0.0, 0.0),
                read=Operations(reads, reads * 1024, 0.0, 0.3, 1.2 + reads / 300 + jitter / 3),
                scrub=_scrub(which, number),
                gc=replace(
                    told.gc,
                    phase=phase,
                    compaction="minor" if phase == "compacting" else None,
                    disks=tuple(map(_use_of, source.told[identity].directories)),
                ),
            )
    if number == FILLS_AT:
        _fill_disk(source)
    if number == DIES_AT:
        source.stop(VICTIM)
    if number == DIES_AT + 1:
        _change_ensemble(source, WATCHED, (0, 2, 4), number * RATE)
    if number == DIES_AT + 2:
        _change_ensemble(source, LedgerId(977), (4, 0, 2), _last_entry(977, number))
    if number == LOST_AT:
        source.set_state(VICTIM, BookieState.LOST)
    if number >= MARKED_AT:
        marks = _marks(source, number)
        told = replace(source.underreplication, mark_count=len(marks), busy_count=2, marks=marks)
        source.underreplication = told
        for repaired in map(LedgerId, range(980, marks[0].ledger_id, 5)):
            segment = Segment(EntryId(0), tuple(map(bookie_id, (0, 2, 4))))
            source.ledgers[repaired] = replace(source.ledgers[repaired], segments=(segment,))
    last = (number + 1) * RATE - 1
    for bookie in source.ledgers[WATCHED].segments[-1].ensemble:
        source.lacs[WATCHED, bookie] = last - (3 if bookie == bookie_id(2) else 0)
    source.last_entry_id = last
    source.lacs[LedgerId(1041), bookie_id(0)] = 2_400 + 6 * number
    for ledger_id in map(LedgerId, TOPICS):
        for bookie in source.ledgers[ledger_id].segments[-1].ensemble:
            source.lacs[ledger_id, bookie] = _last_entry(ledger_id, number)


def _scrub(which: int, number: int) -> ScrubStatus:
    """The first bookie is in the middle of a pass, and has repaired two entries."""
    idle = ScrubStatus(period_s=7 * 86_400, last_pass_ms=START_MS - (77 - 20 * which) * 3_600_000)
    if which:
        return idle
    return replace(
        idle,
        state=SCRUBBING,
        scanned_bytes=400 * GIB + number * GIB // 8,
        total_bytes=TIB,
        repaired_entries=2,
    )


def _last_entry(ledger_id: int, number: int) -> int:
    return 7 * ledger_id + TOPICS[ledger_id][2] * (number + 450)


def _with_load(directory: Directory, share: float) -> Directory:
    if directory.kind == "journal":
        return replace(directory, load=DiskLoad({"journal": 0.3 * share}, {}, 900e3 * share))
    return replace(
        directory, load=DiskLoad({"flush": 0.01 * share, "read": 0.2}, {}, 450e3 * share, 0.0, 125e6, 1.2)
    )


def _use_of(directory: Directory) -> DiskUse:
    total, free = directory.total_bytes or 0, directory.free_bytes or 0
    disk, used = DiskUse((directory.path,), total, free), total - free
    if directory.kind == "journal":
        return replace(disk, journal_bytes=12 * GIB, other_bytes=used - 12 * GIB)
    return replace(
        disk,
        live_bytes=used - 150 * GIB,
        garbage_bytes=96 * GIB,
        index_bytes=3 * GIB,
        other_bytes=51 * GIB,
        due_bytes=71 * GIB,
        due_in_ms=0 if free < total * 0.19 else 46_400_000,
    )


def _fill_disk(source: FakeSource) -> None:
    source.spaces[bookie_id(1)] = Space(2 * TIB, int(2 * TIB * 0.085))
    source.set_state(1, BookieState.READONLY)
    source.told[bookie_id(1)] = replace(
        source.told[bookie_id(1)],
        readonly_reasons=("/data/ledgers-1 is 95% full",),
        directories=(
            Directory("/data/journal", "journal", 100 * GIB, 60 * GIB),
            Directory("/data/ledgers-1", "ledgers", TIB, TIB // 20, "ro"),
            Directory("/data/ledgers-2", "ledgers", TIB, TIB * 3 // 25),
        ),
    )


def _marks(source: FakeSource, number: int) -> tuple[ReplicationMarker, ...]:
    """One ledger is restored every four seconds, and two are in work. There is no bookie for one of them."""
    marks = [
        ReplicationMarker(
            980 + n,
            (bookie_id(VICTIM),),
            START_MS + MARKED_AT * STEP_MS,
            length_bytes=source.ledgers[LedgerId(980 + n)].length,
        )
        for n in range(0, 60, 5)
    ]
    left = marks[(number - MARKED_AT) // 2 :]
    for at, worker in enumerate(("bk-worker-2", "bk-worker-1")):
        left[at] = replace(left[at], worker=worker, locked_ms=START_MS + (number - 1 - at) * STEP_MS)
    left[-1] = replace(left[-1], obstacle="no replacement bookie is writable")
    return tuple(left)


def _change_ensemble(source: FakeSource, ledger_id: LedgerId, ensemble: tuple[int, ...], first: int) -> None:
    metadata = source.ledgers[ledger_id]
    segments = (*metadata.segments, Segment(EntryId(first), tuple(map(bookie_id, ensemble))))
    source.ledgers[ledger_id] = replace(metadata, segments=segments)
    source.versions[ledger_id] = 1


def _copies(metadata: LedgerMetadata, bookie_id: BookieId, last_entry_id: int) -> Availability:
    """E=3, Qw=2: the bookie at index i stores runs of two, from every third entry on (i - 1 modulo 3)."""
    groups = []
    starts = [segment.first_entry_id for segment in metadata.segments]
    for segment, end in zip(metadata.segments, [*starts[1:], last_entry_id + 1], strict=True):
        if bookie_id in segment.ensemble:
            index = segment.ensemble.index(bookie_id)
            first = segment.first_entry_id + (index - 1 - segment.first_entry_id) % 3
            if index == 0:
                groups.append(Group(segment.first_entry_id, segment.first_entry_id, 1, 0))
            gap = bookie_id == GAPPY and first < 5_000
            pieces = [(first, 5_001 + first % 3), (6_501 + first % 3, end)] if gap else [(first, end)]
            for start, stop in pieces:
                last = start + (min(stop, end) - 1 - start) // 3 * 3
                if start < end:
                    groups.append(Group(start, last, 2, 3))
    return Availability(tuple(groups))
