"""Describes and checks the ledgers that a command changes, runs the change, and reports its failures."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import TYPE_CHECKING

from bkctl.cli.context import client_to_change
from bkctl.cli.event_loop import run
from bkctl.cli.next_steps import suggest_diagnosis
from bkctl.cli.operation_events import show_events
from bkctl.cli.options import global_options
from bkctl.cli.render import Column
from bkctl.cli.shared.id_lists import exit_if_failed
from bkctl.cli.shared.ledger_rows import STREAM_COLUMNS
from bkctl.errors import BkctlError
from bkctl.operations.progress import ProgressCallback
from bkctl.runtime.advice import Command
from bkctl.runtime.text import count_of
from bkctl.types import LedgerId

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper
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


def run_on_client[T](
    uri: str, operation: "Callable[[BookKeeper, ProgressCallback], Awaitable[T]]", *, busy: bool = False
) -> T:
    """Run an operation on one client, so that all its changes share an undo record."""

    async def in_session() -> T:
        async with client_to_change(uri) as client:
            with show_events() as progress:
                return await operation(client, progress)

    return run(in_session(), busy=busy)


def raise_failures(outcomes: Mapping[LedgerId, object]) -> None:
    """Raise the error of the only ledger, or exit with code 9 if some of several ledgers have failed."""
    errors = {ledger_id: each for ledger_id, each in outcomes.items() if isinstance(each, BkctlError)}
    if not errors:
        return
    first = next(iter(errors))
    summary = f"failed for {describe_list(list(errors))}; why: {Command('ledger diagnose', first)}"
    with suggest_diagnosis(first):
        exit_if_failed(list(errors.values()), len(outcomes), [summary])
