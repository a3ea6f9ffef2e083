"""`bkctl bench tail`: measures the time from append to delivery, to a reader that follows the ledger."""

from typing import Annotated

import typer

from bkctl.bench.load import Load, write_hdr
from bkctl.bench.tail import measure_tailing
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
from bkctl.cli.commands.bench.options import Entries, HdrOut, Seconds, Size, WarmUp
from bkctl.cli.commands.bench.rows import CREATOR, LEDGER_KEYS, columns, emit_result
from bkctl.cli.context import metadata_uri_to_change
from bkctl.cli.event_loop import run
from bkctl.cli.operation_events import show_events
from bkctl.cli.traits import Traits

_OUTSTANDING = 2000

_COLUMNS = columns(
    "deliveries_per_s",
    "cpu_us_per_delivery",
    (*LEDGER_KEYS, "rate", "missed", "warmup_entries", "add_p50_ms", "add_p99_ms", "add_max_ms"),
)


@Traits(changes=True, dry_run=None, one_row=True, columns=lambda: _COLUMNS)
def tail(
    size: Size = 1024,
    entries: Entries = None,
    seconds: Seconds = 10.0,
    rate: Annotated[
        float,
        typer.Option(
            "--rate",
            click_type=quantities.count_rate(0.1, 10_000_000),
            metavar="N/s",
            help="Entries per second.",
        ),
    ] = 1000.0,
    lac_interval_ms: Annotated[
        int,
        typer.Option(
            "--lac-interval-ms",
            click_type=quantities.whole_duration("ms", 60_000),
            metavar="DURATION",
            help="Send an explicit LAC after this idle time; 0 disables it. "
            "A number without a unit is in milliseconds.",
        ),
    ] = 0,
    warmup: WarmUp = None,
    hdr_out: HdrOut = None,
    ensemble: EnsembleSize = None,
    write_quorum: WriteQuorumSize = None,
    ack_quorum: AckQuorumSize = None,
    digest: Digest = "crc32c",
    password_file: PasswordFile = None,
) -> None:
    """Measure the latency from writer to tailing reader: `bkctl bench tail --rate 500 --seconds 5`.

    The latency is measured from the time at which an entry is due until the reader receives it. The reader
    runs in this process, with separate connections. It can deliver an entry only after the next one has
    confirmed it, so at low rates the latency is about the interval between two entries. The `add_` columns
    are the writer's latencies. The ledger is deleted at the end.
    """
    wanted = parse_new_ledger(
        ensemble, write_quorum, ack_quorum, digest, CREATOR, None, read_password(password_file)
    )
    load = Load.parse(entries, seconds, _OUTSTANDING, None, rate)
    with show_events() as progress:
        row, latencies = run(
            measure_tailing(
                metadata_uri_to_change(),
                wanted,
                size,
                load,
                load.warm_up(warmup),
                lac_interval_ms,
                progress=progress,
            ),
            busy=True,
        )
    if hdr_out is not None:
        write_hdr(hdr_out, latencies)
    emit_result("BenchTail", row, _COLUMNS)
