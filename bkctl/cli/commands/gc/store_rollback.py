"""`bkctl gc accept-store|release`: recover after the metadata store was rolled back to an older state."""

from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any

from bkctl.cli.confirm import check_confirmation, confirm_change, confirm_destruction, confirm_option, note
from bkctl.cli.description import emit_sentences
from bkctl.cli.dry_run import metadata_uri_to_plan, precondition
from bkctl.cli.event_loop import run
from bkctl.cli.options import is_dry_run
from bkctl.cli.render import Column, Row, emit, screen_limit
from bkctl.cli.run_admin import run_admin, run_on_store
from bkctl.cli.shared.admin_calls import AllBookies, Bookies, collect_rows
from bkctl.cli.shared.bookie_options import ConfFile
from bkctl.cli.shared.erasure import AcceptLoss
from bkctl.cli.traits import Traits
from bkctl.errors import RefusedError
from bkctl.operations.bookies import control, gc
from bkctl.runtime.advice import Command
from bkctl.runtime.text import count_of, format_range
from bkctl.types import BookieId

if TYPE_CHECKING:
    from bkctl.admin.http.client import HttpAdminClient
    from bkctl.admin.rpc.client import AdminClient
    from bkctl.metadata.store import MetadataStore

_RANGES_MAX = 20  # on a terminal or in a prompt


def _ranges(ledger_ids: Iterable[int], limit: int = _RANGES_MAX) -> str:
    """Format ascending ids as `1-3, 7`."""
    ranges: list[list[int]] = []
    for ledger_id in ledger_ids:
        if ranges and ranges[-1][1] == ledger_id - 1:
            ranges[-1][1] = ledger_id
        else:
            ranges.append([ledger_id, ledger_id])
    shown = [format_range(first, last) for first, last in ranges[:limit]]
    return ", ".join(shown + ["..."] * (len(ranges) > limit))


_ACCEPT_COLUMNS = [Column("refusing_bookies"), Column("accepted"), Column("next_ledger_id")]
_RELEASE_COLUMNS = [
    Column("bookie_id"),
    Column("retained"),
    Column("ledger_ids", text=lambda ledger_ids: _ranges(ledger_ids, screen_limit(_RANGES_MAX))),
    Column("released"),
    Column("error"),
]


@Traits(
    changes=True,
    prompts=True,
    dry_run="Only show which bookies have refused the store.",
    one_row=True,
    columns=lambda: _ACCEPT_COLUMNS,
)
def accept_store(
    conf: ConfFile = None,
) -> None:
    """Let bookies start on a metadata store that is older than their data.

    `bkctl gc accept-store --dry-run`

    A bookie does not run on a store that was rolled back, for example to a disk snapshot. Restore the current
    store if you can. Otherwise run this command, and start the bookies again. It moves the id counter past
    the ledger ids in use, and deletes nothing: each bookie retains the ledgers that the store does not know
    until `bkctl gc release`. After `bkctl metadata restore` this command is not needed.
    """
    uri = metadata_uri_to_plan()
    refusing, next_ledger_id = run_on_store(uri, partial(gc.accept_older_store, dry_run=True))
    if not is_dry_run():
        confirm_change(
            f"accepts {uri} although it is older than its bookies' data ({len(refusing)} refused it):"
            " newer ledgers stay unreadable, and newer metadata of the other ledgers is lost"
        )
        _, next_ledger_id = run_on_store(uri, gc.accept_older_store, recorded=False)
    row = {"refusing_bookies": refusing, "accepted": not is_dry_run(), "next_ledger_id": next_ledger_id}
    emit_sentences("GcAcceptedStore", [row], _ACCEPT_COLUMNS, _acceptance_sentence)
    if not is_dry_run():
        note(
            f"start the bookies; '{Command('gc release --all --dry-run')}' then lists the ledgers that they "
            "retain"
        )


@Traits(
    changes=True,
    prompts=True,
    dry_run="Only list the retained ledgers.",
    columns=lambda: _RELEASE_COLUMNS,
    calls_bookies=True,
)
def release(
    bookies: Bookies = None,
    conf: ConfFile = None,
    all_bookies: AllBookies = False,
    confirmed: Annotated[str | None, confirm_option("COUNT", "the number of replicas to delete")] = None,
    accept_loss: AcceptLoss = False,
) -> None:
    """Delete the retained ledgers that the metadata store does not know.

    `bkctl gc release --all --dry-run`
    `bkctl gc release b1:3181 --confirm 12`

    After `metadata restore`, `gc accept-store` or `disk online --keep-data`, a bookie neither serves nor
    deletes such ledgers. It serves them again after the restore of a newer backup that has them. If `undo`
    has brought one back, this command makes the bookie serve it. Deleting the others cannot be undone.

    If an existing ledger has the id of a retained one, the retained entries may be its own. The command then
    verifies that ledger first, and exits with 4 if a replica is bad, unless you add --accept-loss.
    """
    uri = metadata_uri_to_plan(stored=False)
    call = partial(control.call_bookie, call_grpc=_retained, call_http=_java_retained)
    answers = run(collect_rows(uri, bookies, conf, call, everyone=all_bookies))
    retaining = [row for row in answers.rows if row.get("retained")]
    retained = {row["bookie_id"]: row["ledger_ids"] for row in retaining}
    if retained and not accept_loss:
        with precondition():
            _verify_existing_ledgers(uri, retained)
    count = sum(row["retained"] for row in retaining)
    if retaining:
        with precondition():
            run_on_store(uri, gc.require_deletions_allowed)
    if retaining and is_dry_run():
        with precondition():
            check_confirmation(what="the number of replicas", expected=str(count), given=confirmed)
    elif retaining:
        ledger_ids = sorted({ledger_id for row in retaining for ledger_id in row["ledger_ids"]})
        confirm_destruction(
            f"permanently deletes the entries of ledgers {_ranges(ledger_ids)}, which the metadata store does"
            f" not know ({count_of(count, 'replica')} on {count_of(len(retaining), 'bookie')})",
            what="the number of replicas",
            expected=str(count),
            given=confirmed,
        )
        run_on_store(uri, partial(_release_all, retaining=retaining))
    rows = [{**row, "released": not is_dry_run() and bool(row.get("retained"))} for row in answers.rows]
    emit("GcRetainedList", rows, _RELEASE_COLUMNS)
    answers.finish()


def _verify_existing_ledgers(uri: str, retained: Mapping[BookieId, Sequence[int]]) -> None:
    """Raise RefusedError if an existing ledger may need the entries that are retained under its id."""
    in_use = run_on_store(uri, partial(gc.ids_in_use, retained=retained))
    if (
        in_use
        and not run_admin(uri, lambda admin, progress: admin.verify_ledgers(in_use, progress=progress)).ok
    ):
        raise RefusedError(
            f"nothing was deleted, because existing ledgers with retained ids ({_ranges(in_use)}) have bad or"
            f" unchecked replicas; check them with '{Command('ledger verify')}', or add --accept-loss"
        )


async def _release_all(store: "MetadataStore", retaining: list[Row]) -> None:
    from bkctl.runtime.tasks import for_each

    async def release_one(row: Row) -> None:
        await gc.release_ledgers(store, bookie_id=row["bookie_id"], count=row["retained"])

    await for_each(release_one, retaining, control.CALLS_AT_ONCE, finish_started=True)


async def _retained(admin: "AdminClient") -> dict[str, Any]:
    found = await admin.retained_ledgers()
    return {"retained": found.count, "ledger_ids": list(found.ledger_ids)}


async def _java_retained(_java: "HttpAdminClient") -> dict[str, Any]:
    return {"retained": 0, "ledger_ids": []}


def _acceptance_sentence(row: Row) -> str:
    refusing = ", ".join(row["refusing_bookies"]) or "no bookie"
    verb = "accepted" if row["accepted"] else "would accept"
    next_id = "" if row["next_ledger_id"] is None else f"; the next ledger id is {row['next_ledger_id']}"
    return f"{verb} the metadata store, which {refusing} rejected{next_id}"
