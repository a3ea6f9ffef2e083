"""The detail screen for one bookie."""

from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Any, ClassVar

from rich.text import Text
from textual.app import ComposeResult
from textual.containers import Horizontal

from bkctl.monitoring.serialization import to_document
from bkctl.monitoring.snapshot import Bookie, BookieStatistics
from bkctl.tui import numbers
from bkctl.tui.actions import Selection
from bkctl.tui.bookie_text import directory_state_text, maintenance_text, scrub_text
from bkctl.tui.disk_load import bottleneck_text, held_reads_ratio
from bkctl.tui.disk_usage import OUT_OF_SERVICE, used_ratio
from bkctl.tui.equivalents import Equivalent
from bkctl.tui.frame import Frame, disk_bar, state_text
from bkctl.tui.graph_panel import GraphPanel, plot_traffic
from bkctl.tui.palette import Palette
from bkctl.tui.panel import Panel, pairs
from bkctl.tui.screens.view import View

_DISK_LINES = 7
_OTHER_LINES = 17  # for the boxes above the directories, with the smallest graphs

Lines = Callable[[int, Palette], Iterable[Text]]  # renders lines for a given width


class BookieView(View):
    """Shows a bookie's state, journal, caches, directories, garbage collection and latency graphs."""

    HELP: ClassVar[str] = "`l` shows the ledgers with entries on this bookie."
    DEFAULT_CSS = """
    BookieView Horizontal { height: 1fr; }
    BookieView #about { height: 8; }
    BookieView #disks { height: 7; }
    BookieView.tall #about { height: 13; }
    BookieView #lower { display: none; }
    BookieView.tall #lower { display: block; }
    """

    def compose(self) -> ComposeResult:
        with Horizontal(id="about"):
            yield Panel("bookie", id="identity")
            yield Panel("journal and caches", id="journal")
        with Horizontal():
            yield GraphPanel("adds", "adds")
            yield GraphPanel("reads", "reads")
        with Horizontal(id="lower"):
            yield GraphPanel("add p99", "add_p99_ms")
            yield GraphPanel("journal sync p99", "sync_p99_ms")
            yield GraphPanel("read p99", "read_p99_ms")
        with Horizontal(id="disks"):
            yield Panel("directories", id="directories")
            yield Panel("garbage collection", id="gc")

    def on_resize(self) -> None:
        self.set_class(self.size.height >= 32, "tall")

    @property
    def equivalent(self) -> Equivalent:
        return Equivalent.of("bookie", "show", self.subject)

    @property
    def bookie(self) -> Bookie | None:
        return None if self.frame is None else self.frame.snapshot.bookie(self.subject)

    @property
    def selection(self) -> Selection:
        return Selection("bookie", (self.subject,))

    @property
    def whole(self) -> Any:
        return None if self.bookie is None else to_document(self.bookie)

    def draw(self, frame: Frame) -> None:
        bookie, palette = self.bookie, frame.palette
        if bookie is None:
            gone = Text("this bookie no longer exists", palette.error)
            for panel in self.query(Panel):
                panel.show(lambda w, h, p: [gone], palette)
            return
        statistics = bookie.statistics.value or BookieStatistics("")
        reading = bookie.statistics if statistics.source else bookie.space
        is_stale = reading.value is not None and (
            bookie.condition in ("down", "lost") or frame.stale(reading)
        )

        def show(name: str, lines: Lines) -> None:
            stale = f"{frame.age(reading)} old" if is_stale and name != "identity" else ""
            self.query_one(f"#{name}", Panel).show(lambda w, h, p: lines(w, p), palette, stale=stale)

        show("identity", lambda w, p: _identity(frame, bookie, statistics, p))
        show("journal", lambda w, p: _journal(frame, bookie, statistics, p))
        show("directories", lambda w, p: _directories(frame, bookie, statistics, w, p))
        show("gc", lambda w, p: _gc(statistics, p))
        if not self.zoomed and self.size:  # shrink the graphs so that all directories fit
            needed = min(len(statistics.directories) + 3, self.size.height - _OTHER_LINES)
            self.query_one("#disks").styles.height = needed if needed > _DISK_LINES else None
        plot_traffic(self.query(GraphPanel), frame, self.subject)


def _identity(frame: Frame, bookie: Bookie, statistics: BookieStatistics, palette: Palette) -> Iterable[Text]:
    state = state_text(frame.snapshot.condition_of(bookie), palette)
    trouble = frame.error_text(bookie.space)
    reasons = "; ".join(statistics.readonly_reasons)
    if trouble or reasons:
        state.append(f" {trouble or reasons}", palette.error if trouble else palette.muted)
    address = next((f"{e.host}:{e.port}" for e in bookie.endpoints if e.protocol == "bookie-rpc"), "-")
    offers = ", ".join(f"{e.protocol} :{e.port}" for e in bookie.endpoints if e.protocol != "bookie-rpc")
    version = statistics.version or bookie.properties.get("version") or "-"
    if statistics.uptime_ms is not None:
        version += f", {'up' if bookie.current_statistics else 'was up'} {numbers.span(statistics.uptime_ms)}"
    yield from pairs(
        palette,
        ("state", state),
        *[("limit", bottleneck_text(each, palette)) for each in statistics.bottlenecks[:1]],
        *([] if bookie.maintenance is None else [("maint", maintenance_text(frame, bookie.maintenance))]),
        *([] if bookie.scrub is None else [("scrub", scrub_text(frame, bookie.scrub))]),
        ("version", version),
        (
            "clients",
            f"{numbers.whole(statistics.connection_count)}, ledgers {numbers.whole(statistics.ledger_count)}",
        ),
        ("memory", _cache(statistics.resident_bytes, statistics.memory.budget_bytes)),
        ("responded", "-" if bookie.space.read_ms is None else f"{frame.age(bookie.space)} ago"),
        (
            "reported",
            f"{frame.age(bookie.statistics)} ago by {statistics.source}" if statistics.source else "-",
        ),
        ("address", address),
        ("services", offers or ("bookie protocol only" if bookie.endpoints else "-")),
        ("cookie", "yes" if bookie.has_cookie else "no"),
    )


def _journal(frame: Frame, bookie: Bookie, statistics: BookieStatistics, palette: Palette) -> Iterable[Text]:
    journal, caches, memory = statistics.journal, statistics.caches, statistics.memory
    if not statistics.source:
        absent = "a lost bookie reports nothing" if bookie.condition == "lost" else ""
        words = absent or frame.error_text(bookie.statistics) or "offers neither an admin service nor HTTP"
        yield Text(words, palette.muted)
        return
    queue = (
        numbers.size(journal.queue_bytes)
        if journal.queue_bytes is not None
        else numbers.count(journal.queue_length)
    )
    if statistics.unsynced_age_ms:
        queue += f", oldest {numbers.span(statistics.unsynced_age_ms)}"
    held = numbers.percent(held_reads_ratio(statistics))
    disk_reads = [("disk reads", f"{numbers.count(statistics.queued_reads)} queued, held {held}")]
    yield from pairs(
        palette,
        ("journal", f"{numbers.size(journal.bytes_per_second)}/s, queue {queue}"),
        ("sync", _latencies(journal.sync_p50_ms, journal.sync_p99_ms)),
        ("add", _latencies(statistics.add.p50_ms, statistics.add.p99_ms)),
        ("read", _latencies(statistics.read.p50_ms, statistics.read.p99_ms)),
        *(disk_reads if statistics.queued_reads else []),
        ("write cache", _cache(caches.write_bytes, caches.write_bytes_max)),
        ("read cache", _cache(caches.read_bytes, caches.read_bytes_max)),
        ("hits", numbers.percent(caches.read_hit_ratio)),
        ("connections", _cache(memory.connection_bytes, memory.connection_bytes_max)),
    )


def _latencies(p50_ms: float | None, p99_ms: float | None) -> str:
    return f"p50 {numbers.milliseconds(p50_ms)}, p99 {numbers.milliseconds(p99_ms)} ms"


def _cache(used: int | None, limit: int | None) -> str:
    return numbers.size(used) if limit is None else f"{numbers.size(used)} of {numbers.size(limit)}"


def _directories(
    frame: Frame, bookie: Bookie, statistics: BookieStatistics, width: int, palette: Palette
) -> Iterable[Text]:
    bar_width = min(max(width // 3, 8), 30)
    space = bookie.space.value
    if space is not None:
        yield disk_bar(space.used_ratio, bar_width, palette, frame.graph_style).append(
            f" all, {numbers.size(space.free_bytes)} free", palette.text
        )
    # The box may be too small for all directories, so those with a problem come first.
    for directory in sorted(
        statistics.directories, key=lambda d: (d.state not in OUT_OF_SERVICE, d.state == "rw")
    ):
        full = directory.state == "ro"
        line = disk_bar(used_ratio(directory), bar_width, palette, frame.graph_style, full=full)
        failed = directory.state in OUT_OF_SERVICE or directory.stuck
        if (
            failed or directory.state == "restoring"
        ):  # in place of the bar, so that a long path cannot hide it
            line = directory_state_text(replace(directory, reason=""), palette)
        line.pad_right(max(bar_width - line.cell_len, 0))
        line.append(f" {directory.path}", palette.error if failed else palette.text)
        yield line.append(f" {directory.kind} {directory.reason}", palette.muted)


def _gc(statistics: BookieStatistics, palette: Palette) -> Iterable[Text]:
    gc = statistics.gc
    phase = f"{gc.compaction} compaction" if gc.compaction else gc.phase or "-"
    if not gc.compaction and gc.last_run_ago_ms is not None:
        phase += f", ran {numbers.span(gc.last_run_ago_ms)} ago"
    live = None
    if gc.live_bytes is not None and gc.entry_log_bytes:
        live = gc.live_bytes / gc.entry_log_bytes
    logs = f"{numbers.whole(gc.entry_log_count)}, {numbers.size(gc.entry_log_bytes)}"
    facts = [
        ("phase", phase),
        ("minor", _compactions(gc.minor_count, gc.last_minor_ago_ms)),
        ("major", _compactions(gc.major_count, gc.last_major_ago_ms)),
        ("reclaimed", numbers.size(gc.reclaimed_bytes)),
        ("logs", f"{logs}, {numbers.percent(live)} live"),
    ]
    if gc.paused:
        facts.insert(1, ("paused", "; ".join(gc.paused)))
    yield from pairs(palette, *facts)
    if gc.error:
        yield Text(gc.error, palette.error)


def _compactions(number: int | None, ago_ms: int | None) -> str:
    if number is None:
        return "-"
    return f"{numbers.whole(number)} times" + ("" if ago_ms is None else f", {numbers.span(ago_ms)} ago")
