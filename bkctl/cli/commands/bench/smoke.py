"""`bkctl bench smoke`: writes a ledger, reads it back, and deletes it."""

from typing import Annotated

import typer

from bkctl.bench.smoke import run_smoke_test
from bkctl.cli.arguments import AckQuorumSize, EnsembleSize, WriteQuorumSize, parse_new_ledger
from bkctl.cli.commands.bench.rows import CREATOR, decimal
from bkctl.cli.context import metadata_uri_to_change
from bkctl.cli.description import emit_sentences
from bkctl.cli.event_loop import run
from bkctl.cli.operation_events import show_notice
from bkctl.cli.render import Column, Row
from bkctl.cli.shared.ledger_rows import quorums_text
from bkctl.cli.traits import Traits
from bkctl.runtime.text import count_of

_COLUMNS = [
    Column("ledger_id"),
    Column("entries"),
    Column("last_entry_id"),
    Column("write_seconds", text=decimal),
    Column("read_seconds", text=decimal),
    Column("ensemble_size"),
    Column("write_quorum_size"),
    Column("ack_quorum_size"),
    Column("digest", wide=True),
    Column("started_at", wide=True),
]


@Traits(changes=True, dry_run=None, one_row=True, columns=lambda: _COLUMNS)
def smoke(
    entries: Annotated[
        int, typer.Option("--entries", "-n", min=1, metavar="N", help="Number of entries, of 100 bytes.")
    ] = 1000,
    ensemble: EnsembleSize = None,
    write_quorum: WriteQuorumSize = None,
    ack_quorum: AckQuorumSize = None,
) -> None:
    """Check that a ledger can be written and read back: `bkctl bench smoke`.

    Every entry is compared with what was written. The ledger is deleted at the end.
    """
    wanted = parse_new_ledger(ensemble, write_quorum, ack_quorum, "crc32c", CREATOR, None, None)
    emit_sentences(
        "BenchSmoke",
        [run(run_smoke_test(metadata_uri_to_change(), wanted, entries, progress=show_notice))],
        _COLUMNS,
        _sentence,
    )


def _sentence(row: Row) -> str:
    written = f"wrote {count_of(row['entries'], 'entry')} with E/Qw/Qa {quorums_text(row)}"
    read = f"read them in {row['read_seconds']:.2f} s"
    return f"ledger {row['ledger_id']}: {written} in {row['write_seconds']:.2f} s, and {read}"
