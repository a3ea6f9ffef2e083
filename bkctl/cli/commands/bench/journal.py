"""`bkctl bench journal`: measures a bookie's journal alone, in a directory of this machine."""

from pathlib import Path
from typing import Annotated

import typer

from bkctl.bench.journal import JournalLoad, measure_journal, scratch_directory
from bkctl.cli import quantities
from bkctl.cli.commands.bench.options import Entries
from bkctl.cli.commands.bench.rows import columns
from bkctl.cli.progress import counting_progress
from bkctl.cli.render import Row, emit
from bkctl.cli.traits import Traits
from bkctl.errors import BadInputError

_SIZES = [100, 1024, 65536]
_OUTSTANDING = [1, 1000]

_COLUMNS = columns(
    "per_s",
    "cpu_us_per_entry",
    ("outstanding", "appends_per_sync", "sync_p50_ms", "sync_p99_ms", "sync_max_ms", "write_p50_ms"),
    name="name",
)


@Traits(changes=True, dry_run=None, read_only=False, cluster=False, columns=lambda: _COLUMNS, timeout=True)
def journal(
    directory: Annotated[
        Path,
        typer.Argument(metavar="DIR", help="Directory to measure in. Its new files are deleted at the end."),
    ],
    size: Annotated[
        list[int] | None,
        typer.Option(
            "--size",
            click_type=quantities.size(0, 5 << 20),
            metavar="SIZE",
            help="Entry size. Repeatable. Default: 100, 1024, 65536.",
        ),
    ] = None,
    outstanding: Annotated[
        list[int] | None,
        typer.Option(
            "--outstanding",
            min=1,
            max=100_000,
            metavar="N",
            help="Appends in flight. Repeatable. Default: 1, 1000.",
        ),
    ] = None,
    entries: Entries = None,
    seconds: Annotated[
        float,
        typer.Option(
            "--seconds",
            click_type=quantities.duration(0.1, 3600),
            metavar="DURATION",
            help="Duration of each measurement.",
        ),
    ] = 2.0,
    alignment: Annotated[
        int,
        typer.Option(
            "--alignment",
            click_type=quantities.size(512, 1 << 20),
            metavar="SIZE",
            help="journalAlignmentSize.",
        ),
    ] = 512,
) -> None:
    """Measure a disk with a journal's workload: `bkctl bench journal /mnt/journal --size 1024 -o json`.

    There is one row for each size and number of outstanding appends. The latency of an append includes the
    sync that covers it; `sync_` is the time of fdatasync alone. Existing files in the directory are not
    touched. Stop any bookie that uses the disk, because it would distort the results.
    """
    if alignment % 512:
        raise BadInputError(f"--alignment {alignment} is not a multiple of 512")
    sizes, windows = size or _SIZES, outstanding or _OUTSTANDING
    with scratch_directory(directory) as scratch:
        rows: list[Row] = []
        with counting_progress("journal", "appends", len(sizes) * len(windows) * seconds) as counted:
            for entry_bytes in sizes:
                for window in windows:
                    done_s = len(rows) * seconds

                    def shown(passed_s: float, count: int, done_s: float = done_s) -> None:
                        counted(done_s + min(passed_s, seconds), count)

                    load = JournalLoad(entry_bytes, window, entries, None if entries else seconds, alignment)
                    rows.append(measure_journal(scratch, load, shown))
    emit("BenchJournalList", rows, _COLUMNS)
