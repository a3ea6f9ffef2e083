"""`bkctl ledger show`: describes ledgers, with their segments and the state of their bookies."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import typer

from bkctl.cli.arguments import LedgerArguments
from bkctl.cli.confirm import note
from bkctl.cli.context import metadata_store, metadata_uri
from bkctl.cli.description import Description, Highlighted, Listing, emit_descriptions, is_described
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import Output, global_options
from bkctl.cli.render import Column, Row
from bkctl.cli.rows.options import has_row_options
from bkctl.cli.shared.id_lists import exit_if_failed, listed_ledgers
from bkctl.cli.shared.ledger_rows import LEDGER_COLUMNS, STREAM_COLUMNS, ledger_row, quorums_text, with_stream
from bkctl.errors import BkctlError
from bkctl.runtime.advice import Command
from bkctl.runtime.text import count_of, format_bytes
from bkctl.types import IMPORTING, BookieId, LedgerId, LedgerMetadata

if TYPE_CHECKING:
    from bkctl.inspection.current_lacs import CurrentLac
    from bkctl.metadata.store import MetadataStore

_BOOKIE_COLUMNS = [Column(key, wide=True) for key in ("lac", "beyond_lac", "unavailable_bookies")]
_COLUMNS = [*LEDGER_COLUMNS, *STREAM_COLUMNS, *_BOOKIE_COLUMNS]
_LAC_TIMEOUT_S = 2.0
_STATE_COLORS = {"in recovery": "amber", "importing": "amber"}
_MARK_COLORS = {"(unavailable)": "red", "(unresponsive)": "red"}


@dataclass(slots=True)
class _Found:
    """What the command has read. The short tables need neither `registered` nor `lacs`."""

    rows: list[Row] = field(default_factory=list)
    errors: list[BkctlError] = field(default_factory=list)
    registered: frozenset[BookieId] | None = None
    lacs: "Mapping[LedgerId, CurrentLac]" = field(default_factory=dict)
    unknown: str = ""  # what the bookies have not reported


def show(ledgers: LedgerArguments) -> None:
    """Show the state, quorums, segments and custom metadata of ledgers.

    `bkctl ledger show 42`
    `bkctl ledger show 42 -o json`
    `bkctl ledger list --state open -o name | bkctl ledger show -`

    A terminal, `-o wide` and the data formats also show the unavailable bookies, and the last add confirmed
    (LAC) of a ledger that is not closed. Reading that from its bookies does not disturb the writer.

    Exit code 9: some ledgers could not be read, or too few bookies reported a LAC that is shown.
    """
    ledger_ids = listed_ledgers(ledgers, "LedgerList")
    is_short = global_options().output in (None, Output.TABLE, Output.NAME) and not has_row_options()
    found = run(_read(metadata_uri(), ledger_ids, with_bookies=is_described() or not is_short))
    if len(ledger_ids) > 1 or not found.errors:
        kind = "Ledger" if len(ledger_ids) == 1 else "LedgerList"
        rows = [{**row, **_bookie_values(row, found)} for row in found.rows]
        emit_descriptions(kind, rows, _COLUMNS, lambda row: _describe(row, found))
    exit_if_failed(found.errors, len(ledger_ids), map(str, found.errors))
    if found.unknown:
        note(found.unknown)
        raise typer.Exit(ExitCode.PARTIAL)


async def _read(uri: str, ledger_ids: Sequence[LedgerId], *, with_bookies: bool) -> _Found:
    from bkctl.runtime.tasks import together
    from bkctl.streams.owners import stream_owners

    async with metadata_store(uri) as store:
        streams, (found, unclosed) = await together(
            stream_owners(store.tree, store.root, ledger_ids), _read_ledgers(store, ledger_ids)
        )
        found.rows = [with_stream(row, streams.get(row["ledger_id"])) for row in found.rows]
        if with_bookies and found.rows:
            await _read_bookies(store, unclosed, found)
    return found


async def _read_ledgers(
    store: "MetadataStore", ledger_ids: Sequence[LedgerId]
) -> tuple[_Found, dict[LedgerId, LedgerMetadata]]:
    """Return the rows without their streams, and the metadata of the unclosed ledgers."""
    found = _Found()
    unclosed: dict[LedgerId, LedgerMetadata] = {}
    async for group in store.ledgers.read_many(ledger_ids):
        for ledger_id, metadata in group:
            if not isinstance(metadata, LedgerMetadata):
                found.errors.append(metadata)
                continue
            found.rows.append(ledger_row(ledger_id, metadata))
            if not metadata.closed:
                unclosed[ledger_id] = metadata
    return found, unclosed


async def _read_bookies(
    store: "MetadataStore", unclosed: Mapping[LedgerId, LedgerMetadata], found: _Found
) -> None:
    """Add the registrations and the LACs to `found`. The metadata is worth showing even if that fails."""
    try:
        sets = await store.registration.sets()
        found.registered = frozenset((*sets.writable, *sets.readonly))
        if unclosed:
            from bkctl.client.bookkeeper import client_over
            from bkctl.inspection.current_lacs import read_current_lacs

            async with client_over(store) as client:
                found.lacs = await read_current_lacs(client, unclosed, _LAC_TIMEOUT_S)
    except BkctlError as error:
        found.unknown = f"cannot check the bookies: {error}"
    if count := sum(not current.is_complete for current in found.lacs.values()):
        found.unknown = f"too few bookies reported the LAC of {count_of(count, 'ledger')}"


def _bookie_values(row: Row, found: _Found) -> Row:
    current, unavailable = found.lacs.get(row["ledger_id"]), None
    if found.registered is not None:
        bookies = {bookie_id for segment in row["segments"] for bookie_id in segment["ensemble"]}
        unavailable = sorted((bookies - found.registered).union(current.unresponsive if current else ()))
    return {
        "lac": row["last_entry_id"] if current is None else current.lac,
        "beyond_lac": None if current is None else current.beyond_lac,
        "unavailable_bookies": unavailable,
    }


def _describe(row: Row, found: _Found) -> Description:
    lac = found.lacs.get(row["ledger_id"])
    return Description(
        f"ledger {row['ledger_id']}",
        [
            ("state", Highlighted(row["state"].lower().replace("_", " "), _STATE_COLORS)),
            ("size", _size_text(row, lac)),
            ("LAC", None if row["state"] == IMPORTING else _lac_text(row, lac)),
            ("E/Qw/Qa", quorums_text(row)),
            ("digest", row["digest_type"]),
            ("created", row["ctime"] and Column("ctime").plain_cell(row)),
            ("owner", row["owner"]),
            ("subscribers", ", ".join(row["subscribers"] or ())),
            ("metadata", [f"{key}={value}" for key, value in sorted(row["custom_metadata"].items())]),
            ("segments", list(_segment_lines(row, found.registered, lac))),
        ],
    )


def _size_text(row: Row, current: "CurrentLac | None") -> str:
    if row["state"] == IMPORTING:
        return "unknown; if its import was interrupted, run that again, or delete the ledger"
    if row["last_entry_id"] is not None:
        return f"{count_of(row['last_entry_id'] + 1, 'entry')}, {format_bytes(row['length'])}"
    if current is None or current.lac is None:
        return "unknown"
    at_least = "at least " if current.reports < row["ensemble_size"] else ""
    confirmed = f"{at_least}{count_of(current.lac + 1, 'entry')} confirmed"
    return f"{confirmed}, {current.beyond_lac:,} beyond the LAC" if current.beyond_lac else confirmed


def _lac_text(row: Row, current: "CurrentLac | None") -> str:
    if row["last_entry_id"] is not None:
        return str(row["last_entry_id"])
    if current is None or current.lac is None:
        return f"unknown; see '{Command('ledger lac', row['ledger_id'])}'"
    if current.reports < row["ensemble_size"]:
        return f"at least {current.lac}, according to {current.reports} of {row['ensemble_size']} bookies"
    return str(current.lac) if current.lac >= 0 else "-1 (readers see no entry yet)"


def _segment_lines(
    row: Row, registered: frozenset[BookieId] | None, current: "CurrentLac | None"
) -> Iterator[Listing]:
    def marked(bookie_id: BookieId) -> str:
        if registered is not None and bookie_id not in registered:
            return f"{bookie_id} (unavailable)"
        return f"{bookie_id} (unresponsive)" if current and bookie_id in current.unresponsive else bookie_id

    segments = row["segments"]
    ends = [segment["first_entry_id"] - 1 for segment in segments[1:]] + [row["last_entry_id"]]
    for segment, last in zip(segments, ends, strict=False):  # corrupt metadata may have no segment
        bookies = [marked(bookie_id) for bookie_id in segment["ensemble"]]
        yield Listing(_range_text(segment["first_entry_id"], last), bookies, _MARK_COLORS)


def _range_text(first: int, last: int | None) -> str:
    if last is None:
        return f"from entry {first}"
    if last < first:
        return "no entries"
    return f"entry {first}" if first == last else f"entries {first}-{last}"
