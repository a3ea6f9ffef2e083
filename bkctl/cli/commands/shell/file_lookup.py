"""Resolves the journal and entry log arguments of shell commands, and their payload format."""

import re
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli.commands.shell.settings import configuration, shell_settings
from bkctl.cli.shared.bookie_options import LocalBookie
from bkctl.cli.shared.offline_files import PayloadForm, find_file
from bkctl.errors import BadInputError

if TYPE_CHECKING:
    from bkctl.offline.directories import BookieDirectories

Body = Annotated[bool, typer.Option("-m", "--msg", help="Also show the body: digest and payload.")]


def configured_conf() -> Path:
    """Return the configuration file. Raises BadInputError if none is specified."""
    conf = configuration()
    if conf is None:
        raise BadInputError("which bookie? give -conf FILE before the command, or set BOOKIE_CONF")
    return conf


def configured_directories() -> "BookieDirectories":
    """Return the configured directories. Raises BadInputError, or NotFoundError if one is missing."""
    return LocalBookie(configured_conf()).directories()


def normalize_file_id(text: str, suffix: str, base: int, named: Path | None) -> str:
    """Convert a file argument to the hexadecimal id that the native commands accept.

    The argument may be a number in `base` or, if a configuration or directory is `named`, a file name. Any
    other text is a path and is returned unchanged.

    Raises BadInputError for a number when no directories are named.
    """
    if re.fullmatch("[0-9]{1,19}" if base == 10 else "[0-9a-fA-F]{1,16}", text):
        if named is None:
            configured_conf()
        return f"0x{int(text, base):x}"
    name = re.fullmatch(rf"([0-9a-f]{{1,16}})\.{suffix}", text)
    return text if name is None or named is None else f"0x{name[1]}"


def locate_file(text: str, suffix: str, directories: Callable[[], Sequence[Path]]) -> tuple[Path, int]:
    """Return (path, id) of the log or journal that `normalize_file_id` named; search `directories` for ids.

    For a path, upstream uses only its id and still searches the directories.
    """
    is_id = text.startswith("0x")
    path = find_file(text, suffix, directories() if is_id else None, "-conf")
    match = re.fullmatch(rf"([0-9a-f]{{1,16}})\.{suffix}", path.name)
    if match is None:
        raise BadInputError(f"{path} has no name of an entry log (1a.log) or a journal (1a.txn)")
    return path, int(match[1], 16)


def payload_form(body: bool) -> PayloadForm | None:
    if not body:
        return None
    return PayloadForm.HEX if shell_settings().entry_format == "hex" else PayloadForm.TEXT
