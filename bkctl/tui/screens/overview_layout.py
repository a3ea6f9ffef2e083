"""Divides the height of the overview among its parts, according to how many rows each has to show."""

from dataclasses import dataclass

WIDE_FROM = 130  # columns from which ledgers and events are side by side
BOXED_FROM = 32  # lines from which the tables have borders
FACT_LINES = 8

_GRAPH_LINES = 7  # the graphs get more only if no table needs the space
_EVENT_ROWS_WANTED = 12
_PROBLEM_ROWS_MAX = 8


@dataclass(frozen=True, slots=True)
class Heights:
    """The lines of each part, including its titles and borders. A part with 0 lines is hidden."""

    graphs: int
    problems: int
    bookies: int
    ledgers: int
    events: int


def divide(width: int, height: int, *, problems: int, bookies: int, ledgers: int, events: int) -> Heights:
    """Return the heights for the given numbers of rows.

    Every table gets one row, and then they take turns, so that none displaces the others. Problems never get
    more lines than they need. The graphs grow into the remainder, up to a quarter of the height.
    """
    wide, boxed = width >= WIDE_FROM, height >= BOXED_FROM
    frame = 3 if boxed else 1
    events = min(events, _EVENT_ROWS_WANTED)
    wanted = {"problems": min(problems, _PROBLEM_ROWS_MAX), "bookies": max(bookies, 1)}
    wanted |= (
        {"events": max(ledgers, events, 1)} if wide else {"ledgers": ledgers or 1, "events": events or 1}
    )
    rows = {name: min(count, 1) for name, count in wanted.items()}
    if wide and boxed:
        rows["bookies"] = FACT_LINES - 1  # the facts are beside them
    graphs = min(max(height // 4, 4), _GRAPH_LINES)
    free = height - graphs - sum(count + frame for count in rows.values() if count)
    turns = ["bookies", "problems", "bookies", "problems", "bookies", *list(wanted)[2:]]
    while free > 0 and any(rows[name] < wanted[name] for name in rows):
        for name in turns:
            if free > 0 and rows[name] < wanted[name]:
                rows[name] += 1
                free -= 1
    growth = max(min(free, height // 4 - graphs), 0)
    rows["events"] += max(free - growth, 0)
    lines = {name: count + frame if count else 0 for name, count in rows.items()}
    return Heights(
        graphs + growth,
        lines["problems"],
        lines["bookies"],
        lines.get("ledgers", lines["events"]),
        lines["events"],
    )
