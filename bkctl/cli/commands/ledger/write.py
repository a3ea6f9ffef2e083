"""`bkctl ledger write`: reads entries from its input, and appends them to a ledger in batches.

Memory use is bounded, because the input is read in chunks and only while the writer's limits on in-flight
entries and bytes allow it.
"""

import os
import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, TextIO

import typer

from bkctl.cli import confirm, quantities
from bkctl.cli.arguments import (
    AckQuorumSize,
    CustomMetadata,
    Digest,
    EnsembleSize,
    PasswordFile,
    WriteQuorumSize,
    parse_ledger_id,
    parse_new_ledger,
    read_password,
)
from bkctl.cli.confirm import preview
from bkctl.cli.context import metadata_uri_to_change
from bkctl.cli.description import emit_sentences
from bkctl.cli.event_loop import run
from bkctl.cli.operation_events import show_notice
from bkctl.cli.option_warnings import given_options, reject_ignored, reject_input
from bkctl.cli.options import is_dry_run
from bkctl.cli.render import Column, Row
from bkctl.cli.shared.entry_source import EntrySource, how_to_write
from bkctl.cli.standard_input import STDIN
from bkctl.cli.traits import Traits
from bkctl.errors import BadInputError, BkctlError, LedgerFencedError
from bkctl.formats.frame import FRAME_BYTES_MAX, RESPONSE_BYTES_MAX
from bkctl.operations.ledgers.framing import Framing
from bkctl.runtime.advice import Command
from bkctl.runtime.text import count_of, format_bytes
from bkctl.types import LedgerId, LedgerMetadata, Versioned

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.client.writer import LedgerWriter
    from bkctl.metadata.ledgers import LedgerManager
    from bkctl.operations.ledgers.appender import EntryAppender
    from bkctl.operations.ledgers.create import NewLedger

_LINGER_MS = 5_000  # time to send replicas beyond the ack quorum before the process exits
_LAC_INTERVAL_MS = 500  # if the input pauses, readers see the last entry after this time


@Traits(
    changes=True,
    writes_data=True,
    one_row=True,
    columns=lambda: _COLUMNS,
    mistaken_as=("ledger append", "ledger put", "ledger produce", "ledger send"),
)
def write(
    ledger: Annotated[
        str | None,
        typer.Argument(metavar="[LEDGER]", help="An open, empty ledger. Default: a new one."),
    ] = None,
    files: Annotated[
        list[str] | None,
        typer.Argument(metavar="[FILE...]", help="The entries, with --entry-per file; - is stdin."),
    ] = None,
    ensemble: EnsembleSize = None,
    write_quorum: WriteQuorumSize = None,
    ack_quorum: AckQuorumSize = None,
    digest: Digest = "crc32c",
    meta: CustomMetadata = None,
    new_id: Annotated[
        str | None, typer.Option("--id", metavar="LEDGER", help="Id of the new ledger.")
    ] = None,
    entry_per: Annotated[
        Framing,
        typer.Option(
            "--entry-per",
            metavar="line|len|file",
            help="line: each line of stdin is an entry, without its newline; a line of more than 5 MB "
            "becomes several. len: each entry has a 4-byte big-endian length before it. file: each FILE is "
            "an entry.",
        ),
    ] = Framing.LINE,
    keep_open: Annotated[
        bool,
        typer.Option(
            "--keep-open", help="Do not close the ledger. It is readable, but only a recovery can close it."
        ),
    ] = False,
    ids: Annotated[
        bool,
        typer.Option("--ids", help="Print a JSON line with entry_id and ledger_id for each stored entry."),
    ] = False,
    frame_bytes: Annotated[
        int,
        typer.Option(
            click_type=quantities.size(1024, RESPONSE_BYTES_MAX),
            metavar="SIZE",
            help="Value of the bookies' nettyMaxFrameSizeBytes.",
        ),
    ] = FRAME_BYTES_MAX,
    password_file: PasswordFile = None,
) -> None:
    """Write entries from stdin (or files) to a new ledger, and close it.

    `bkctl ledger write < entries.txt`
    `bkctl ledger write --entry-per file a.bin b.bin -o json`

    A ledger has only one writer, so you cannot write to a closed ledger or to one that already has entries.
    A ledger from `ledger create` receives --meta, but keeps its quorum sizes and its digest type.
    """
    wanted = parse_new_ledger(
        ensemble, write_quorum, ack_quorum, digest, meta, new_id, read_password(password_file)
    )
    words = [*([ledger] if ledger is not None else []), *(files or [])]
    source, existing = _parse_arguments(words, entry_per, frame_bytes)
    source.check_input()
    if existing is not None and new_id is not None:
        raise BadInputError("--id is for a new ledger; leave out --id or the argument")
    uri = metadata_uri_to_change()
    if is_dry_run():
        run(_check(uri, wanted, existing, keep_open))
    target = "a new ledger" if existing is None else f"ledger {existing}"
    preview(f"writes the input to {target}, and {'leaves it open' if keep_open else 'closes it'}")
    row = run(_write(uri, wanted, existing, source, keep_open, sys.stdout if ids else None), busy=True)
    if not ids:
        emit_sentences("LedgerWrite", [row], _COLUMNS, _sentence)
    elif not row["entries"]:  # no line has named the ledger
        confirm.note(_sentence(row))


def _sentence(row: Row) -> str:
    written = f"{count_of(row['entries'], 'entry')}, {format_bytes(row['payload_bytes'])}"
    return (
        f"ledger {row['ledger_id']}: wrote {written}; {'closed' if row['state'] == 'CLOSED' else 'left open'}"
    )


def _parse_arguments(
    words: list[str], framing: Framing, frame_bytes: int
) -> tuple[EntrySource, LedgerId | None]:
    """Interpret the arguments as an optional existing ledger, and input files. Raises BadInputError."""
    if framing is Framing.NONE:
        raise BadInputError("--entry-per none does not separate entries; use line or len")
    if framing is Framing.FILE:
        named = _leading_ledger(words)
        files = words if named is None else words[1:]
        if not files:
            raise BadInputError("--entry-per file needs the files as arguments")
        return EntrySource(framing, tuple(files), frame_bytes), named
    arguments = [word for word in words if word != STDIN]  # stdin is the input anyway
    try:
        existing = parse_ledger_id(arguments[0]) if arguments else None
    except BadInputError as error:
        raise BadInputError(f"{error}; {how_to_write(arguments, Command('ledger write'))}") from None
    if len(arguments) > 1:
        advice = how_to_write(arguments[1:], Command("ledger write", arguments[0]))
        raise BadInputError(f"'{arguments[1]}' is one argument too many; {advice}")
    return EntrySource(framing, (), frame_bytes), existing


def _leading_ledger(words: list[str]) -> LedgerId | None:
    """Return the ledger that precedes the files, if any. It must not also be the name of a file."""
    if len(words) < 2:
        return None
    try:
        ledger_id = parse_ledger_id(words[0])
    except BadInputError:
        return None
    if os.path.lexists(words[0]):
        reject_input(
            f"'{words[0]}' names both a ledger and a file; write {ledger_id:#x} for the ledger, or"
            f" ./{words[0]} for the file"
        )
    return ledger_id


_COLUMNS: list[Column] = [
    Column("ledger_id"),
    Column("state"),
    Column("entries"),
    Column("first_entry_id"),
    Column("last_entry_id"),
    Column("last_add_confirmed"),
    Column("payload_bytes", text=format_bytes),
]


async def _check(uri: str, wanted: "NewLedger", existing: LedgerId | None, keep_open: bool) -> None:
    """Raise the error with which `_write` would fail to get its ledger."""
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.client.reachability import require_bookies

    async with await BookKeeper.connect(uri) as client:
        await require_bookies(client)
        if existing is None:
            await wanted.check(client, show_notice, stays_open=keep_open)
        else:
            await _claim(client.metadata.ledgers, existing, wanted)


async def _claim(
    ledgers: "LedgerManager", ledger_id: LedgerId, wanted: "NewLedger"
) -> Versioned[LedgerMetadata]:
    """Claim an existing ledger, unless an option differs from its fixed properties."""
    from bkctl.operations.ledgers.create import claim_ledger

    if not given_options().isdisjoint({"--ensemble", "--write-quorum", "--ack-quorum", "--digest"}):
        _require_properties(ledger_id, (await ledgers.read(ledger_id)).value, wanted)
    return await claim_ledger(
        ledgers, ledger_id, wanted.password, wanted.custom_metadata, dry_run=is_dry_run()
    )


def _require_properties(ledger_id: LedgerId, metadata: LedgerMetadata, wanted: "NewLedger") -> None:
    for option, given, actual in (
        ("--ensemble", wanted.ensemble, metadata.ensemble_size),
        ("--write-quorum", wanted.write_quorum, metadata.write_quorum_size),
        ("--ack-quorum", wanted.ack_quorum, metadata.ack_quorum_size),
        ("--digest", wanted.digest_type.name, getattr(metadata.digest_type, "name", None)),
    ):
        if given != actual:
            reject_ignored(option, f"on ledger {ledger_id}, which was created with {actual}")


async def _write(
    uri: str,
    wanted: "NewLedger",
    existing: LedgerId | None,
    source: EntrySource,
    keep_open: bool,
    ids: TextIO | None,
) -> Row:
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.client.reachability import require_bookies, with_bookies
    from bkctl.operations.ledgers.appender import EntryAppender
    from bkctl.operations.ledgers.create import attach_writer
    from bkctl.operations.ledgers.discard import discard_if_empty
    from bkctl.runtime.tasks import supervised

    async with await BookKeeper.connect(
        uri,
        explicit_lac_interval_ms=_LAC_INTERVAL_MS,
        close_linger_ms=_LINGER_MS,
        frame_bytes_max=source.frame_bytes,
    ) as client:
        if existing is None:
            # The client keeps the racks and hosts that this reads, so the creation need not wait for them.
            await with_bookies(client, client.chooser.placement(()))
            writer = await wanted.create(client, keep_open=keep_open, progress=show_notice)
        else:
            await require_bookies(client)
            metadata = await _claim(client.metadata.ledgers, existing, wanted)
            writer = attach_writer(client, existing, metadata)
        appender = EntryAppender(writer, ids, client.metadata.tree)
        try:
            async with supervised(appender.raise_on_failure):
                async for payloads in source.batches():
                    await appender.append(payloads)
            await appender.finish()
        except BaseException as error:
            is_writer_usable = not isinstance(error, BkctlError) or isinstance(error, BadInputError)
            if keep_open and is_writer_usable:
                await _leave_open(client, writer, appender, source)
            elif not isinstance(error, Exception):
                await _close_after_interrupt(writer, source, client.metadata.ledgers)
            elif is_writer_usable:
                await writer.close()  # so that the entries written so far are readable without a recovery
                await source.unterminated.store(client.metadata.ledgers, writer.ledger_id)
            end = writer.last_add_confirmed
            stored = f"stored up to entry {end}" if end >= 0 else "nothing was stored"
            confirm.note(f"ledger {writer.ledger_id}: {stored} before it stopped")
            # A client that has fenced a ledger with a generated id may already refer to it.
            is_taken_over = isinstance(error, LedgerFencedError) and wanted.ledger_id is None
            is_wanted = existing is not None or is_taken_over or (keep_open and is_writer_usable)
            if end < 0 and not is_wanted and await discard_if_empty(client, writer):
                confirm.note(f"the empty ledger {writer.ledger_id} was deleted")
            raise
        if keep_open:
            await _publish_entries(writer)
        else:
            await writer.close()
        await source.unterminated.store(
            client.metadata.ledgers, writer.ledger_id, timeout_ms=client.settings.store_patience_ms
        )
        return {
            "ledger_id": writer.ledger_id,
            "state": writer.metadata.state.name,
            "entries": appender.entries,
            "first_entry_id": appender.first,
            "last_entry_id": appender.last,
            "last_add_confirmed": writer.last_add_confirmed,
            "payload_bytes": writer.length,
        }


async def _publish_entries(writer: "LedgerWriter") -> None:
    """Let readers see the last entries. A failure is only a warning, because the entries are stored."""
    try:
        await writer.publish_last_add_confirmed()
    except BkctlError as error:
        confirm.note(
            f"warning: all entries are stored, but readers may not see the last ones: {error}; use "
            f"'{Command('ledger read', writer.ledger_id, '--unconfirmed')}', or recover the ledger"
        )


async def _leave_open(
    client: "BookKeeper", writer: "LedgerWriter", appender: "EntryAppender", source: EntrySource
) -> None:
    """Make the entries of a stopped write readable if the cluster responds promptly, and ignore errors."""
    import asyncio

    async def publish() -> None:
        with suppress(OSError):  # the reader of --ids has exited
            await appender.finish()
        await _publish_entries(writer)
        await source.unterminated.store(client.metadata.ledgers, writer.ledger_id)

    with suppress(BkctlError, TimeoutError):
        await asyncio.wait_for(publish(), client.settings.add_timeout_ms / 1000)


async def _close_after_interrupt(
    writer: "LedgerWriter", source: EntrySource, ledgers: "LedgerManager"
) -> None:
    """Close the ledger if the bookies and the metadata store respond promptly, and ignore errors."""
    with suppress(BkctlError):
        await writer.close_soon()
        if writer.metadata.closed:
            await source.unterminated.store(ledgers, writer.ledger_id)
