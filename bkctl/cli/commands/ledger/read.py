"""`bkctl ledger read` and `tail`: print the entries of a ledger."""

import itertools
from collections.abc import Awaitable, Callable, Iterator
from contextlib import aclosing, contextmanager, suppress
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli.arguments import (
    Hex,
    LedgerArgument,
    LedgerRange,
    PasswordFile,
    Raw,
    parse_ledger_id,
    parse_ledger_range,
    read_password,
)
from bkctl.cli.commands.ledger.sinks import RawSink, RowSink, Sink
from bkctl.cli.confirm import note
from bkctl.cli.context import metadata_uri
from bkctl.cli.event_loop import run
from bkctl.cli.next_steps import suggest_diagnosis
from bkctl.cli.rows.options import warn_if_held_back
from bkctl.cli.shared.payload_sinks import EntryPer
from bkctl.cli.traits import Ignored, Traits
from bkctl.errors import (
    BadInputError,
    BookieHandleNotAvailableError,
    DataUnknownError,
    EntryGivenUpError,
    NoSuchEntryError,
    NoSuchLedgerError,
    NoSuchLedgerOnMetadataServerError,
    ReadError,
    UnconfirmedEndError,
)
from bkctl.formats.loss_record import LossRecord
from bkctl.operations.ledgers.framing import Framing
from bkctl.operations.ledgers.unterminated_lines import UnterminatedLines
from bkctl.runtime.advice import Advice, Command
from bkctl.types import EntryId, LedgerId, LedgerMetadata

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.client.reader import LedgerReader

_UNCONFIRMED_AT_ONCE = 8  # their sizes are unknown

RangeArgument = Annotated[
    str,
    typer.Argument(
        metavar="LEDGER[:ENTRIES]", help="Ledger id and entries: 42, 42:7, 42:0-99, 42:100- (up to the end)."
    ),
]
Decode = Annotated[
    str | None,
    typer.Option("--decode", metavar="pulsar", help="Show the messages of Apache Pulsar in the entries."),
]

_RANGE = Advice("give a range, as in '{}'", Command("ledger read 42:10-19"))
_READ_ADVICE = {
    **dict.fromkeys(("-f", "--follow"), Advice("'{}' follows a ledger", Command("ledger tail"))),
    **dict.fromkeys(
        ("-n", "--lines"),
        Advice("--limit prints the first entries, and '{}' the last ones", Command("ledger tail -n")),
    ),
    **dict.fromkeys(("--from", "--to", "--first", "--last"), _RANGE),
    "--meta": Advice("'{}' prints the metadata", Command("ledger show")),
}


@Traits(advice=_READ_ADVICE)
def read(
    ledger: RangeArgument,
    raw: Raw = False,
    entry_per: EntryPer = Framing.LINE,
    hexadecimal: Hex = False,
    unconfirmed: Annotated[
        bool,
        typer.Option(
            "--unconfirmed",
            help="Also read entries after the LAC, which a recovery may discard. Adds the field `confirmed`.",
        ),
    ] = False,
    decode: Decode = None,
    password_file: PasswordFile = None,
) -> None:
    """Read the entries of a ledger without fencing it.

    `bkctl ledger read 42`
    `bkctl ledger read 42:0-99 -o jsonl`
    `bkctl ledger read 42 --raw > entries.txt`

    Of an open ledger, it prints every acknowledged entry, or exits with 9 if the writer does not confirm
    them within 3 s.

    The output is a table on a terminal, and otherwise JSON lines with `payload` (text) or `payload_hex`.
    `--raw` prints exactly the bytes that `bkctl ledger write` read with the same `--entry-per`.

    With --decode pulsar, each message has a row with its key and properties, including the messages of a
    batch. An encrypted message gets an `error`, and exit code 9.
    """
    sink = _sink_factory(raw, entry_per, hexadecimal, decode, marked=unconfirmed)
    wanted = parse_ledger_range(ledger)
    password = read_password(password_file)
    with suggest_diagnosis(wanted.ledger_id):
        run(_read(metadata_uri(), wanted, password, sink, unconfirmed=unconfirmed), busy=True)


@Traits(
    endless=True, ignores=[Ignored("-n", beside="--from")], mistaken_as=("ledger follow", "ledger consume")
)
def tail(
    ledger: LedgerArgument,
    _follow: Annotated[
        bool,
        typer.Option("-f", "--follow", help="Wait for new entries, as in 'log tail'. This is the default."),
    ] = False,
    count: Annotated[
        int, typer.Option("-n", min=0, metavar="N", help="Start with the last N confirmed entries.")
    ] = 10,
    first: Annotated[
        int | None, typer.Option("--from", min=0, metavar="ENTRY", help="Start with this entry instead.")
    ] = None,
    raw: Raw = False,
    entry_per: EntryPer = Framing.LINE,
    hexadecimal: Hex = False,
    decode: Decode = None,
    password_file: PasswordFile = None,
) -> None:
    """Follow a ledger: print entries as they are confirmed, until it is closed.

    `bkctl ledger tail 42`
    `bkctl ledger tail 42 --decode pulsar`

    While bookies or the metadata store are unavailable, the command waits for them, up to --timeout.
    """
    sink = _sink_factory(raw, entry_per, hexadecimal, decode)
    ledger_id, password = parse_ledger_id(ledger), read_password(password_file)
    with suggest_diagnosis(ledger_id):
        run(_tail(metadata_uri(), ledger_id, password, first, count, sink), follows=True)


SinkFactory = Callable[["BookKeeper", LedgerMetadata], Awaitable[Sink]]


def _sink_factory(
    raw: bool, framing: Framing, hexadecimal: bool, decode: str | None, *, marked: bool = False
) -> SinkFactory:
    """Validate the output options and return a factory for their sink. Raises BadInputError."""
    if framing is Framing.FILE:
        raise BadInputError("this command does not write files; use --entry-per line, len or none")
    if decode not in (None, "pulsar"):
        raise BadInputError(f"cannot decode '{decode}'; the only format is pulsar")
    if raw and (hexadecimal or decode):
        raise BadInputError(f"--raw and --{'hex' if hexadecimal else 'decode'} are mutually exclusive")
    rows = None if raw or decode else RowSink(hexadecimal=hexadecimal, marked=marked)

    async def sink(client: "BookKeeper", metadata: LedgerMetadata) -> Sink:
        if rows is not None:
            return rows
        if raw:
            return RawSink(framing, UnterminatedLines.of(metadata), marked=marked)
        from bkctl.cli.commands.ledger.pulsar_rows import pulsar_sink

        return await pulsar_sink(client, metadata, hexadecimal=hexadecimal, marked=marked)

    return sink


async def _read(
    uri: str, wanted: LedgerRange, password: bytes | None, sink_of: SinkFactory, *, unconfirmed: bool
) -> None:
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.operations.ledgers.reading import open_reader

    async with await BookKeeper.connect(uri) as client:
        try:
            reader, end_known = await open_reader(client, wanted.ledger_id, password), True
        except ReadError:
            if not unconfirmed:
                raise
            reader, end_known = await _open_without_lac(client, wanted.ledger_id, password), False
        end, sink = reader.last_add_confirmed, await sink_of(client, reader.metadata)
        if (wanted.last is None or wanted.last > end) and (
            why := LossRecord.of(reader.metadata).explain_end(end)
        ):
            note(f"ledger {wanted.ledger_id}: {why}")
        if unconfirmed:
            await _print_with_unconfirmed(reader, wanted, sink, end_known=end_known)
            return
        if wanted.last is not None and wanted.last > end:
            with _suggest_unconfirmed():
                end = await reader.read_end()
            if wanted.last > end:
                raise NoSuchEntryError(
                    f"ledger {wanted.ledger_id} has no confirmed entry {wanted.last}; the last one is {end}"
                )
        with _suggest_unconfirmed():
            await print_entries(reader, wanted.first, wanted.last, sink)


@contextmanager
def _suggest_unconfirmed() -> Iterator[None]:
    try:
        yield
    except UnconfirmedEndError as error:
        error.add_note("--unconfirmed reads such entries without a recovery")
        raise


async def _open_without_lac(
    client: "BookKeeper", ledger_id: LedgerId, password: bytes | None
) -> "LedgerReader":
    """Open a ledger whose LAC cannot be read from enough bookies. The caller has checked the password."""
    from bkctl.client.reader import LedgerReader
    from bkctl.formats.entry import Digester

    ledgers = client.metadata.ledgers
    found = await ledgers.read(ledger_id)
    digester = Digester.of(found.value, password)
    reader = LedgerReader(
        ledger_id,
        found,
        digester,
        pool=client.pool,
        ledgers=ledgers,
        chooser=client.chooser,
        settings=client.settings,
    )
    with suppress(ReadError):
        await reader.try_read_last_add_confirmed()
    return reader


async def _print_with_unconfirmed(
    reader: "LedgerReader", wanted: LedgerRange, sink: Sink, *, end_known: bool
) -> None:
    """Print entries up to the first that no bookie has. Raises NoSuchEntryError if that one was requested."""
    from bkctl.runtime.tasks import ConcurrentMap

    end = reader.last_add_confirmed
    confirmed = end if wanted.last is None else EntryId(min(end, wanted.last))
    if wanted.first <= confirmed:
        await _print_range(reader, wanted.first, confirmed, sink)
    sink.entries.confirmed = False
    next_id = max(wanted.first, end + 1)
    entry_ids = itertools.count(next_id) if wanted.last is None else range(next_id, wanted.last + 1)
    try:
        async with ConcurrentMap(
            lambda n: reader.read_unconfirmed(n, n), entry_ids, _UNCONFIRMED_AT_ONCE
        ) as reads:
            while not sink.full and (found := await anext(reads, None)):
                sink.write([next_id], [found[0].payload])
                next_id += 1
    except NoSuchEntryError, NoSuchLedgerError:  # a bookie knows a ledger only after its first add
        if wanted.last is not None:
            raise
    except DataUnknownError, BookieHandleNotAvailableError:
        if wanted.last is not None or end_known or next_id == wanted.first:
            raise
        sink.end()
        raise UnconfirmedEndError(
            f"ledger {reader.ledger_id} may have entries after {next_id - 1} on bookies that are down or "
            f"have lost data; see '{Command('ledger diagnose', reader.ledger_id)}'"
        ) from None
    sink.end()


async def print_entries(reader: "LedgerReader", first: EntryId, last: EntryId | None, sink: Sink) -> None:
    """Print the entries from `first` to `last` or to the end, which may be none, until the sink is full."""
    try:
        await _print_range(reader, first, last, sink)
    except UnconfirmedEndError:
        sink.end()
        raise
    sink.end()


async def _print_range(reader: "LedgerReader", first: EntryId, last: EntryId | None, sink: Sink) -> None:
    next_id: int = first
    with suggest_ranges(reader.ledger_id, sink.flush):
        async with aclosing(reader.payloads(first, last)) as batches:
            async for payloads in batches:
                sink.write(range(next_id, next_id + len(payloads)), payloads)
                next_id += len(payloads)
                if sink.full:
                    break


@contextmanager
def suggest_ranges(ledger_id: LedgerId, flush: Callable[[], None]) -> Iterator[None]:
    """At an entry that was given up, flush the output, and say how to read the entries after it."""
    try:
        yield
    except EntryGivenUpError as error:
        flush()
        error.add_note(f"read the other entries by range, as {ledger_id}:FIRST-LAST")
        raise


async def _tail(
    uri: str, ledger_id: LedgerId, password: bytes | None, first: int | None, count: int, sink_of: SinkFactory
) -> None:
    from bkctl.cli.unreachable import explain_wait
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.operations.ledgers.reading import open_reader

    async with await BookKeeper.connect(uri) as client:
        async with explain_wait(client, f"ledger {ledger_id}"):
            reader = await open_reader(client, ledger_id, password, follows=True)
        sink = await sink_of(client, reader.metadata)
        if not reader.closed:
            warn_if_held_back()
        if first is None:
            first = max(0, reader.last_add_confirmed + 1 - count)
        async with aclosing(reader.tail(EntryId(first))) as entries:
            async for entry in entries:
                sink.write([entry.entry_id], [entry.payload])
                sink.flush()
                if sink.full:
                    break
        sink.end()
        if reader.deleted and not sink.full:
            raise NoSuchLedgerOnMetadataServerError(f"ledger {ledger_id} was deleted before it was closed")
