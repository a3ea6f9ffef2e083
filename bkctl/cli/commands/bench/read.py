"""`bkctl bench read`: reads a ledger in order or at random."""

from typing import Annotated

import typer

from bkctl.bench.load import Load, write_hdr
from bkctl.bench.read import measure_reads
from bkctl.cli.arguments import LedgerArgument, PasswordFile, parse_ledger_id, read_password
from bkctl.cli.commands.bench.options import Batch, HdrOut, Outstanding, WarmUp
from bkctl.cli.commands.bench.rows import columns, emit_result
from bkctl.cli.context import metadata_uri
from bkctl.cli.event_loop import run
from bkctl.cli.operation_events import show_events
from bkctl.cli.traits import Ignored, Traits


@Traits(one_row=True, ignores=[Ignored("--batch", beside="--random")])
def read(
    ledger: LedgerArgument,
    entries: Annotated[
        int | None, typer.Option("-n", "--entries", min=1, metavar="N", help="Read only the first N entries.")
    ] = None,
    outstanding: Outstanding = 1000,
    batch: Batch = None,
    in_random_order: Annotated[
        bool, typer.Option("--random", help="Read N single entries at random, instead of batches in order.")
    ] = False,
    warmup: WarmUp = None,
    hdr_out: HdrOut = None,
    password_file: PasswordFile = None,
) -> None:
    """Measure sequential or random reads of a ledger: `bkctl bench read 42 --random --outstanding 16`.

    The entries of the warm-up are read again, so they may come from caches.
    """
    password = read_password(password_file)
    load = Load.parse(entries, None, outstanding, 1 if in_random_order else batch)
    with show_events() as progress:
        row, latencies = run(
            measure_reads(
                metadata_uri(),
                parse_ledger_id(ledger),
                password,
                load,
                load.warm_up(warmup),
                in_random_order,
                progress=progress,
            ),
            busy=True,
        )
    if hdr_out is not None:
        write_hdr(hdr_out, latencies)
    more = (
        "ensemble_size",
        "write_quorum_size",
        "ack_quorum_size",
        "digest",
        "proto",
        "batch",
        "outstanding",
    )
    emit_result(
        "BenchRead", row, columns("reads_per_s", "cpu_us_per_read", (*more, "random", "warmup_entries"))
    )
