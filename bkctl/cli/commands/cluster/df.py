"""`bkctl cluster df`: the disk space of a cluster's bookies, and a forecast of when it runs out."""

import enum
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli.confirm import note
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import Output, global_options
from bkctl.cli.render import Column, Row, emit
from bkctl.cli.standard_input import InputFile
from bkctl.cli.traits import Traits
from bkctl.errors import BadInputError, BookieHandleNotAvailableError, MetadataUnreachableError
from bkctl.formats.disk_parts import DEFAULT_THRESHOLD_RATIO
from bkctl.runtime.connection_errors import describe_unresponsive
from bkctl.runtime.paths import is_regular_file
from bkctl.runtime.text import TIMEOUT_REASON, count_of, format_bytes, format_percent

if TYPE_CHECKING:
    from bkctl.monitoring.snapshot import Bookie, Snapshot

RATE_SPAN_MS_MIN = 3_600_000  # a rate needs a recording of at least this length
_DAY_MS = 86_400_000
_TOTAL = "total"


class By(enum.StrEnum):
    """The groupings of `cluster df`."""

    BOOKIE = "bookie"
    RACK = "rack"
    CLUSTER = "cluster"


@dataclass(frozen=True, slots=True)
class _Use:
    """The disk usage of one bookie or of a group of bookies. Unknown values are None.

    `bytes_per_day` is the growth rate without garbage. `Capacity` describes the other figures.
    """

    name: str
    state: str
    bookies: int
    total_bytes: int | None = None
    free_bytes: int | None = None
    usable_bytes: int | None = None
    bytes_per_day: float | None = None
    error: str | None = None
    reclaimable_bytes: int | None = None
    copy_bytes: int | None = None
    threshold_ratio: float = DEFAULT_THRESHOLD_RATIO
    estimated: bool = False

    @property
    def used_ratio(self) -> float | None:
        if self.total_bytes is None or self.free_bytes is None or self.total_bytes <= 0:
            return None
        return 1 - self.free_bytes / self.total_bytes

    @property
    def days_to_full(self) -> float | None:
        """Days until the threshold; None if unknown, or if the use does not grow."""
        if self.usable_bytes is None or self.bytes_per_day is None or self.bytes_per_day <= 0:
            return None
        return round((self.usable_bytes + (self.reclaimable_bytes or 0)) / self.bytes_per_day, 1)


def _growth(bytes_per_day: float) -> str:
    return f"{format_bytes(round(bytes_per_day))}/d"


def _columns(*, with_rates: bool) -> list[Column]:
    return [
        Column("name"),
        Column("state"),
        Column("bookies", wide=True),
        Column("total_bytes", text=format_bytes),
        Column("used_bytes", text=format_bytes),
        Column("free_bytes", text=format_bytes),
        Column("used_ratio", text=format_percent),
        Column("usable_bytes", text=format_bytes),
        Column("threshold_ratio", wide=True, text=format_percent),
        Column("bytes_per_day", wide=not with_rates, text=_growth),
        Column("days_to_full", wide=not with_rates),
        Column("error", wide=True),
        Column("reclaimable_bytes", wide=True, text=format_bytes),
        Column("copy_bytes", wide=True, text=format_bytes),
        Column("estimated", wide=True),
    ]


@Traits(watch=True, calls_bookies=True)
def df(
    by: Annotated[By, typer.Option("--by", help="How to group the rows.")] = By.BOOKIE,
    since: Annotated[
        Path | None,
        typer.Option(
            "--baseline",
            click_type=InputFile(),
            metavar="FILE",
            help="Compare with a recording of 'bkctl top --record' that is at least an hour old, to get "
            "growth rates.",
        ),
    ] = None,
) -> None:
    """Show the disk space of all bookies: `bkctl cluster df`.

    `bkctl cluster df --by rack -o json`
    `bkctl cluster df --baseline yesterday.jsonl`

    The fullest bookie is listed first. A bookie reports the sum of its ledger directories, so bookies that
    share a disk report the same bytes. Racks come from Pulsar's mapping in the metadata store.

    `usable` is what a bookie accepts before it becomes read-only, given its threshold, its reserves and its
    fullest directory. With -o wide, `reclaimable` is what garbage collection can add, and `copy` is what
    re-replication may use. The figures are estimates for bookies that do not report them. With
    --baseline, the rows also show the growth rate and the days until the disks are full.

    Exit code 6: the metadata store is unavailable, or no bookie responds; 9: the sums lack a registered
    bookie.
    """
    earlier = None if since is None else _first(since)
    snapshot, racks = run(_poll_bookies(with_racks=by is By.RACK))
    if snapshot.membership.value is None:
        raise MetadataUnreachableError(f"cannot list the bookies: {snapshot.membership.error}")
    if earlier is not None and snapshot.taken_ms - earlier.taken_ms < RATE_SPAN_MS_MIN:
        raise BadInputError(f"{since} began less than an hour ago; a growth rate needs more time")
    uses = [_use_of(bookie, snapshot, earlier) for bookie in snapshot.bookies]
    columns = _columns(with_rates=since is not None)
    emit("ClusterCapacityList", _rows(_grouped(uses, snapshot, racks, by)), columns)
    if estimated := sum(use.estimated for use in uses):
        note(f"the usable space of {count_of(estimated, 'bookie')} is estimated from the default settings")
    reasons = {use.name: use.error or TIMEOUT_REASON for use in uses if use.total_bytes is None}
    if reasons:
        note(f"the sums are incomplete: {describe_unresponsive(reasons)}")
    if uses and len(reasons) == len(uses):
        raise BookieHandleNotAvailableError("no bookie responds")
    if any(use.total_bytes is None and use.state != "lost" for use in uses):
        raise typer.Exit(ExitCode.PARTIAL)


def _first(path: Path) -> "Snapshot":
    from bkctl.monitoring.recording import Recording

    if not is_regular_file(path):
        raise BadInputError(f"no recording at {path}")
    recording = Recording(path)
    try:
        return recording.snapshot(0)
    finally:
        recording.close()


async def _poll_bookies(*, with_racks: bool) -> "tuple[Snapshot, Mapping[str, str | None]]":
    """Poll only the bookies, and return the snapshot and the rack of each bookie."""
    from bkctl.cli.shared.snapshots import create_poller, open_store, single_snapshot_settings
    from bkctl.metadata.rack_mapping import read_racks

    store = await open_store()
    settings = single_snapshot_settings() | {"statistics": False, "replication": False}
    collector = create_poller(store, **settings)
    try:
        racks = await read_racks(store.tree, store.root) if with_racks else {}
        return await collector.poll_once(), racks
    finally:
        await collector.close()


def _use_of(bookie: "Bookie", snapshot: "Snapshot", earlier: "Snapshot | None") -> _Use:
    space = bookie.capacity
    if space is None:
        error = bookie.unreachable_reason or (
            "not registered" if bookie.state == "lost" else "no response yet"
        )
        return _Use(bookie.bookie_id, bookie.condition, 1, error=error)
    rate = None
    before = None if earlier is None else earlier.bookie(bookie.bookie_id)
    then = None if before is None else before.capacity
    # If the total has changed, the bookie has other disks now.
    if earlier is not None and then is not None and then.total_bytes == space.total_bytes:
        grown_bytes = then.free_bytes - space.free_bytes
        if not (then.is_estimate or space.is_estimate):
            grown_bytes -= space.garbage_bytes - then.garbage_bytes
        rate = grown_bytes * _DAY_MS / (snapshot.taken_ms - earlier.taken_ms)
    return _Use(
        bookie.bookie_id,
        bookie.condition,
        1,
        space.total_bytes,
        space.free_bytes,
        space.usable_bytes,
        rate,
        reclaimable_bytes=space.reclaimable_bytes,
        copy_bytes=space.copy_bytes,
        threshold_ratio=space.threshold_ratio,
        estimated=space.is_estimate,
    )


def _grouped(
    uses: "list[_Use]", snapshot: "Snapshot", racks: "Mapping[str, str | None]", by: By
) -> "list[_Use]":
    from bkctl.monitoring.sources.racks import rack_of

    if by is By.CLUSTER:
        return [_together("cluster", uses)]
    if by is By.BOOKIE:
        return uses
    groups: dict[str, list[_Use]] = {}
    for bookie, use in zip(snapshot.bookies, uses, strict=True):
        groups.setdefault(rack_of(bookie, racks), []).append(use)
    return [_together(name, group) for name, group in groups.items()]


def _together(name: str, uses: "list[_Use]") -> _Use:
    """Add up the known values. The sum has the lowest threshold, and a growth rate if all have one."""
    reported = [use for use in uses if use.total_bytes is not None and use.free_bytes is not None]
    states = {word: sum(use.state == word for use in uses) for word in ("rw", "ro", "down", "lost")}
    rates = [use.bytes_per_day for use in reported if use.bytes_per_day is not None]
    return _Use(
        name,
        " ".join(f"{count} {word}" for word, count in states.items() if count) or "-",
        sum(use.bookies for use in uses),
        sum(use.total_bytes or 0 for use in reported) if reported else None,
        sum(use.free_bytes or 0 for use in reported) if reported else None,
        sum(use.usable_bytes or 0 for use in reported) if reported else None,
        sum(rates) if rates and len(rates) == len(reported) else None,
        reclaimable_bytes=sum(use.reclaimable_bytes or 0 for use in reported) if reported else None,
        copy_bytes=sum(use.copy_bytes or 0 for use in reported) if reported else None,
        threshold_ratio=min((use.threshold_ratio for use in reported), default=DEFAULT_THRESHOLD_RATIO),
        estimated=any(use.estimated for use in reported),
    )


def _rows(uses: "list[_Use]") -> Iterator[Row]:
    """Return the rows with the fullest first. A table ends with the total.

    Only the printed digits count, because bookies that share a disk report it at different moments.
    """
    for use in sorted(uses, key=lambda use: (-round(use.used_ratio or -1.0, 3), use.name)):
        yield _row(use)
    options = global_options()
    in_order = not (options.sort or options.filters or options.limit)
    if len(uses) > 1 and in_order and options.output in (None, Output.TABLE, Output.WIDE):
        yield _row(replace(_together(_TOTAL, uses), state=""))


def _row(use: _Use) -> Row:
    sized = use.total_bytes is not None and use.free_bytes is not None
    return {
        "name": use.name,
        "state": use.state,
        "bookies": use.bookies,
        "total_bytes": use.total_bytes,
        "used_bytes": (use.total_bytes or 0) - (use.free_bytes or 0) if sized else None,
        "free_bytes": use.free_bytes,
        "used_ratio": use.used_ratio,
        "usable_bytes": use.usable_bytes,
        "threshold_ratio": use.threshold_ratio,
        "bytes_per_day": None if use.bytes_per_day is None else round(use.bytes_per_day),
        "days_to_full": use.days_to_full,
        "error": use.error,
        "reclaimable_bytes": use.reclaimable_bytes,
        "copy_bytes": use.copy_bytes,
        "estimated": use.estimated,
    }
