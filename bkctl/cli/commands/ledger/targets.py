"""Describes and checks the ledgers that a command is about to change."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from bkctl.cli.options import global_options
from bkctl.cli.render import Column
from bkctl.cli.shared.ledger_rows import STREAM_COLUMNS
from bkctl.runtime.text import count_of
from bkctl.types import LedgerId

if TYPE_CHECKING:
    from bkctl.operations.ledgers.impact import LedgerImpact

NAMED_STREAM = [Column("stream"), *STREAM_COLUMNS[1:]]


def describe_list(targets: Sequence[LedgerId | str]) -> str:
    shown = ", ".join(map(str, targets[:5])) + (", …" if len(targets) > 5 else "")
    return f"{count_of(len(targets), 'ledger')} ({shown})"


def describe_target(target: LedgerId | str, impact: "LedgerImpact") -> str:
    if isinstance(target, str):
        return f"node {target}"
    owner = impact.streams.get(target)
    return f"ledger {target}" + ("" if owner is None else f" of {owner.text}")


def require_any(impact: "LedgerImpact", count: int) -> None:
    """Fail instead of prompting if none of the `count` ledgers exists."""
    if not global_options().yes and len(impact.missing) == count:
        raise impact.missing[0]
