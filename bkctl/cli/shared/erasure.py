"""Asks for the consent to delete a stopped bookie's entries."""

from typing import Annotated

import typer

from bkctl.cli import confirm
from bkctl.errors import RefusedError
from bkctl.runtime.advice import Command

AcceptLoss = Annotated[
    bool, typer.Option("--accept-loss", help="Let --confirm delete entries that no running bookie has.")
]


def confirm_erasure(
    plan: str, bookie_id: str, loses_entries: bool, *, confirmed: str | None, accept_loss: bool
) -> None:
    """Raise RefusedError unless the user agrees. --confirm alone does not cover a loss."""
    if loses_entries and confirmed is not None and not accept_loss:
        raise RefusedError(
            f"nothing was deleted, because this {plan}; check the cluster with '{Command('health')}', "
            f"start and decommission {bookie_id}, or add --accept-loss"
        )
    if loses_entries and confirmed == bookie_id:
        confirm.note(f"warning: this {plan}")
    confirm.confirm_destruction(plan, what="the bookie id", expected=bookie_id, given=confirmed)
