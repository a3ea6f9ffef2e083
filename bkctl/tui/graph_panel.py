"""A box with an area graph, whose lower border is the time axis."""

from collections.abc import Iterable, Iterator

from rich.console import Group
from rich.text import Text
from textual.color import Color

from bkctl.monitoring.history import CLUSTER
from bkctl.tui import graphs, numbers
from bkctl.tui.frame import Frame
from bkctl.tui.palette import Palette
from bkctl.tui.panel import Panel

_SCALE_WIDTH = 5  # four characters for a number, and a space
_BORDER_WIDTH = 6  # the part of a border that cannot hold a label
_FADE = 0.55  # how far the lowest line is blended into the background


class GraphPanel(Panel):
    """Draws the series `series` of the history, with its scale on the left and the present on the right."""

    DEFAULT_CSS = "GraphPanel { padding: 0 1 0 0; border-subtitle-align: right; }"

    def __init__(self, title: str, series: str, *, place: str = "") -> None:
        super().__init__(title, place=place, id=series)
        self.heading = title
        self.series = series
        self._frame: Frame | None = None
        self._figures: tuple[str, ...] = ()
        self._labelled_width = 0

    def plot(self, frame: Frame, subject: str, colour: str, *figures: str) -> None:
        """Draw the series of a bookie or of the cluster. The title shows as many `figures` as fit."""
        self._frame, self._figures = frame, figures
        self.show(lambda w, h, p: self._lines(frame, subject, colour, w, h), frame.palette)
        self._label()

    def render(self) -> Group:
        # Textual does not always send a resize event for a new widget, but it always renders it.
        if self._labelled_width != self.outer_size.width:
            self.call_later(self._label)
        return super().render()

    def _label(self) -> None:
        self._labelled_width = self.outer_size.width
        if self._frame is None:
            return
        palette, available = self._frame.palette, self._labelled_width - _BORDER_WIDTH
        title = Text(self.heading)
        for index, figure in enumerate(self._figures):
            if index and title.cell_len + len(figure) + 2 > available:
                break
            title.append(
                f"{'  ' if index else ' '}{figure}", palette.muted if index else f"bold {palette.text}"
            )
        self.border_title = title
        axis = Text(
            graphs.time_axis(self._frame.span_ms, max(self.size.width - _SCALE_WIDTH, 1)).lstrip("─ ")
        )
        axis.stylize(palette.muted)
        axis.highlight_regex("─+", palette.accent if self.has_focus else palette.selected)
        self.border_subtitle = axis

    def _lines(self, frame: Frame, subject: str, colour: str, width: int, height: int) -> Iterator[Text]:
        palette, columns = frame.palette, max(width - _SCALE_WIDTH, 1)
        series = frame.timeline(subject, self.series, columns * (2 if frame.graph_style == "braille" else 1))
        if all(point is None for point in series):
            yield Text(" no data", palette.muted)
            return
        top = graphs.top_of(graphs.without_spikes(series))
        clipped = any(point is not None and point > top for point in series)
        scale = {height - 1: "0", 0: _scale_label(top)}
        if height >= 7:
            scale[height // 2] = _scale_label(top / 2)
        for row, cells in enumerate(graphs.area(series, columns, height, top, frame.graph_style)):
            mark = "+" if clipped and row == 0 else " "
            line = Text(f"{scale.get(row, ''):>{_SCALE_WIDTH - 1}}{mark}", palette.muted)
            yield line.append(cells, _faded(colour, _FADE * row / max(height, 6), palette))


def _faded(colour: str, share: float, palette: Palette) -> str:
    return colour if palette.native else Color.parse(colour).blend(Color.parse(palette.background), share).hex


def plot_traffic(panels: Iterable[GraphPanel], frame: Frame, subject: str) -> None:
    """Draw the request rates and latencies of a bookie or of the cluster, with their current values."""
    palette = frame.palette
    rates = {"adds": ("add_bytes", palette.adds), "reads": ("read_bytes", palette.reads)}
    for panel in panels:
        now = frame.latest(subject, panel.series)
        if panel.series in rates:
            flow, colour = rates[panel.series]
            figures = [f"{numbers.count(now)}/s", f"{numbers.size(frame.latest(subject, flow))}/s"]
            if panel.series == "reads":
                panel.heading = "reads incl. top" if frame.has_own_reads else "reads"
            elif repairs := frame.latest(subject, "recovery_adds"):
                figures.insert(1, f"+{numbers.count(repairs)}/s repair")
        else:
            colour = palette.latency
            figures = [f"{numbers.milliseconds(now)} ms", *(["worst bookie"] if subject == CLUSTER else [])]
        panel.plot(frame, subject, colour, *(() if now is None else figures))


def _scale_label(value: float) -> str:
    """Format a round number in at most four characters."""
    return f"{value:.2f}".rstrip("0") if value < 1 else numbers.count(value).replace(".0", "")
