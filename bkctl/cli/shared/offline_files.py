"""Shared code of `bkctl journal` and `bkctl entrylog`: file names, passwords, payloads, corruption reports.

A file is specified by its path or its id. A plain number is a decimal id, and `0x1a` is a hexadecimal one.
`1a.log` and `1a.txn` mean the file at that path if it exists, and otherwise the hexadecimal id. (BookieShell
reads numbers as decimal in `readlog` and `readjournal`, but as hexadecimal in `readlogmetadata`.) A file
whose name is a number must be written as `./17`.
"""

import enum
import re
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from bkctl.cli.arguments import parse_ledger_id, parse_ledger_range, read_password
from bkctl.cli.confirm import note
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.render import Column, Row
from bkctl.cli.shared.bookie_options import LocalBookie, warn_directory_users
from bkctl.errors import BadInputError, CorruptDataError, NotFoundError
from bkctl.runtime.advice import Command
from bkctl.runtime.paths import names_file, path_exists
from bkctl.runtime.text import count_of

if TYPE_CHECKING:
    from bkctl.offline.corruption import Corruption
    from bkctl.offline.digests import KnownDigests
    from bkctl.offline.directories import BookieDirectories
    from bkctl.offline.entry_logs import EntryFilter

PasswordFiles = Annotated[
    list[Path] | None,
    typer.Option(
        "--password-file",
        metavar="FILE",
        help="A ledger's password, for entries with MAC digests. Repeatable. Default: BKCTL_LEDGER_PASSWORD.",
    ),
]
LedgerOption = Annotated[
    str | None,
    typer.Option("--ledger", metavar="LEDGER", help="Select only this ledger: 42, 0x2a, or a UUID."),
]
EntryOption = Annotated[
    str | None, typer.Option("--entry", metavar="ENTRIES", help="Select only these entries: 7, 0-99, 100-.")
]


class PayloadForm(enum.StrEnum):
    """The formats in which payloads can be shown."""

    HEX = "hex"
    TEXT = "text"


Payload = Annotated[
    PayloadForm | None,
    typer.Option(
        "--payload", metavar="hex|text", help="Show payloads; text escapes bytes that are not UTF-8."
    ),
]

_PREVIEW_CHARS = 64
PAYLOAD_COLUMN = Column(
    "payload", text=lambda text: text if len(text) <= _PREVIEW_CHARS else text[: _PREVIEW_CHARS - 1] + "…"
)
CORRUPTION_COLUMNS = [
    Column("digests_good"),
    Column("digests_bad"),
    Column("digests_unknown"),
    Column("damage_position"),
    Column("damage"),
    Column("lost_bytes"),
    Column("damage_count", wide=True),
    Column(
        "damages",
        wide=True,
        text=lambda damages: "; ".join(f"{d['position']}: {d['detail']}" for d in damages),
    ),
    Column("error"),
]


def directories_from_options(local: LocalBookie) -> "BookieDirectories | None":
    """Return the directories that the options specify, if any. Raises as `directories` does."""
    if local.conf is None and not local.journals and not local.ledgers:
        return None
    return local.directories()


def find_file(text: str, suffix: str, directories: Sequence[Path] | None, option: str) -> Path:
    """Find a file by its path, id or name, as the module docstring describes.

    Raises NotFoundError, and BadInputError if no directory is given or several contain the id.
    """
    is_name = re.fullmatch(rf"[0-9a-f]{{1,16}}\.{suffix}", text) is not None
    if is_name and directories is not None and not names_file(text):
        number = int(text.removesuffix(f".{suffix}"), 16)
    elif re.fullmatch(r"[0-9]{1,20}", text):
        number = int(text)
    elif re.fullmatch(r"0[xX][0-9a-fA-F]{1,16}", text):
        number = int(text, 16)
    else:
        return _path(text)
    name = f"{number:x}.{suffix}"
    if directories is None:
        raise BadInputError(
            f"'{text}' is the id of {name}; add {option} DIR or -c FILE, or name it by its path"
        )
    found = [directory / name for directory in directories if path_exists(directory / name)]
    if not found:
        raise NotFoundError(f"no {name} (id {number}) in {', '.join(map(str, directories))}")
    if len(found) > 1:
        raise BadInputError(f"'{text}' is in several directories; name one of {', '.join(map(str, found))}")
    return found[0]


def _path(text: str) -> Path:
    """Check a path, and warn if a process is using its directory."""
    from bkctl.offline.directories import BookieDirectories
    from bkctl.offline.files import file_status

    path = Path(text)
    file_status(path)
    warn_directory_users(BookieDirectories.of([str(path.parent)], []))
    return path


def known_digests(password_files: list[Path] | None) -> "KnownDigests":
    """Load the passwords for digest checks. Raises BadInputError if a password file is unreadable."""
    from bkctl.offline.digests import KnownDigests

    passwords = [read_password(path) for path in password_files or ()] or [read_password(None)]
    return KnownDigests([password for password in passwords if password is not None])


def parse_entry_filter(ledger: str | None, entries: str | None) -> "EntryFilter":
    """Parse the values of --ledger and --entry. Raises BadInputError."""
    from bkctl.offline.entry_logs import EntryFilter

    ledger_id = None if ledger is None else parse_ledger_id(ledger)
    if entries is None:
        return EntryFilter(ledger_id)
    parsed = parse_ledger_range(f"{ledger or 0}:{entries}")
    return EntryFilter(ledger_id, parsed.first, parsed.last)


def payload_text(payload: bytes, form: PayloadForm) -> str:
    return payload.hex() if form is PayloadForm.HEX else payload.decode("utf-8", "backslashreplace")


def entry_cells(
    ledger_id: int, entry_id: int, entry: bytes, known: "KnownDigests", payload: PayloadForm | None
) -> Row:
    """Return the cells for an entry's header. If the digest type is unknown, the payload includes the digest.

    The cells are empty if the entry is too short for a header.
    """
    from bkctl.formats.entry import HEADER_BYTES, read_header

    cells: dict[str, Any] = {"lac": None, "length": None, "digest": None, "payload_bytes": None}
    if len(entry) >= HEADER_BYTES:
        header = read_header(entry)
        digester = known.of(ledger_id, entry_id, entry)
        payload_at = HEADER_BYTES + (digester.digest_bytes if digester else 0)
        cells["lac"], cells["length"] = header.lac, header.length
        if digester is not None:
            cells["digest"] = digester.digest_type.name
            cells["payload_bytes"] = len(entry) - payload_at
        if payload is not None:
            cells["payload"] = payload_text(entry[payload_at:], payload)
    return cells


ENTRY_COLUMNS = [
    Column("lac"),
    Column("length"),
    Column("payload_bytes"),
    Column("digest", wide=True),
]


def corruption_cells(
    damages: "Sequence[Corruption]", damage_count: int, lost_bytes: int, error: str | None
) -> dict[str, Any]:
    first = damages[0] if damages else None
    return {
        "damage_position": first.position if first else None,
        "damage": first.detail if first else None,
        "lost_bytes": lost_bytes,
        "damage_count": damage_count,
        "damages": [
            {
                "position": damage.position,
                "end": damage.end,
                "detail": damage.detail,
                "ledger_id": damage.ledger_id,
                "entry_id": damage.entry_id,
            }
            for damage in damages
        ],
        "error": error,
    }


def verify_files(
    paths: Sequence[Path], verify: Callable[[Path], Row | None], failures: list[Row]
) -> Iterable[Row]:
    """Yield the row of `verify` for each file that still exists, and add failed rows to `failures`.

    An OSError is raised if there is only one file. Among several, the file gets the state `unreadable`.
    """
    for path in paths:
        try:
            row = verify(path)
        except TimeoutError:  # from --timeout; it is an OSError, too
            raise
        except OSError as error:
            if len(paths) == 1:
                raise
            row = {"path": str(path), "state": "unreadable", "error": error.strerror or str(error)}
        if row is None:
            continue
        if row["state"] not in ("ok", "empty", "torn tail"):
            failures.append(row)
        yield row


def exit_if_unchecked(entries: int) -> None:
    """Exit with 9 if the digests of some entries could not be checked."""
    if entries:
        note(
            f"{count_of(entries, 'entry')} not checked: no known digest matches; for MAC digests, add "
            f"--password-file; '{Command('ledger verify')}' compares the replicas of any ledger"
        )
        raise typer.Exit(ExitCode.PARTIAL)


def raise_corruption(failures: Sequence[Row], count: int) -> None:
    """Raise a CorruptDataError that summarizes the failures, if there are any."""
    if not failures:
        return
    first = failures[0]
    where = "" if first.get("damage_position") is None else f" at byte {first['damage_position']}"
    line = f"{first['path']} is {first['state']}{where}: {first.get('damage') or first.get('error')}"
    raise CorruptDataError(
        line if count == 1 else f"{len(failures)} of {count} files are corrupt; first, {line}"
    )
