"""The options that the benchmarks share."""

import os
from pathlib import Path
from typing import Annotated

import click
import typer

from bkctl.cli import quantities
from bkctl.errors import BadInputError
from bkctl.filters.quantities import parse_duration_s
from bkctl.runtime.paths import is_directory, path_exists


class _WarmUp(click.ParamType):  # type: ignore[type-arg] # not generic before Click 8.4
    """Passes a number of entries on, and converts a duration to the seconds that `Load.warm_up` reads."""

    name = "warm-up"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        try:
            return f"{parse_duration_s(value, bare_unit=None):.6f}s"
        except BadInputError:
            return value


def _check_output_file(path: Path | None) -> Path | None:
    """Reject a file that could not be written after the measurement."""
    if path is not None and not is_directory(path.parent):
        raise BadInputError(f"cannot write {path}: there is no directory {path.parent}")
    if path is not None and (
        is_directory(path) or not os.access(path if path_exists(path) else path.parent, os.W_OK)
    ):
        raise BadInputError(f"cannot write {path}: {'it is a directory' if is_directory(path) else 'denied'}")
    return path


Size = Annotated[
    int,
    typer.Option(
        "--size", click_type=quantities.size(0, 5 << 20), metavar="SIZE", help="Payload size of each entry."
    ),
]
Batch = Annotated[
    int | None,
    typer.Option(
        "--batch", min=1, metavar="N", help="Entries in a batch. Default: a tenth of --outstanding."
    ),
]
Outstanding = Annotated[
    int, typer.Option("--outstanding", min=1, metavar="N", help="Maximum number of entries in flight.")
]
Seconds = Annotated[
    float,
    typer.Option(
        "--seconds", click_type=quantities.duration(0.1), metavar="DURATION", help="Duration of the run."
    ),
]
Entries = Annotated[
    int | None,
    typer.Option("-n", "--entries", min=1, metavar="N", help="Number of entries, instead of --seconds."),
]
WarmUp = Annotated[
    str | None,
    typer.Option(
        "--warmup",
        metavar="N|DURATION",
        click_type=_WarmUp(),
        help="Warm up for N entries (10000) or a time (2s).",
    ),
]
HdrOut = Annotated[
    Path | None,
    typer.Option(
        "--hdr-out",
        callback=_check_output_file,
        metavar="FILE",
        help="Write the latencies to a file for HdrHistogram's plotter.",
    ),
]
