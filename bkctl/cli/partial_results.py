"""Lets a command print the result of a `PartialResultError` before it exits with 9."""

from collections.abc import Awaitable

import typer

from bkctl.cli.confirm import note
from bkctl.cli.exit_codes import ExitCode
from bkctl.errors import PartialResultError


async def accept_partial[T](call: Awaitable[T]) -> tuple[T, PartialResultError | None]:
    """Return the result of a call, and the error for `exit_if_partial` if it is incomplete."""
    try:
        return await call, None
    except PartialResultError as error:
        return error.result, error


def exit_if_partial(error: PartialResultError | None, advice: str = "") -> None:
    """Report what the printed result leaves out, and exit with 9."""
    if error is not None:
        note(str(error), despite_quiet=True)
        if advice:
            note(advice)
        raise typer.Exit(ExitCode.PARTIAL)
