"""Handles an empty list of ids, which a pipeline produces when its first command selects nothing."""

import sys
from collections.abc import Sequence
from dataclasses import replace

import typer

from bkctl.cli.arguments import parse_ledger_ids
from bkctl.cli.confirm import note, preview
from bkctl.cli.options import global_options
from bkctl.cli.render import Column, RowWriter
from bkctl.types import LedgerId


def report_empty_list(kind: str, noun: str = "ledger ids") -> None:
    """Print the result of a command that has received no `noun`, so that `-o json` is still a document."""
    preview(f"changes nothing, because stdin has no {noun}")
    note(f"stdin has no {noun}; nothing to do")
    # --columns, --filter and --sort may name columns that only the rows of a real result have.
    options = replace(global_options(), columns=(), filters=(), sort=None, no_headers=True)
    RowWriter(kind, [Column("name")], options, stream=sys.stdout, empty="").end()


def selected_ledgers(words: Sequence[str] | None) -> list[LedgerId]:
    """Parse the values of a --ledger option, without which a command works on all ledgers.

    If the option is given but stdin has no ids, the command ends successfully, because an empty selection
    must not be taken for all ledgers.
    """
    ledger_ids = parse_ledger_ids(words or ())
    if words and not ledger_ids:
        report_empty_list("LedgerList")
        raise typer.Exit
    return ledger_ids
