"""`bkctl ledger verify`: reads and compares every replica of every entry."""

import sys
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli import quantities
from bkctl.cli.arguments import (
    LedgerRange,
    PasswordFile,
    parse_ledger_range,
    read_password,
    read_words,
    split_commas,
)
from bkctl.cli.confirm import note
from bkctl.cli.context import metadata_uri, open_admin
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.next_steps import note_deleted
from bkctl.cli.progress import open_ended_progress
from bkctl.cli.render import Column, Row
from bkctl.cli.shared.replica_moves import live_row_writer
from bkctl.cli.standard_input import claim_stdin
from bkctl.cli.stdin_lists import ListParser
from bkctl.cli.traits import Ignored, Traits
from bkctl.errors import BadInputError
from bkctl.filters.quantities import parse_ratio
from bkctl.operations.bookies.common import parse_bookie_ids
from bkctl.operations.progress import Notice, Progress
from bkctl.runtime.text import count_of, format_bytes

if TYPE_CHECKING:
    from bkctl.inspection.replica_faults import BadRange
    from bkctl.inspection.verify import EntrySample, LedgerVerification, VerificationScope
    from bkctl.operations.bookies.verify import VerificationResult

_LINE_CHARS_MAX = 1 << 20  # of stdin


_COLUMNS = [
    Column("ledger_id"),
    Column("entry_id"),
    Column("last_entry_id"),
    Column("entries"),
    Column("bookie_id"),
    Column("what"),
    Column("error"),
]
_SUMMARY_COLUMNS = [
    Column("ledger_id"),
    Column("state"),
    Column("entries"),
    Column("copies"),
    Column("size_bytes", text=format_bytes),
    Column("missing"),
    Column("digest"),
    Column("differs"),
    Column("unreachable"),
    Column("given_up", wide=True),
    Column("digest_type", wide=True),
    Column("error"),
]


@Traits(ignores=[Ignored("--seed", without="--sample")])
def verify(
    ledgers: Annotated[
        list[str],
        typer.Argument(
            metavar="LEDGER[:ENTRIES]...",
            help="Ledger ids, with or without a range (42:0-99); - reads them from stdin, @FILE from a file.",
        ),
    ],
    sample: Annotated[
        str | None,
        typer.Option(
            "--sample",
            metavar="N|P%",
            help="Check only this many entries of each ledger, evenly spread: 100 or 2%.",
        ),
    ] = None,
    seed: Annotated[
        int,
        typer.Option("--seed", metavar="N", help="Seed for --sample; the same seed checks the same entries."),
    ] = 0,
    rate: Annotated[
        float | None,
        typer.Option(
            "--rate",
            click_type=quantities.count_rate(0.001),
            metavar="N/s",
            help="Check at most this many entries per second.",
        ),
    ] = None,
    bookie: Annotated[
        list[str] | None,
        typer.Option(
            "--bookie", metavar="BOOKIE", help="Check only the replicas on this bookie. Repeatable."
        ),
    ] = None,
    summary: Annotated[
        bool, typer.Option("--summary", help="Print a row for each ledger, not for each bad replica.")
    ] = False,
    password_file: PasswordFile = None,
) -> None:
    """Read and compare every replica of every entry: `bkctl ledger verify 42`.

    `bkctl ledger list -o name | bkctl ledger verify - --sample 1% --rate 5000`
    `bkctl ledger verify 42:0-99 43 --bookie b1:3181 -o jsonl`

    It reads each replica from the bookie that should have it, checks the digest, and compares payload and
    length with the other replicas. A bad replica is `missing`, `digest` (corrupt), `differs` or
    `unreachable`. Consecutive missing or unreachable replicas share one line. DUMMY ledgers have no digest,
    so their replicas are only compared. The check changes nothing and disturbs no writer. In a ledger that is
    not closed, it also covers the stored entries after the last add confirmed. If those lack replicas, the
    ledger counts as partly checked until it is recovered. A ledger that cannot be checked does not stop the
    others. Replicas of entries whose loss an operator has accepted are listed as `given_up`, and do not count
    as bad.

    Exit code 7: there are bad replicas; else 9: replicas, entries or ledgers could not be checked; 3: the
    only ledger named, or a bookie of --bookie, does not exist.
    """
    from bkctl.inspection.verify import VerificationScope, VerificationState

    wanted = _Ledgers.of(ledgers)
    bookies, entries, password = (
        parse_bookie_ids(bookie or ()),
        _sample(sample, seed),
        read_password(password_file),
    )

    def scope_of(each: LedgerRange) -> VerificationScope:
        return VerificationScope(each.ledger_id, each.first, each.last, entries, bookies, password)

    result = run(_verify(metadata_uri(), wanted, scope_of, rate, by_ledger=summary), busy=True)
    if _only_ledger_failed(wanted, result):
        _ledger_id, error = result.errors[0]
        raise error
    for line in _summary(result, all_bookies=not bookies):
        note(line)
    note_deleted(error for _, error in result.errors)
    states = result.states
    if states[VerificationState.BAD]:
        raise typer.Exit(ExitCode.INTEGRITY)
    if states[VerificationState.PARTIAL] or states[VerificationState.ERROR] or states[VerificationState.GONE]:
        raise typer.Exit(ExitCode.PARTIAL)


def _sample(text: str | None, seed: int) -> "EntrySample | None":
    """Parse the value of --sample. Raises BadInputError."""
    from bkctl.inspection.verify import EntrySample

    if text is None:
        return None
    try:
        if text.endswith("%") and (ratio := parse_ratio(text)):
            return EntrySample(ratio=ratio, seed=seed)
        if text.isascii() and text.isdigit() and 0 < int(text) < 2**63:
            return EntrySample(count=int(text), seed=seed)
    except BadInputError, ValueError:
        pass
    raise BadInputError(f"cannot use the sample '{text}'; write a number of entries, or 2%")


@dataclass(frozen=True, slots=True)
class _Ledgers:
    """The ledgers to check. `named`: on the command line and in files. `stdin`: whether it names more."""

    named: Sequence[LedgerRange]
    stdin: bool

    @classmethod
    def of(cls, arguments: Sequence[str]) -> "_Ledgers":
        """Parse the ledger arguments. Raises BadInputError."""
        named: list[LedgerRange] = []
        for argument in arguments:
            if argument.startswith("@"):
                named += map(parse_ledger_range, read_words(Path(argument[1:])))
            elif argument != "-":
                named += map(parse_ledger_range, split_commas(argument))
        if "-" in arguments:
            claim_stdin("ledger ids")
        return cls(list(dict.fromkeys(named)), "-" in arguments)

    @property
    def single(self) -> bool:
        return len(self.named) == 1 and not self.stdin

    async def __aiter__(self) -> AsyncIterator[LedgerRange]:
        """Yield the named ledgers, and then those of stdin as soon as they come."""
        import asyncio

        for wanted in self.named:
            yield wanted
        parser = ListParser("stdin", parse_ledger_range)
        while self.stdin and (line := await asyncio.to_thread(sys.stdin.readline, _LINE_CHARS_MAX)):
            if len(line) == _LINE_CHARS_MAX and not line.endswith("\n"):  # it may end within an id
                raise BadInputError(f"stdin has a line of over {_LINE_CHARS_MAX:,} characters; split it")
            for wanted in parser.feed(line):
                yield wanted
        for wanted in parser.end():
            yield wanted


def _summary(result: "VerificationResult", *, all_bookies: bool) -> Iterator[str]:
    """Yield the lines that are printed at the end."""
    for ledger_id, error in result.errors:
        yield f"not checked, or only partly: ledger {ledger_id}: {error}"
    count = result.states.total()
    bad = ", ".join(f"{number:,} {fault}" for fault, number in sorted(result.faults.items()) if number)
    ledgers = count_of(count, "ledger")
    entries, replicas = count_of(result.entries, "entry"), count_of(result.replicas, "replica")
    yield f"{ledgers}, {entries}, {replicas} read: {bad or 'none bad'}"
    if result.without_digest:
        checked = (
            "their replicas were only compared"
            if all_bookies
            else "omit --bookie to compare all their replicas"
        )
        yield f"{result.without_digest:,} of them are DUMMY, without a digest: {checked}"
    others = ", ".join(f"{n:,} {state}" for state, n in sorted(result.states.items()) if n and state != "ok")
    if others and count > 1:
        yield f"ledgers: {others}"


def _only_ledger_failed(ledgers: _Ledgers, result: "VerificationResult") -> bool:
    """Return whether the command was to check one ledger, and could check nothing of it."""
    return ledgers.single and bool(result.errors) and not result.entries


async def _verify(
    uri: str,
    ledgers: _Ledgers,
    scope_of: "Callable[[LedgerRange], VerificationScope]",
    rate: float | None,
    *,
    by_ledger: bool,
) -> "VerificationResult":
    columns = _SUMMARY_COLUMNS if by_ledger else _COLUMNS
    kind = "LedgerVerificationList" if by_ledger else "BadCopyList"
    async with open_admin(uri) as admin:
        with open_ended_progress("verifying") as update:
            rows = live_row_writer(kind, columns, empty="")

            def write(row: Row) -> None:
                rows.write([row])
                rows.flush()

            def show(event: Progress | Notice) -> None:
                if isinstance(event, Progress) and event.detail:
                    update(int(event.done), event.detail)

            result = await admin.verify_ledgers(
                (scope_of(wanted) async for wanted in ledgers),
                entries_per_second=rate,
                on_bad=None if by_ledger else lambda ledger_id, found: write(_bad_row(ledger_id, found)),
                on_ledger=(lambda check: write(_summary_row(check))) if by_ledger else None,
                progress=show,
            )
            if not _only_ledger_failed(ledgers, result):
                rows.end()
    return result


def _bad_row(ledger_id: int, found: "BadRange") -> Row:
    return {
        "ledger_id": ledger_id,
        "entry_id": found.first,
        "last_entry_id": found.last,
        "entries": found.entries,
        "bookie_id": found.bookie_id,
        "what": found.fault.value,
        "error": found.error,
    }


def _summary_row(check: "LedgerVerification") -> Row:
    return {
        "ledger_id": check.ledger_id,
        "state": check.state.value,
        "entries": check.entries,
        "copies": check.copies,
        "size_bytes": check.size_bytes,
        **{fault: check.bad[fault] for fault in ("missing", "digest", "differs", "unreachable", "given_up")},
        "digest_type": check.digest,
        "error": None if check.error is None else str(check.error),
    }
