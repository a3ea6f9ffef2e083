"""The box that shows the selected entry: its replicas, its fields and its payload."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from rich.text import Text

from bkctl.errors import BkctlError
from bkctl.monitoring.entries.api import EntryLog, Item, Record, Replica, ReplicaState
from bkctl.runtime.text import one_line
from bkctl.tui import numbers
from bkctl.tui.palette import PALETTES, Palette
from bkctl.tui.payload_text import FORMS, best_form, payload_lines
from bkctl.tui.text_pane import Lines, TextPane, wrapped

_SETTLE_S = 0.05  # an entry that the cursor only passes is not read
_FACTS_CHARS_MAX = 2_000
_SIGNS = {ReplicaState.INTACT: "●", ReplicaState.UNKNOWN: "?"}


class EntryDetail(TextPane):
    """Reads and shows one item at a time. `noun` is "entry" or "record"."""

    def __init__(self, noun: str) -> None:
        super().__init__(classes="box")
        self._noun = noun
        self._selected: Item | None = None
        self._label = ""
        self._record: Record | None = None
        self._replicas: Sequence[Replica] = ()
        self._form = ""  # the user's choice; empty for the best one of each payload
        self._best_form = FORMS[0]
        self._colours = PALETTES[0]

    def select(self, log: EntryLog, item: Item | None) -> None:
        if item is not None and item != self._selected:
            self._selected = item
            read: Callable[[], Awaitable[None]] = partial(self._read, log, item)
            self.run_worker(read, exclusive=True)

    def set_palette(self, palette: Palette) -> None:
        if palette is not self._colours:
            self._colours = palette
            self._draw()

    def next_form(self) -> None:
        self._form = FORMS[(FORMS.index(self._form or self._best_form) + 1) % len(FORMS)]
        self._draw()

    async def _read(self, log: EntryLog, item: Item) -> None:
        await asyncio.sleep(_SETTLE_S)
        try:
            record = await log.record(item)
        except BkctlError as error:
            record = Record(item.position.slot, None, {}, error=str(error))
        self._label, self._record, self._replicas = item.label, record, ()
        self._best_form = best_form(record.payload or b"")
        self.move_to(0)
        self._draw()
        try:
            self._replicas = await log.replicas(item)
        except BkctlError as error:
            self._record = record._replace(error=record.error or f"cannot check the replicas: {error}")
        self._draw()

    def _draw(self) -> None:
        record = self._record
        if record is not None:
            size = "no payload" if record.payload is None else numbers.size(len(record.payload))
            self.border_title = Text(
                f"{self._noun} {self._label}, {size}, as {self._form or self._best_form}"
            )
            self.show(partial(self._lines, record), self._colours)

    def _lines(self, record: Record, width: int) -> Sequence[Lines]:
        palette = self._colours
        head = _replica_lines(self._replicas, palette, width)
        if record.error:
            head += wrapped(Text(one_line(record.error), palette.error), width)
        facts = Text()
        for name, value in record.facts.items():
            if len(facts) < _FACTS_CHARS_MAX:
                facts.append(f"{one_line(name[:_FACTS_CHARS_MAX])} ", palette.muted)
                facts.append(f"{one_line(value[:_FACTS_CHARS_MAX])}  ", palette.text)
        head += wrapped(facts, width) if facts else []
        return [head, payload_lines(record.payload or b"", self._form or self._best_form, width)]


def _replica_lines(replicas: Sequence[Replica], palette: Palette, width: int) -> list[Text]:
    """Render the write set, such as `● b1:3181  ✗ b2:3181 missing`, on as few lines as possible."""
    styles = {ReplicaState.INTACT: palette.ok, ReplicaState.UNKNOWN: palette.warning}
    lines = [Text("write set" if replicas else "write set  …", palette.muted)]
    for bookie_id, state in replicas:
        words = f"  {_SIGNS.get(state, '✗')} {bookie_id}{'' if state is ReplicaState.INTACT else f' {state}'}"
        if lines[-1].cell_len + len(words) > width:
            lines.append(Text(" " * len("write set")))
        lines[-1].append(words, styles.get(state, palette.error))
    return lines
