"""`bkctl bench write`: adds entries to new ledgers, as fast as possible or at a rate."""

from typing import Annotated

import typer

from bkctl.bench.load import Load, write_hdr
from bkctl.bench.write import measure_writes
from bkctl.cli import quantities
from bkctl.cli.arguments import (
    AckQuorumSize,
    Digest,
    EnsembleSize,
    PasswordFile,
    WriteQuorumSize,
    parse_new_ledger,
    read_password,
)
from bkctl.cli.commands.bench.options import Batch, Entries, HdrOut, Outstanding, Seconds, Size, WarmUp
from bkctl.cli.commands.bench.rows import CREATOR, LEDGER_KEYS, columns, emit_result
from bkctl.cli.context import metadata_uri_to_change
from bkctl.cli.event_loop import run
from bkctl.cli.operation_events import show_events
from bkctl.cli.traits import Traits

_LEDGERS_MAX = 10_000

Rate = Annotated[
    float | None,
    typer.Option(
        "--rate",
        click_type=quantities.count_rate(0.1, 10_000_000),
        metavar="N/s",
        help="Entries per second. Latencies then begin when an entry is due.",
    ),
]
Keep = Annotated[bool, typer.Option("--keep", help="Keep the ledgers at the end.")]

_COLUMNS = columns(
    "adds_per_s",
    "cpu_us_per_add",
    (*LEDGER_KEYS, "batch", "outstanding", "ledgers", "rate", "missed", "warmup_entries", "ensemble_changes"),
)


@Traits(changes=True, dry_run=None, one_row=True, columns=lambda: _COLUMNS)
def write(
    size: Size = 1024,
    entries: Entries = None,
    seconds: Seconds = 10.0,
    rate: Rate = None,
    outstanding: Outstanding = 2000,
    batch: Batch = None,
    ledgers: Annotated[
        int,
        typer.Option(
            "--ledgers", min=1, max=_LEDGERS_MAX, metavar="N", help="Number of ledgers, written round-robin."
        ),
    ] = 1,
    warmup: WarmUp = None,
    hdr_out: HdrOut = None,
    ensemble: EnsembleSize = None,
    write_quorum: WriteQuorumSize = None,
    ack_quorum: AckQuorumSize = None,
    digest: Digest = "crc32c",
    keep: Keep = False,
    password_file: PasswordFile = None,
) -> None:
    """Measure adds to new ledgers: `bkctl bench write --rate 5000 --warmup 2s -o json`.

    The ledgers are deleted at the end. Without --rate, entries are sent as fast as possible, and the latency
    mostly depends on --outstanding. With --rate, the latency begins when an entry is due, so a stall shows in
    every entry that it delays; `missed` counts entries that were due and never sent. CPU and memory are those
    of this process, and of bookies on this machine.
    """
    wanted = parse_new_ledger(
        ensemble, write_quorum, ack_quorum, digest, CREATOR, None, read_password(password_file)
    )
    load = Load.parse(entries, seconds, outstanding, batch, rate)
    with show_events() as progress:
        row, latencies = run(
            measure_writes(
                metadata_uri_to_change(),
                wanted,
                size,
                load,
                load.warm_up(warmup),
                ledgers,
                keep,
                progress=progress,
            ),
            busy=True,
        )
    if hdr_out is not None:
        write_hdr(hdr_out, latencies)
    emit_result("BenchWrite", row, _COLUMNS)
