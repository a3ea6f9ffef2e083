"""`bkctl bookie ping`: measures how long bookies take to connect and to respond."""

import sys
from collections.abc import Sequence
from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli import quantities
from bkctl.cli.confirm import preview
from bkctl.cli.context import metadata_store, metadata_uri, metadata_uri_to_change
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import global_options, is_dry_run
from bkctl.cli.render import Column, Row, emit, sort_for_output
from bkctl.cli.shared.admin_calls import AllBookies, Bookies
from bkctl.cli.traits import Traits
from bkctl.errors import BadInputError
from bkctl.operations import BookKeeperAdmin
from bkctl.operations.bookies.common import require_registered_bookies
from bkctl.operations.progress import Notice, Progress
from bkctl.runtime.text import one_line

if TYPE_CHECKING:
    from bkctl.operations.bookies.ping import PingLatency, PingResult


_COLUMNS = [
    Column("bookie_id"),
    Column("state"),
    Column("step"),
    Column("sent"),
    Column("answered"),
    *(Column(f"{name}_ms", text="{:.2f}".format) for name in ("min", "p50", "p99", "max")),
    Column("address", wide=True),
    Column("error"),
]


@Traits(
    changes=True,
    recorded=False,
    columns=lambda: _COLUMNS,
    changes_if=lambda arguments: arguments["write"],
    calls_bookies=True,
)
def ping(
    bookies: Bookies = None,
    everyone: AllBookies = False,
    count: Annotated[
        int, typer.Option("-n", "--count", min=0, metavar="COUNT", help="Number of rounds; 0: until Ctrl-C.")
    ] = 5,
    interval: Annotated[
        float,
        typer.Option(
            "--interval",
            click_type=quantities.duration(),
            metavar="DURATION",
            help="Time between two rounds.",
        ),
    ] = 0.5,
    write: Annotated[
        bool,
        typer.Option("--write", help="Also add 1 KiB to a temporary ledger and read it back, in each round."),
    ] = False,
) -> None:
    """Measure the latency of bookies: `bkctl bookie ping --all`.

    `bkctl bookie ping b1:3181 -n 20 --interval 0.1 --write -o json`

    `connect` opens a TCP connection. `tls` is the handshake, if the context uses TLS. `info` is the round
    trip of GET_BOOKIE_INFO on an open connection. --write adds the steps `add`, which includes the journal
    sync, and `read`. A terminal shows a line for each round. At the end, also after Ctrl-C, it prints the
    minimum, median and 99th percentile. Exit code 9: some requests got no response; 6: none did.
    """
    from bkctl.operations.bookies.ping import PingResult

    uri = metadata_uri_to_change() if write else metadata_uri()
    result, interrupted = PingResult(), False
    if write and is_dry_run():
        run(_ping(result, uri, bookies, everyone, count=1, interval_s=0, write=False))
        if all(latency.ok for latency in result.latencies):
            preview("pings the bookies, and writes to and deletes a temporary ledger on each")
        _report(result, interrupted=False)
        return
    try:
        run(_ping(result, uri, bookies, everyone, count, interval, write), follows=count == 0)
    except KeyboardInterrupt:
        interrupted = True
    _report(result, interrupted=interrupted)


def _report(result: "PingResult", *, interrupted: bool) -> None:
    emit("BookiePing", [_row(latency) for latency in result.latencies], _COLUMNS)
    if interrupted:
        raise typer.Exit(ExitCode.INTERRUPTED)
    if not all(latency.ok for latency in result.latencies):
        none = not any(latency.answered for latency in result.latencies)
        raise typer.Exit(ExitCode.UNREACHABLE if none else ExitCode.PARTIAL)


async def _ping(
    result: "PingResult",
    uri: str,
    bookies: Sequence[str] | None,
    everyone: bool,
    count: int,
    interval_s: float,
    write: bool,
) -> None:
    async with metadata_store(uri) as store, BookKeeperAdmin.from_store(store) as admin:
        if not bookies and not everyone:
            raise BadInputError("which bookies? name them, or --all")
        chosen = bookies or sort_for_output(await require_registered_bookies(store))
        await admin.ping(
            chosen, count=count, interval_s=interval_s, write=write, result=result, progress=_show_round
        )


def _row(latency: "PingLatency") -> Row:
    return {"bookie_id": latency.bookie_id, "state": "ok" if latency.ok else "error"} | asdict(latency)


def _show_round(event: Progress | Notice) -> None:
    """Print a line for each round on a terminal, as ping does."""
    if isinstance(event, Progress) and event.detail and not global_options().quiet and sys.stderr.isatty():
        sys.stderr.write(one_line(event.detail) + "\n")
