"""Adds command-line advice to errors. The library omits it, because it is of no use to a program."""

import contextlib
from collections.abc import Iterator

from bkctl.cli.exit_codes import ExitCode, exit_code_of
from bkctl.errors import (
    BkctlError,
    BookKeeperError,
    LedgerFencedError,
    NoSuchLedgerOnMetadataServerError,
    NotEnoughBookiesError,
)
from bkctl.types import LedgerId


@contextlib.contextmanager
def suggest_diagnosis(ledger_id: LedgerId) -> Iterator[None]:
    """Suggest `ledger diagnose` if the block fails because too few of the ledger's bookies respond."""
    try:
        yield
    except BookKeeperError as error:
        if exit_code_of(error) == ExitCode.UNREACHABLE:
            error.add_note(f"why: bkctl ledger diagnose {ledger_id}")
        raise


def next_step(error: BkctlError) -> str:
    """Return the advice to append to the message of `error`, or an empty string."""
    if notes := getattr(error, "__notes__", None):
        return f"; {notes[0]}"
    if isinstance(error, NotEnoughBookiesError):
        return "; see 'bkctl bookie list'"
    if isinstance(error, LedgerFencedError):
        return "; the ledger is fenced, so continue in a new one"
    if isinstance(error, NoSuchLedgerOnMetadataServerError):
        from bkctl.operations.metadata.undo_records import list_undo_records

        if any("delete" in run.command for run in list_undo_records()):
            return "; if it was deleted by mistake: bkctl undo list"
    return ""
