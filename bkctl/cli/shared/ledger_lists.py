"""Handles an empty list of ledgers, which a pipeline produces when its first command selects nothing."""

from collections.abc import Sequence

import typer

from bkctl.cli.arguments import parse_ledger_ids
from bkctl.cli.confirm import note, preview
from bkctl.cli.render import Column, emit
from bkctl.types import LedgerId


def report_empty_list(kind: str, columns: Sequence[Column]) -> None:
    """Print the result of a command that has received no ledgers, so that `-o json` is still a document."""
    preview("changes nothing, because stdin has no ledger ids")
    note("stdin has no ledger ids; nothing to do")
    emit(kind, [], columns, empty="")


def selected_ledgers(words: Sequence[str] | None) -> list[LedgerId]:
    """Parse the values of a --ledger option, without which a command works on all ledgers.

    If the option is given but stdin has no ids, the command ends successfully, because an empty selection
    must not be taken for all ledgers.
    """
    ledger_ids = parse_ledger_ids(words or ())
    if words and not ledger_ids:
        report_empty_list("LedgerList", [Column("ledger_id")])
        raise typer.Exit
    return ledger_ids
