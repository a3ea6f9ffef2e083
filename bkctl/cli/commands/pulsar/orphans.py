"""`bkctl pulsar orphans|missing`: finds unreferenced ledgers, and references to missing ledgers."""

import asyncio
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Annotated, NamedTuple

import typer

from bkctl.cli.confirm import note
from bkctl.cli.context import metadata_uri
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import global_options
from bkctl.cli.progress import progress
from bkctl.cli.render import Column, Row, RowWriter
from bkctl.cli.shared.ledger_rows import SkippedLedgers
from bkctl.cli.shared.pulsar_stores import ExtraStores, pulsar
from bkctl.errors import BadInputError, CorruptDataError, NoNodeError, RefusedError
from bkctl.filters.quantities import parse_duration_ms
from bkctl.runtime.text import count_of, format_bytes
from bkctl.runtime.timestamps import iso_time, now_ms
from bkctl.types import LedgerId

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.pulsar.catalogue import Catalogue
    from bkctl.pulsar.missing_ledgers import MissingSearch
    from bkctl.pulsar.orphans import OrphanSearch, UnreferencedLedger
    from bkctl.pulsar.reference_check import ReferenceChecker
    from bkctl.pulsar.references import Reference

Wait = Annotated[
    str, typer.Option("--wait", metavar="DURATION", help="Time between the two scans: 30m, 1h; at least 1m.")
]
Older = Annotated[
    str, typer.Option("--older", metavar="DURATION", help="Skip newer ledgers and topics; at least 1m.")
]
NoOthers = Annotated[
    bool,
    typer.Option(
        "--no-others",
        help="Assert that no other Pulsar cluster uses these bookies, and also list ledgers of deleted"
        " topics.",
    ),
]
TrustShards = Annotated[
    bool,
    typer.Option(
        "--trust-shards",
        help="Assert that no shard of the brokers' Oxia namespace has lost data or gone back in time.",
    ),
]

_SHORTEST_MS = 60_000  # a broker's timeout for metadata requests
_OWNERS_SHOWN = 10
_NO_RESULT = "cannot determine which ledgers are orphans"
_ORPHAN_COLUMNS = [
    Column("ledger_id"),
    Column("owner"),
    Column("state"),
    Column("size_bytes", text=format_bytes),
    Column("copies"),
    Column("ctime"),
    Column("component", wide=True),
    Column("topic", wide=True),
    Column("subscription", wide=True),
]
_MISSING_COLUMNS = [
    Column("ledger_id"),
    Column("owner"),
    Column("entries"),
    Column("size_bytes", text=format_bytes),
    Column("component", wide=True),
    Column("topic", wide=True),
    Column("subscription", wide=True),
]


def orphans(
    wait: Wait = "1h",
    older: Older = "1h",
    also: ExtraStores = None,
    no_others: NoOthers = False,
    trust_shards: TrustShards = False,
) -> None:
    """List Pulsar's ledgers that are no longer referenced.

    `bkctl pulsar orphans -o name > orphans`
    `bkctl ledger delete - --undo-file undo --confirm 42 < orphans`

    The second example deletes them if there are 42, and 'bkctl undo apply ./undo' reverts that.

    The command scans twice, an hour apart, so that it excludes ledgers that running brokers are creating or
    deleting. If any metadata is unreadable or unknown, it prints no list. It never lists ledgers of other
    applications, or of old brokers that recorded no owner.

    `bkctl pulsar orphans --also zk:zk9:2181 -o name > orphans`

    If another Pulsar cluster uses these bookies and keeps its metadata elsewhere, specify that store with
    '--also'. If Pulsar knows clusters whose metadata is not here, that option or '--no-others' is required.
    Ledgers of topics that do not exist here are listed only with '--no-others', because they may belong to a
    stopped cluster.

    An older or empty shard of Oxia makes ledgers that are in use look unreferenced, and only the namespace of
    the bookies can be checked for that. With another namespace, only the ledgers that a topic has trimmed are
    listed, unless you add '--trust-shards'.

    A compacted ledger is an orphan once its topic has been compacted again or deleted. An index of delayed
    messages is an orphan once those messages are gone.

    Exit code 4: the result would be uncertain, for example because some metadata is unknown; 9: ledgers were
    skipped, because the bookies did not report whether they are being written, or for lack of
    '--no-others' or '--trust-shards'.
    """
    writer, left_out = _writer("PulsarOrphanList", _ORPHAN_COLUMNS), SkippedLedgers()
    search = _orphans(metadata_uri(), also, no_others, trust_shards, _times(wait, older), left_out)
    found = run(search, busy=True)
    writer.write(_orphan_row(*item) for item in sorted(found.items()))
    writer.end()
    left_out.end()


def missing(wait: Wait = "1h", also: ExtraStores = None) -> None:
    """List ledgers that Pulsar references but BookKeeper lacks. Their messages are lost.

    `bkctl pulsar missing --wait 1m`

    The command scans twice, like 'bkctl pulsar orphans'. If 'bkctl undo list' shows that a bkctl command
    deleted the ledgers, 'bkctl undo apply' may restore them.

    Exit code 7: ledgers are missing; 9: none is missing, but some metadata was corrupt or unknown and could
    not be checked.
    """
    writer, left_out = _writer("PulsarMissingList", _MISSING_COLUMNS), SkippedLedgers()
    try:
        found = run(_missing(metadata_uri(), also, _times(wait, wait), left_out), busy=True)
    except CorruptDataError as error:  # its own exit code would mean that ledgers are missing
        raise RefusedError(f"cannot determine whether ledgers are missing: {error}") from error
    writer.write(_missing_row(found[each]) for each in sorted(found))
    writer.end()
    if found:
        left_out.finish()
        raise typer.Exit(ExitCode.INTEGRITY)
    left_out.end()


def _writer(kind: str, columns: Sequence[Column]) -> RowWriter:
    """Create the row writer before the search, so that an invalid column is reported immediately."""
    return RowWriter(kind, columns, global_options(), stream=sys.stdout)


class _Times(NamedTuple):
    wait_ms: int
    older_ms: int


def _times(wait: str, older: str) -> _Times:
    times = _Times(parse_duration_ms(wait), parse_duration_ms(older, bare_unit=None))
    if min(times) < _SHORTEST_MS:
        raise BadInputError(
            "a ledger that a broker is about to reference would look orphaned; use 1m or more"
        )
    return times


async def _orphans(
    uri: str,
    also: Sequence[str] | None,
    no_others: bool,
    trust_shards: bool,
    times: _Times,
    left_out: SkippedLedgers,
) -> "dict[int, UnreferencedLedger]":
    from bkctl.pulsar.open_ledgers import last_stored
    from bkctl.pulsar.orphans import OrphanSearch

    async with pulsar(uri, also, complete=True) as (client, catalogue):
        if not no_others:
            await catalogue.require_all_clusters(lambda each: client.metadata.ledgers.exists(LedgerId(each)))
        note(f"reading the topics below {', '.join(catalogue.paths) or 'no node'}")
        search = OrphanSearch(
            client.metadata.ledgers,
            catalogue,
            _usage(client, catalogue),
            partial(last_stored, client),
            young_ms=times.older_ms,
            store_ahead_ms=await _store_ahead_ms(client),
            left_out=left_out.note,
        )
        with _shown(search):
            first = await search.scan(now_ms())
        await client.metadata.shards.require_current(_NO_RESULT)
        if search.foreign:
            note(
                f"{count_of(search.foreign, 'ledger is', 'ledgers are')} not Pulsar's or without an owner, "
                "and never listed"
            )
        for owner, ledger_id in [*search.unknown_owners.items()][:_OWNERS_SHOWN]:
            note(f"among them is ledger {ledger_id}, whose owner has an unknown kind of name: {owner}")
        if not no_others:
            first = await _without_unknown_topics(search, first, left_out)
        if not trust_shards and await _has_unchecked_shards(client, catalogue):
            first = await _only_trimmed(search, first, left_out)
        if not first:
            return {}
        await _pause(times.wait_ms, f"{len(first):,} of {search.listed:,} ledgers are unreferenced")
        with _shown(search):
            found = await search.scan(now_ms(), first)
        await client.metadata.shards.require_current(_NO_RESULT)
        if found:
            note(_describe_loss(found, len(await search.of_known_topics(found))))
        return found


async def _store_ahead_ms(client: "BookKeeper") -> int:
    """Compare the store's clock with this host's, without adding a permanent node to the cluster."""
    from bkctl.metadata.clock import store_time_ms

    try:
        store_ms = await store_time_ms(client.metadata.tree, f"{client.metadata.root}/underreplication")
    except NoNodeError:  # autorecovery has never run; the wait between the scans depends on no wall clock
        return 0
    return store_ms - now_ms()


async def _without_unknown_topics(
    search: "OrphanSearch", found: "dict[int, UnreferencedLedger]", left_out: SkippedLedgers
) -> "dict[int, UnreferencedLedger]":
    known = await search.of_known_topics(found)
    if unknown := [each.owner.topic for ledger_id, each in found.items() if ledger_id not in known]:
        left_out.note(
            f"{count_of(len(unknown), 'ledger is', 'ledgers are')} left out because some topics, such as "
            f"{unknown[0]}, do not exist "
            "here: they were deleted, or belong to another Pulsar cluster; name that cluster's store with "
            "--also, or add --no-others if there is none"
        )
    return known


async def _has_unchecked_shards(client: "BookKeeper", catalogue: "Catalogue") -> bool:
    """Return whether Pulsar has topics in a sharded store in which no bookie keeps witnesses."""
    store = client.metadata
    sharded = [tree for tree in catalogue.trees if tree.sharding is not None]
    if any(tree is not store.tree for tree in sharded):
        return True
    return bool(sharded) and not await store.shards.has_witnesses()


async def _only_trimmed(
    search: "OrphanSearch", found: "dict[int, UnreferencedLedger]", left_out: SkippedLedgers
) -> "dict[int, UnreferencedLedger]":
    trimmed = await search.trimmed(found)
    if uncertain := sorted(found.keys() - trimmed.keys()):
        left_out.note(
            f"{count_of(len(uncertain), 'unreferenced ledger')}, such as {uncertain[0]} of "
            f"{found[uncertain[0]].owner.text}, would be in use if a shard of the brokers' Oxia namespace "
            "had lost data or gone back in time; add --trust-shards if none has"
        )
    return trimmed


def _describe_loss(found: "dict[int, UnreferencedLedger]", of_known_topics: int) -> str:
    size = sum(each.metadata.length for each in found.values())
    topics = {each.owner.topic for each in found.values()}
    return (
        f"deleting {count_of(len(found), 'ledger')} destroys at least {format_bytes(size)} of "
        f"{count_of(len(topics), 'topic')}, which no subscription here can read; "
        f"{len(found) - of_known_topics:,} of the ledgers belong to topics that do not exist here"
    )


async def _missing(
    uri: str, also: Sequence[str] | None, times: _Times, left_out: SkippedLedgers
) -> "dict[int, Reference]":
    from bkctl.pulsar.missing_ledgers import MissingSearch

    async with pulsar(uri, also, complete=True) as (client, catalogue):
        search = MissingSearch(client.metadata.ledgers, catalogue, _usage(client, catalogue))
        with _shown(search):
            found = await search.scan()
        if found:
            await _pause(times.wait_ms, f"{count_of(len(found), 'ledger is', 'ledgers are')} missing")
            with _shown(search):
                found = await search.scan(found)
    for description in search.skipped:
        left_out.note(description)
    return found


def _usage(client: "BookKeeper", catalogue: "Catalogue") -> "ReferenceChecker":
    from bkctl.pulsar.open_ledgers import newest_positions
    from bkctl.pulsar.reference_check import ReferenceChecker
    from bkctl.pulsar.unknown_metadata import reject

    return ReferenceChecker(catalogue, partial(newest_positions, client, on_unknown=reject))


@contextmanager
def _shown(search: "OrphanSearch | MissingSearch") -> "Iterator[None]":
    """Show the progress of a scan."""
    with progress("scanning", None) as update:
        search.progress = lambda count, what: update(count, f"{count:,} {what}")
        yield


async def _pause(wait_ms: int, found: str) -> None:
    """Wait between the two scans."""
    note(f"{found}; the second scan starts at {iso_time(now_ms() + wait_ms)}")
    start, wait_s = time.monotonic(), wait_ms / 1000
    with progress("waiting", wait_s) as update:
        while (passed_s := time.monotonic() - start) < wait_s:
            update(passed_s, f"{(wait_s - passed_s) / 60:.0f} minutes left")
            await asyncio.sleep(min(1.0, wait_s - passed_s))


def _orphan_row(ledger_id: int, found: "UnreferencedLedger") -> Row:
    metadata = found.metadata
    ctime_ms = metadata.created_ms if metadata.ctime_ms is None else metadata.ctime_ms
    return {
        "ledger_id": ledger_id,
        "owner": found.owner.text,
        "state": metadata.state.name,
        "size_bytes": metadata.length if metadata.closed else None,
        "copies": metadata.write_quorum_size,
        "ctime": None if ctime_ms is None else iso_time(ctime_ms),
        **found.owner._asdict(),
    }


def _missing_row(reference: "Reference") -> Row:
    return {
        "ledger_id": reference.ledger_id,
        "owner": reference.owner.text,
        "entries": reference.entries,
        "size_bytes": reference.size_bytes,
        **reference.owner._asdict(),
    }
