"""`bkctl ledger owner`: shows the owner of a ledger, and whether the owner still uses it."""

from collections.abc import AsyncIterator, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING

from bkctl.cli.arguments import LedgerArguments
from bkctl.cli.context import metadata_store, metadata_uri
from bkctl.cli.description import emit_sentences
from bkctl.cli.event_loop import run
from bkctl.cli.render import Column, Row
from bkctl.cli.shared.id_lists import exit_if_failed, listed_ledgers
from bkctl.cli.shared.ledger_rows import STREAM_COLUMNS, owner_fields, with_stream
from bkctl.cli.shared.pulsar_stores import ExtraStores, open_catalogue
from bkctl.errors import BkctlError
from bkctl.pulsar.owners import indexed_to, owner_of
from bkctl.runtime.tasks import map_concurrently
from bkctl.types import LedgerId, LedgerMetadata

if TYPE_CHECKING:
    from bkctl.metadata.store import MetadataStore

_READS_AT_ONCE = 64
_COLUMNS = [
    Column("ledger_id"),
    Column("owner"),
    Column("in_use"),
    Column("component", wide=True),
    Column("topic", wide=True),
    Column("subscription", wide=True),
    *STREAM_COLUMNS,
]


def owner(ledgers: LedgerArguments, also: ExtraStores = None) -> None:
    """Show the stream, or the Pulsar topic, cursor or schema, that owns a ledger.

    `bkctl ledger owner 42`
    `bkctl ledger list --state open -o name | bkctl ledger owner -`
    `bkctl ledger owner 42 --also zk:zk9:2181`

    `in_use` shows whether the owner still references the ledger. It is empty if that is unknown, or if the
    owner may use the ledger without a reference. If a Pulsar cluster with another metadata store uses these
    bookies, specify that store with '--also'.

    Exit code 9: some ledgers could not be checked.
    """
    ledger_ids = listed_ledgers(ledgers, "LedgerOwnerList")
    rows, errors = run(_owners(metadata_uri(), ledger_ids, also))
    if len(ledger_ids) > 1 or not errors:
        emit_sentences("LedgerOwnerList", rows, _COLUMNS, _sentence)
    exit_if_failed(errors, len(ledger_ids), map(str, errors))


async def _owners(
    uri: str, ledger_ids: Sequence[LedgerId], also: Sequence[str] | None
) -> tuple[list[Row], list[BkctlError]]:
    from bkctl.streams.owners import stream_owners

    async with metadata_store(uri) as store:
        found = [item async for group in store.ledgers.read_many(ledger_ids) for item in group]
        known = {i: each for i, each in found if isinstance(each, LedgerMetadata)}
        errors: list[BkctlError] = [each for _, each in found if not isinstance(each, LedgerMetadata)]
        of_pulsar = {i: each for i, each in known.items() if owner_of(each.custom_metadata) is not None}
        streams = await stream_owners(store.tree, store.root, known)
        in_use: dict[LedgerId, bool | None] = dict.fromkeys(streams, True)
        try:
            if of_pulsar:  # other ledgers need no client and no Pulsar metadata
                async for ledger_id, answer in _in_use(store, also, of_pulsar):
                    if isinstance(answer, BkctlError):
                        errors.append(answer)
                    else:
                        in_use[ledger_id] = answer
        except BkctlError as error:
            errors.append(error)
    rows: list[Row] = [
        with_stream({"ledger_id": i, "in_use": in_use.get(i), **owner_fields(each)}, streams.get(i))
        for i, each in known.items()
    ]
    return rows, errors


async def _in_use(
    store: "MetadataStore", also: Sequence[str] | None, ledgers: Mapping[LedgerId, LedgerMetadata]
) -> AsyncIterator[tuple[LedgerId, bool | BkctlError | None]]:
    """Yield whether each ledger's owner references it, or the error of the check."""
    from bkctl.client.bookkeeper import client_over
    from bkctl.pulsar.open_ledgers import newest_positions
    from bkctl.pulsar.reference_check import ReferenceChecker
    from bkctl.pulsar.unknown_metadata import ignore, reject

    async with (
        client_over(store) as client,
        open_catalogue(store, also) as catalogue,
    ):
        lenient, strict = (
            ReferenceChecker(catalogue.with_handler(each), partial(newest_positions, client, on_unknown=each))
            for each in (ignore, reject)
        )

        async def ask(ledger_id: LedgerId) -> bool | BkctlError | None:
            about = ledgers[ledger_id].custom_metadata
            owner = owner_of(about)
            assert owner is not None
            try:  # a reference counts despite unknown fields, but its absence does not
                return await lenient.is_referenced(owner, ledger_id) or await strict.is_referenced(
                    owner, ledger_id, indexed_to=indexed_to(about)
                )
            except BkctlError as error:
                return error

        for item in zip(ledgers, await map_concurrently(ask, ledgers, _READS_AT_ONCE), strict=True):
            yield item


def _sentence(row: Row) -> str:
    use = {True: "; in use", False: "; no longer in use", None: ""}[row["in_use"]]
    return f"ledger {row['ledger_id']}: {row['owner'] or 'no known owner'}{use}"
