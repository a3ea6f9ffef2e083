"""Declares and parses common arguments, such as ledger ids, entry ranges, quorum sizes and passwords."""

import os
import re
import sys
import uuid
from collections.abc import Iterable
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, BinaryIO, NamedTuple

import typer

from bkctl.cli.standard_input import STDIN, claim_stdin, read_stdin_text
from bkctl.errors import BadInputError
from bkctl.runtime import text as user_text
from bkctl.runtime.advice import Command
from bkctl.types import DigestType, EntryId, LedgerId

if TYPE_CHECKING:
    from bkctl.operations.ledgers.create import NewLedger

FIRST_ENTRY_ID = EntryId(0)

_INT64_MAX = 2**63 - 1
_PASSWORD_BYTES_MAX = 4096

LedgerArguments = Annotated[
    list[str],
    typer.Argument(metavar="LEDGER...", help="Ledger ids, as in 1 2 or 1,2; - reads them from stdin."),
]
Ignore = Annotated[
    list[str] | None,
    typer.Option(
        "--ignore",
        metavar="REASON",
        help="Continue despite this reason of the stop check, such as last_copy. Repeatable.",
    ),
]
Raw = Annotated[
    bool, typer.Option("--raw", help="Print only the payloads, as they were written; see --entry-per.")
]
Hex = Annotated[bool, typer.Option("--hex", help="Show payloads in hexadecimal, even if they are text.")]
OnlyLedgers = Annotated[
    list[str] | None,
    typer.Option(
        "--ledger",
        metavar="LEDGER",
        help="Select only these ledgers, as in 1,2; - reads them from stdin. Repeatable.",
    ),
]
LedgerArgument = Annotated[str, typer.Argument(metavar="LEDGER", help="Ledger id: 42, 0x2a, or a UUID.")]
PasswordFile = Annotated[
    Path | None,
    typer.Option(
        "--password-file",
        metavar="FILE",
        help="Read the ledger's password from this file, ignoring a final newline. Default: "
        "BKCTL_LEDGER_PASSWORD, or the password in the ledger's metadata (a new ledger has none).",
    ),
]
EnsembleSize = Annotated[
    int | None,
    typer.Option(
        "-E",
        "--ensemble",
        min=1,
        help="Ensemble size. Default: 3, or all bookies if there are fewer. If only 2 of more bookies are "
        "writable: 2, with a warning. One of several is not enough.",
    ),
]
WriteQuorumSize = Annotated[
    int | None,
    typer.Option("-Q", "--write-quorum", min=1, help="Replicas of each entry. Default: the ensemble size."),
]
AckQuorumSize = Annotated[
    int | None,
    typer.Option(
        "-A", "-a", "--ack-quorum", min=1, help="Replicas that must acknowledge an add. Default: a majority."
    ),
]
Digest = Annotated[
    str, typer.Option("--digest", metavar="crc32c|crc32|mac|dummy", help="Digest type of the entries.")
]
CustomMetadata = Annotated[
    list[str] | None, typer.Option("--meta", metavar="KEY=VALUE", help="Custom metadata. Repeatable.")
]
_FILE_BYTES_MAX = 64 << 20


class LedgerRange(NamedTuple):
    """The entries `first` to `last` of a ledger, inclusive. If `last` is None, the range is open-ended."""

    ledger_id: LedgerId
    first: EntryId = FIRST_ENTRY_ID
    last: EntryId | None = None


def parse_ledger_id(text: str) -> LedgerId:
    """Parse 42, 0x2a, or BookieShell's UUID form (its high half is zero). Raises BadInputError."""
    if re.fullmatch(r"[0-9]{1,100}|0[xX][0-9a-fA-F]{1,100}", text):
        value = int(text, 16 if text[:2] in ("0x", "0X") else 10)
    elif re.fullmatch(r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}", text):
        value = uuid.UUID(text).int
    elif re.match(r"\s*LEDGER(_ID)?\b", text):
        raise BadInputError(
            "'LEDGER ID' is not a ledger id, but the header of a table; print only ids with -o name, as in "
            f"id=$({Command('ledger create -o name')})"
        )
    else:
        raise BadInputError(f"'{text[:100]}' is not a ledger id; use 42, 0x2a or a UUID")
    if value > _INT64_MAX:
        raise BadInputError(f"ledger id '{text}' is larger than 2^63-1")
    return LedgerId(value)


def parse_ledger_ids(words: Iterable[str]) -> list[LedgerId]:
    """Parse a list of ledger ids as `expand_list` does, and drop duplicates. Raises BadInputError."""
    return list(dict.fromkeys(map(parse_ledger_id, expand_list(words))))


def expand_list(words: Iterable[str]) -> list[str]:
    """Split `words` at commas, and replace `-` with the words on stdin, which may be none."""
    return [each for word in words for each in (_words_on_stdin() if word == STDIN else split_commas(word))]


def split_commas(word: str) -> list[str]:
    """Split `1,2` or `1,` into its ids. The path of a node stays whole. Raises BadInputError."""
    if "," not in word or word.startswith("/"):
        return [word]
    if re.fullmatch(r"[0-9]{1,3}(,[0-9]{3})+", word):
        number = word[:100].replace(",", "")
        several = "" if ",0" in word else f", or add a final comma for several: {word[:100]},"
        raise BadInputError(
            f"'{word[:100]}' looks like one number, but commas separate ledger ids; write {number} for one"
            f" ledger{several}"
        )
    return [part for part in word.split(",") if part] or [word]


def _words_on_stdin() -> list[str]:
    """Read ledger ids or node paths. Raises BadInputError."""
    from bkctl.cli.stdin_lists import parse_list

    def checked(word: str) -> str:
        if not word.startswith("/"):
            parse_ledger_id(word)
        return word

    return parse_list(read_stdin_text("ledger ids"), "stdin", checked)


def parse_ledger_range(text: str) -> LedgerRange:
    """Parse `42`, `42:7` (one entry), `42:0-99` or `42:100-` (up to the end). Raises BadInputError."""
    ledger, colon, entries = text.partition(":")
    ledger_id = parse_ledger_id(ledger)
    if not colon:
        return LedgerRange(ledger_id)
    match = re.fullmatch(r"([0-9]{1,19})(?:(-)([0-9]{1,19})?)?", entries)
    if match is None:
        raise BadInputError(f"invalid entry range '{entries}'; use {ledger}:0-99, {ledger}:7 or {ledger}:7-")
    first = int(match[1])
    last = int(match[3]) if match[3] else None if match[2] else first
    if first > _INT64_MAX or (last is not None and not first <= last <= _INT64_MAX):
        raise BadInputError(f"the range '{entries}' ends before it begins; write the lower entry first")
    return LedgerRange(ledger_id, EntryId(first), None if last is None else EntryId(last))


def parse_digest(text: str) -> DigestType:
    """Parse the name of a digest type. Raises BadInputError if it is unknown."""
    by_name = {digest.name.lower(): digest for digest in DigestType} | {"hmac": DigestType.MAC}
    try:
        return by_name[text.lower()]
    except KeyError:
        raise BadInputError(f"unknown digest type '{text}'; use crc32c, crc32, mac or dummy") from None


def parse_custom_metadata(pairs: list[str] | None) -> dict[str, bytes]:
    """Turn ["k=v"] into {"k": b"v"}. Raises BadInputError."""
    metadata = {}
    for pair in pairs or []:
        key, equals, value = pair.partition("=")
        if not key or not equals:
            raise BadInputError(f"invalid metadata '{pair}'; use KEY=VALUE")
        metadata[key] = os.fsencode(value)
    return metadata


def _open_input(path: Path, purpose: str) -> AbstractContextManager[BinaryIO]:
    """Open a file, or stdin for `-`. Raises OSError or BadInputError."""
    if str(path) != STDIN:
        return path.open("rb")
    claim_stdin(purpose)
    return nullcontext(sys.stdin.buffer)


def read_password(path: Path | None) -> bytes | None:
    """Return the password from the file or from BKCTL_LEDGER_PASSWORD, if any. Raises BadInputError."""
    if path is None:
        text = os.environ.get("BKCTL_LEDGER_PASSWORD")
        return None if text is None else os.fsencode(text)
    try:
        with _open_input(path, "the password") as file:
            password = file.read(_PASSWORD_BYTES_MAX + 1)
    except OSError as error:
        raise BadInputError(f"cannot read the password file {path}: {error.strerror}") from error
    if len(password) > _PASSWORD_BYTES_MAX:
        raise BadInputError(f"the password file {path} is longer than {_PASSWORD_BYTES_MAX} bytes")
    return password.removesuffix(b"\n").removesuffix(b"\r")


def parse_new_ledger(
    ensemble: int | None,
    write_quorum: int | None,
    ack_quorum: int | None,
    digest: str,
    meta: list[str] | None,
    ledger_id: str | None,
    password: bytes | None,
) -> "NewLedger":
    """Parse the options that describe a new ledger. Raises BadInputError."""
    from bkctl.client.replication import RequestedReplication
    from bkctl.operations.ledgers.create import NewLedger

    RequestedReplication(ensemble, write_quorum, ack_quorum)  # validates the sizes
    return NewLedger(
        ensemble,
        write_quorum,
        ack_quorum,
        parse_digest(digest),
        parse_custom_metadata(meta),
        None if ledger_id is None else parse_ledger_id(ledger_id),
        password,
    )


def read_words(path: Path) -> list[str]:
    """Return the words of the file, which is a list of ledgers. Raises BadInputError."""
    from bkctl.cli.stdin_lists import parse_list

    try:
        with _open_input(path, f"the ledgers in {path}") as file:
            data = file.read(_FILE_BYTES_MAX + 1)
    except OSError as error:
        raise BadInputError(f"cannot read the ledgers in {path}: {error.strerror}") from error
    if len(data) > _FILE_BYTES_MAX:
        raise BadInputError(f"{path} is longer than {_FILE_BYTES_MAX:,} bytes; give it in parts")
    try:
        return parse_list(user_text.decode(data), str(path), str)
    except UnicodeError as error:
        raise BadInputError(f"cannot read the ledgers in {path}: {error}") from error
