"""`bkctl cluster status`: a one-screen summary of a cluster."""

import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import aclosing
from typing import TYPE_CHECKING, Annotated, Any

import typer

from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import global_options
from bkctl.cli.render import (
    Column,
    Row,
    RowWriter,
    colored,
    emit,
    is_for_people,
    screen_limit,
    use_color,
)
from bkctl.cli.rows.options import warn_if_held_back
from bkctl.cli.shared.snapshots import Refresh, poll_snapshots, take_snapshot
from bkctl.cli.traits import Traits
from bkctl.errors import MetadataUnreachableError
from bkctl.runtime.advice import Command
from bkctl.runtime.log_format import wrap_for_terminal
from bkctl.runtime.text import format_bytes, one_line

if TYPE_CHECKING:
    from bkctl.monitoring.snapshot import Snapshot

_PROBLEMS_SHOWN = 10
_COLORS = {"ok": "green", "degraded": "yellow", "unhealthy": "red", "warning": "yellow", "error": "red"}
# Draw over the old screen; clearing it would flicker.
_HOME, _END_OF_LINE, _BELOW = "\x1b[H", "\x1b[K\n", "\x1b[J"


def _percent(share: float) -> str:
    return f"{share:.0%}"


_COLUMNS = [
    Column("state"),
    Column("writable"),
    Column("readonly"),
    Column("down"),
    Column("lost"),
    Column("ledgers"),
    Column("open"),
    Column("in_recovery"),
    Column("closed"),
    Column("underreplicated"),
    Column("used_ratio", text=_percent),
    Column("instance_id", wide=True),
    Column("metadata_uri", wide=True),
    Column("layout", wide=True),
    Column("time", wide=True),
    Column("auditor", wide=True),
    Column("replication_enabled", wide=True),
    Column("damaged", wide=True),
    Column("ledgers_complete", wide=True),
    Column("closed_bytes", wide=True, text=format_bytes),
    Column("total_bytes", wide=True, text=format_bytes),
    Column("free_bytes", wide=True, text=format_bytes),
    Column("fullest_bookie", wide=True),
    Column("fullest_ratio", wide=True, text=_percent),
    Column("versions", wide=True),
    Column("problems", wide=True),
    Column("maintenance", wide=True),
]


@Traits(checks_health=True)
def status(
    watch: Annotated[bool, typer.Option("-w", "--watch", help="Refresh the screen until Ctrl-C.")] = False,
    refresh: Refresh = 2.0,
) -> None:
    """Show the cluster on one screen: `bkctl cluster status`, `bkctl cluster status -w --refresh 5`.

    The summary covers bookies, disks, ledgers by state, replication, versions and problems. Scripts should
    use `bkctl cluster status -o json`. A bookie is `down` if it is registered but does not respond, and
    `lost` if it is not registered. In a very large cluster, only the ledgers that can be read in 5 s are
    counted; `--timeout 300` allows two minutes.

    Exit code 10: the cluster is unhealthy (see 'bkctl health'); 6: the metadata store is unreachable.
    """
    if watch:
        run(_watch(refresh), follows=True)
        return
    snapshot = run(take_snapshot())
    if snapshot.membership.value is None:
        raise MetadataUnreachableError(f"cannot list the bookies: {snapshot.membership.error}")
    if _as_screen():
        sys.stdout.write(wrap_for_terminal(screen(snapshot, color=_colored()), sys.stdout))
    else:
        emit("ClusterStatus", [status_row(snapshot)], _COLUMNS)
    if snapshot.membership.error is not None:
        raise typer.Exit(ExitCode.UNREACHABLE)
    if snapshot.state == "unhealthy":
        raise typer.Exit(ExitCode.UNHEALTHY)


async def _watch(refresh_s: float) -> None:
    writer = None
    if not _as_screen():
        writer = RowWriter("ClusterStatus", _COLUMNS, global_options(), stream=sys.stdout)
        warn_if_held_back()
    screens = 0
    async with aclosing(poll_snapshots(refresh_s, history=True)) as snapshots:
        async for snapshot in snapshots:
            if writer is None:
                text = screen(snapshot, color=_colored())
                if sys.stdout.isatty():
                    sys.stdout.write(_HOME + text.replace("\n", _END_OF_LINE) + _BELOW)
                else:
                    sys.stdout.write(text + "\n")
                sys.stdout.flush()
                screens += 1
                if screens == global_options().limit:
                    break
            else:
                writer.write([status_row(snapshot)])
                writer.flush()
                if writer.full:
                    break
    if writer is not None:
        writer.end()


def _as_screen() -> bool:
    options = global_options()
    shapes_rows = (
        options.columns or options.filters or options.sort or options.no_headers
    )  # --limit counts screens
    return options.output is None and not shapes_rows


def _colored() -> bool:
    return use_color(sys.stdout, global_options().color)


def status_row(snapshot: "Snapshot") -> Row:
    """Build the row, with None for unknown values. `writable` and `readonly` include `down` bookies."""
    from bkctl.monitoring.under_replication import under_replicated
    from bkctl.runtime.timestamps import iso_time

    degraded = under_replicated(snapshot)
    registered = Counter(bookie.state.value for bookie in snapshot.bookies)
    identity, counts = snapshot.identity.value, snapshot.counts.value
    replication = snapshot.replication.value
    return {
        "state": snapshot.state,
        "writable": registered["rw"],
        "readonly": registered["ro"],
        "lost": registered["lost"],
        "down": snapshot.count("down"),
        "ledgers": None if counts is None else counts.ledgers,
        "open": None if counts is None else counts.open,
        "in_recovery": None if counts is None else counts.in_recovery,
        "closed": None if counts is None else counts.closed,
        "damaged": None if counts is None else counts.damaged,
        "ledgers_complete": counts is not None and counts.complete,
        "closed_bytes": None if counts is None else counts.closed_bytes,
        "instance_id": None if identity is None else identity.instance_id,
        "metadata_uri": None if identity is None else identity.metadata_uri,
        "layout": None if identity is None else identity.layout,
        "time": iso_time(snapshot.taken_ms),
        "auditor": None if replication is None else replication.auditor,
        "replication_enabled": None if replication is None else replication.enabled,
        "underreplicated": None if degraded is None else degraded.ledgers,
        **_disk(snapshot),
        "versions": dict(sorted(Counter(b.version for b in snapshot.bookies if b.version).items())),
        "problems": dict(Counter(problem.code for problem in snapshot.problems)),
        "maintenance": sum(bookie.in_maintenance(snapshot.taken_ms) for bookie in snapshot.bookies),
    }


def _disk(snapshot: "Snapshot") -> dict[str, Any]:
    reported = [(b.space.value, b.bookie_id) for b in snapshot.bookies if b.space.value is not None]
    total = sum(space.total_bytes for space, _ in reported)
    free = sum(space.free_bytes for space, _ in reported)
    fullest = max(reported, key=lambda each: each[0].used_ratio, default=None)
    return {
        "total_bytes": total if reported else None,
        "free_bytes": free if reported else None,
        "used_ratio": 1 - free / total if total else None,
        "fullest_bookie": None if fullest is None else fullest[1],
        "fullest_ratio": None if fullest is None else fullest[0].used_ratio,
    }


def screen(snapshot: "Snapshot", *, color: bool) -> str:
    """Render the summary as text that ends with a newline."""
    row = status_row(snapshot)

    def painted(word: str) -> str:
        return colored(word, _COLORS[word]) if color and word in _COLORS else word

    def line(title: str, text: str) -> str:
        return f"{title:<12}{one_line(text)}\n"

    instance_id, uri = row["instance_id"] or "-", row["metadata_uri"] or ""
    lines = [
        *(
            [line("cluster", instance_id), line("metadata", uri)]
            if is_for_people()
            else [line("cluster", f"{instance_id}  {uri}")]
        ),
        f"{'health':<12}{painted(snapshot.state)}\n",
        *_problem_lines(snapshot, painted),
        line("bookies", f"{len(snapshot.bookies)}: {snapshot.describe_bookies()}"),
    ]
    if row["versions"]:
        lines.append(line("versions", ", ".join(f"{name} ({n})" for name, n in row["versions"].items())))
    lines += [
        line("disk", _disk_text(row)),
        line("ledgers", _ledgers_text(row)),
        line("replication", _replication_text(snapshot)),
    ]
    return "".join(lines)


def _problem_lines(snapshot: "Snapshot", painted: Callable[[str], str]) -> Iterator[str]:
    shown = snapshot.problems[: screen_limit(_PROBLEMS_SHOWN)]
    for problem in shown:
        padding = " " * (8 - len(problem.severity.value))
        text = "  ".join(filter(None, (problem.code, problem.subject, problem.text)))
        yield f"{'':<12}{painted(problem.severity.value)}{padding}{one_line(text)}\n"
    more = len(snapshot.problems) - len(shown)
    if more > 0:
        yield f"{'':<12}and {more} more: {Command('health --detail')}\n"


def _disk_text(row: Row) -> str:
    if row["total_bytes"] is None:
        return "unknown"
    used = row["total_bytes"] - row["free_bytes"]
    text = f"{format_bytes(used)} of {format_bytes(row['total_bytes'])} used"
    if row["used_ratio"] is not None:
        text += f" ({row['used_ratio']:.0%}), {row['fullest_bookie']} most: {row['fullest_ratio']:.0%}"
    return text


def _ledgers_text(row: Row) -> str:
    if row["ledgers"] is None:
        return "not counted yet"
    at_least = "" if row["ledgers_complete"] else "at least "
    text = (
        f"{at_least}{row['ledgers']:,}: {row['open']:,} open, {row['in_recovery']:,} in recovery, "
        f"{row['closed']:,} closed with {format_bytes(row['closed_bytes'])}"
    )
    return f"{text}, {row['damaged']:,} damaged" if row["damaged"] else text


def _replication_text(snapshot: "Snapshot") -> str:
    from bkctl.monitoring.under_replication import describe_replication

    replication = snapshot.replication.value
    if replication is None:
        return "unknown"
    text = f"auditor {replication.auditor}" if replication.running else "autorecovery is not running"
    text += f"; {describe_replication(snapshot, with_state=False)}"
    return text if replication.enabled else f"{text}; switched off"
