"""The table of bookies, for the overview and for the screen that lists all bookies."""

from collections.abc import Sequence

from rich.text import Text

from bkctl.filters.values import ValueType
from bkctl.monitoring.snapshot import Bookie, BookieStatistics
from bkctl.tui import graphs, numbers
from bkctl.tui.bookie_text import note_text
from bkctl.tui.disk_usage import fullest
from bkctl.tui.equivalents import ListCommand
from bkctl.tui.failures import state_of
from bkctl.tui.frame import Frame, disk_bar, state_text
from bkctl.tui.palette import Palette
from bkctl.tui.table import Column, RowTable

BOOKIE_LIST: ListCommand[Bookie] = ListCommand(
    ("bookie", "list"),
    lambda bookie: {"bookie_id": bookie.bookie_id},
    {"bookie": "bookie_id"},
    layout=("-o", "wide"),
)

_SPARK = 12  # characters of a sparkline


def _statistics(bookie: Bookie) -> BookieStatistics:
    return bookie.current_statistics or BookieStatistics("")


def _used(bookie: Bookie) -> float | None:
    return None if (usage := fullest([bookie])) is None else usage.ratio


def _disk(bookie: Bookie, palette: Palette, width: int) -> Text:
    usage = fullest([bookie])
    return disk_bar(_used(bookie), width, palette, full=usage is not None and usage.full)


def _cache_ratio(bookie: Bookie) -> float | None:
    caches = _statistics(bookie).caches
    if caches.write_bytes is None or not caches.write_bytes_max:
        return None
    return caches.write_bytes / caches.write_bytes_max


def _gc(bookie: Bookie) -> str | None:
    gc = _statistics(bookie).gc
    return gc.compaction or gc.phase


def _queue(bookie: Bookie) -> str:
    journal = _statistics(bookie).journal
    if journal.queue_bytes is not None:
        return numbers.size(journal.queue_bytes)
    return numbers.count(journal.queue_length)


class BookieTable(RowTable[Bookie]):
    """Shows bookies with their state, disk usage, rates and latencies. `keys` selects some of the columns."""

    def __init__(self, keys: Sequence[str] = (), *, ranked: bool = False, id: str | None = None) -> None:
        self._frame: Frame | None = None
        super().__init__(
            [column for column in self._all_columns() if not keys or column.key in keys],
            lambda bookie: bookie.bookie_id,
            sort="" if ranked else "bookie",
            empty="loading …",
            dim=self._is_stale,
            alarm=lambda bookie: bookie.bookie_id in self.failed,
            ranked=ranked,
            id=id,
        )

    def draw(self, frame: Frame, bookies: Sequence[Bookie]) -> None:
        self._frame = frame
        listed = frame.snapshot.membership
        if listed.value is not None:
            self.empty = "no bookie is registered, and none has a cookie"
        elif listed.error is not None:
            self.empty = frame.error_text(listed)
        self.show(bookies, frame.palette)

    def _is_stale(self, bookie: Bookie) -> bool:
        return self._frame is not None and (
            not bookie.reachable or self._frame.stale(bookie.space) or bookie.condition == "lost"
        )

    def _state(self, bookie: Bookie) -> str:
        return bookie.condition if self._frame is None else state_of(bookie, self._frame.snapshot)

    def _state_cell(self, bookie: Bookie, palette: Palette, _width: int) -> Text:
        word = self._state(bookie)
        is_unconfirmed = word in ("rw", "ro") and not bookie.reachable
        return Text(f"? {word}", palette.muted) if is_unconfirmed else state_text(word, palette)

    def _note(self, bookie: Bookie) -> Text:
        return Text() if self._frame is None else note_text(self._frame, bookie)

    def _age(self, bookie: Bookie) -> float | None:
        return None if self._frame is None else bookie.space.age_ms(self._frame.now_ms)

    def _age_cell(self, bookie: Bookie, palette: Palette, _width: int) -> Text:
        assert self._frame is not None
        failing = bookie.space.error is not None
        return Text(self._frame.age(bookie.space), palette.error if failing else palette.muted)

    def _spark(self, bookie: Bookie, palette: Palette, width: int) -> Text:
        assert self._frame is not None
        series = self._frame.series(bookie.bookie_id, "adds")
        return Text(graphs.sparkline(series, width, self._frame.graph_style), palette.adds)

    def _all_columns(self) -> list[Column[Bookie]]:
        def number(value: float | None) -> str:
            return numbers.count(value)

        return [
            Column("bookie", "BOOKIE", 16, lambda b: b.bookie_id, flexible=True, width_max=40, names=True),
            Column(
                "state", "STATE", 7, self._state, self._state_cell, current=True,
            ),
            Column("disk", "DISK", 13, _used, _disk, type=ValueType.RATIO),
            Column(
                "adds", "ADDS/s", 7, lambda b: _statistics(b).add.per_second,
                lambda b, p, w: number(_statistics(b).add.per_second), right=True, rank=1,
                type=ValueType.NUMBER,
            ),
            Column("trend", "", _SPARK, lambda b: None, self._spark, rank=6, drawn=True),
            Column(
                "reads", "READS/s", 8, lambda b: _statistics(b).read.per_second,
                lambda b, p, w: number(_statistics(b).read.per_second), right=True, rank=2,
                type=ValueType.NUMBER,
            ),
            Column(
                "in", "IN/s", 8, lambda b: _statistics(b).add.bytes_per_second,
                lambda b, p, w: numbers.size(_statistics(b).add.bytes_per_second), right=True, rank=5,
                type=ValueType.SIZE,
            ),
            Column(
                "p99", "P99 ms", 7, lambda b: _statistics(b).add.p99_ms,
                lambda b, p, w: numbers.milliseconds(_statistics(b).add.p99_ms), right=True, rank=2,
                type=ValueType.MILLISECONDS,
            ),
            Column(
                "readp99", "RD P99", 7, lambda b: _statistics(b).read.p99_ms,
                lambda b, p, w: numbers.milliseconds(_statistics(b).read.p99_ms), right=True, rank=7,
                type=ValueType.MILLISECONDS,
            ),
            Column(
                "sync", "SYNC ms", 7, lambda b: _statistics(b).journal.sync_p99_ms,
                lambda b, p, w: numbers.milliseconds(_statistics(b).journal.sync_p99_ms), right=True, rank=7,
                type=ValueType.MILLISECONDS,
            ),
            Column(
                "queue", "QUEUE", 8, lambda b: _statistics(b).journal.queue_bytes,
                lambda b, p, w: _queue(b), right=True, rank=8, type=ValueType.SIZE,
            ),
            Column(
                "cache", "CACHE", 5, _cache_ratio,
                lambda b, p, w: numbers.percent(_cache_ratio(b)), right=True, rank=8, type=ValueType.RATIO,
            ),
            Column("gc", "GC", 10, _gc, rank=9, flexible=True, width_max=20),
            Column(
                "note", "NOTE", 22, lambda b: self._note(b).plain or None, lambda b, p, w: self._note(b),
                rank=10, flexible=True, current=True,
            ),
            Column(
                "uptime", "UPTIME", 7, lambda b: _statistics(b).uptime_ms,
                lambda b, p, w: numbers.span(_statistics(b).uptime_ms), right=True, rank=4,
                type=ValueType.MILLISECONDS,
            ),
            Column(
                "age", "AGE", 6, self._age, self._age_cell, right=True, current=True,
                type=ValueType.MILLISECONDS,
            ),
        ]  # fmt: skip
