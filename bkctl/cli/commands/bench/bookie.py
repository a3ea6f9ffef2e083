"""`bkctl bench bookie`: adds to one bookie and reads from it, without ensembles and quorums."""

from typing import Annotated

import typer

from bkctl.bench.bookie import measure_bookie
from bkctl.bench.load import Load
from bkctl.cli.arguments import Digest, parse_digest
from bkctl.cli.commands.bench.options import Entries, Outstanding, Seconds, Size, WarmUp
from bkctl.cli.commands.bench.rows import columns
from bkctl.cli.context import metadata_uri_to_change
from bkctl.cli.event_loop import run
from bkctl.cli.operation_events import show_events
from bkctl.cli.render import emit
from bkctl.cli.traits import Traits
from bkctl.types import BookieId

_COLUMNS = columns("per_s", "cpu_us_per_entry", ("digest", "proto", "batch", "outstanding"), name="operation")


@Traits(changes=True, dry_run=None, columns=lambda: _COLUMNS)
def bookie(
    name: Annotated[
        str, typer.Argument(metavar="BOOKIE", help="Bookie id, as 'bkctl bookie list' shows it.")
    ],
    size: Size = 1024,
    entries: Entries = None,
    seconds: Seconds = 3.0,
    outstanding: Outstanding = 1000,
    warmup: WarmUp = None,
    digest: Digest = "crc32c",
) -> None:
    """Measure a single bookie: `bkctl bench bookie 10.0.0.7:3181 --size 100 -o json`.

    There are four rows: adds and reads, each with one entry outstanding (for latency) and with many (for
    throughput). -n and --seconds apply to each of them. The entries go to a scratch ledger, which is deleted
    at the end.
    """
    load = Load.parse(entries, seconds, outstanding, None)
    with show_events() as progress:
        rows = run(
            measure_bookie(
                metadata_uri_to_change(),
                BookieId(name),
                size,
                load,
                load.warm_up(warmup),
                parse_digest(digest),
                progress=progress,
            ),
            busy=True,
        )
    emit("BenchBookieList", rows, _COLUMNS)
