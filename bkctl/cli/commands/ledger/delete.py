"""`bkctl ledger delete`: deletes ledgers, and nodes that are not ledgers."""

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli import confirm
from bkctl.cli.arguments import expand_list, parse_ledger_id
from bkctl.cli.commands.ledger.targets import NAMED_STREAM, describe_list, describe_target, require_any
from bkctl.cli.confirm import confirm_option
from bkctl.cli.context import metadata_uri_to_change
from bkctl.cli.description import emit_sentences
from bkctl.cli.dry_run import predict_failures
from bkctl.cli.options import is_dry_run
from bkctl.cli.render import Column, Row
from bkctl.cli.run_admin import run_admin
from bkctl.cli.shared import ledger_sentences
from bkctl.cli.shared.id_lists import exit_if_failed, report_empty_list
from bkctl.cli.shared.ledger_rows import with_stream
from bkctl.cli.shared.undo_time import UNDO_TIME, note_how_to_undo
from bkctl.cli.standard_input import STDIN
from bkctl.cli.traits import Traits
from bkctl.errors import BkctlError, RefusedError
from bkctl.operations.files import require_new_file
from bkctl.runtime.text import count_of, format_bytes
from bkctl.types import LedgerId

if TYPE_CHECKING:
    from bkctl.operations.ledgers.impact import LedgerImpact


class _TargetColumn(Column):
    """Shows a ledger id, or the path of a node that is not a ledger."""

    @property
    def value_type(self) -> None:
        return None


_DELETION_COLUMNS = [_TargetColumn("ledger_id"), Column("state"), Column("error"), *NAMED_STREAM]


@Traits(changes=True, prompts=True, columns=lambda: _DELETION_COLUMNS)
def delete(
    ledgers: Annotated[
        list[str],
        typer.Argument(
            metavar="LEDGER...",
            help="Ledger ids; - reads them from stdin. A path deletes a node that is in the ledger"
            " hierarchy but is not a ledger.",
        ),
    ],
    confirmed: Annotated[str | None, confirm_option("COUNT", "the number of ledgers")] = None,
    undo_file: Annotated[
        Path | None,
        typer.Option("--undo-file", metavar="FILE", help="Also write the undo record to this new file."),
    ] = None,
    accept_loss: Annotated[
        bool, typer.Option("--accept-loss", help="Also delete ledgers that a stream or topic still uses.")
    ] = False,
) -> None:
    """Delete ledgers.

    `bkctl ledger delete 42 43 --confirm 2`
    `bkctl ledger delete 42 --undo-file 42.undo`

    'bkctl undo' can restore a ledger for 10 minutes; 'bkctl undo apply --help' names the exceptions. With
    --undo-file, it can do so on another machine or as another user.

    Nothing is deleted if a stream, or a Pulsar topic in the same metadata store, still uses one of the
    ledgers. To remove old records of a stream, use 'bkctl log truncate'.

    Exit code 4: a ledger is in use; 9: some ledgers could not be deleted.
    """
    if undo_file is not None:
        require_new_file(undo_file)
    wanted = [word if word.startswith("/") else parse_ledger_id(word) for word in expand_list(ledgers)]
    ledger_ids = list(dict.fromkeys(wanted))
    if not ledger_ids:
        report_empty_list("LedgerDeletion")
        return
    uri = metadata_uri_to_change()
    plan = run_admin(
        uri,
        lambda admin, progress: admin.plan_ledger_deletion(
            ledger_ids, accept_loss=accept_loss, progress=progress
        ),
    )
    if plan.corrupt and STDIN in ledgers:  # `ledger list -o name` prints ids that its table does not show
        raise RefusedError(
            f"nothing was deleted, because the metadata of {describe_list(plan.corrupt)} is corrupt; remove"
            " such ledgers from the list on stdin, or delete them by giving their ids as arguments"
        )
    impact = plan.impact
    if confirmed is None:
        require_any(impact, len(ledger_ids))
    predict_failures(impact.missing, len(ledger_ids))
    if is_dry_run() and len(impact.missing) < len(ledger_ids):
        confirm.note(UNDO_TIME)
    confirm.confirm_destruction(
        f"deletes {describe_list(ledger_ids)} with all entries{_describe_contents(impact)}{impact.users}",
        what="the number of ledgers",
        expected=str(len(ledger_ids)),
        given=confirmed,
        also_typed=("the ledger's id", str(ledger_ids[0])) if _is_one_ledger(ledger_ids) else None,
        changes=(describe_target(target, impact) for target in ledger_ids),
    )
    result = run_admin(
        uri, lambda admin, progress: admin.delete_ledgers(plan, undo_file=undo_file, progress=progress)
    )
    rows = [_deletion_row(target, result.errors.get(target), impact) for target in ledger_ids]
    errors = list(result.errors.values())
    emit_sentences("LedgerDeletion", rows, _DELETION_COLUMNS, ledger_sentences.deleted)
    if result.deleted:
        note_how_to_undo(result.undo_record)
    exit_if_failed(errors, len(ledger_ids))


def _is_one_ledger(targets: Sequence[LedgerId | str]) -> bool:
    return len(targets) == 1 and not isinstance(targets[0], str)


def _deletion_row(target: LedgerId | str, error: BkctlError | None, impact: "LedgerImpact") -> Row:
    state, reason = ("ok", None) if error is None else ("error", str(error))
    stream = None if isinstance(target, str) else impact.streams.get(target)
    return with_stream({"ledger_id": target, "state": state, "error": reason}, stream)


def _describe_contents(impact: "LedgerImpact") -> str:
    parts = [f"{count_of(impact.entries, 'entry')}, {format_bytes(impact.length)}"] if impact.entries else []
    if impact.unclosed:
        parts.append(f"{impact.unclosed:,} not closed, so a writer may be active")
    return f" ({'; '.join(parts)})" if parts else ""
