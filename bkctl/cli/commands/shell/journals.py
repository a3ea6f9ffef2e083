"""Implements the shell commands readjournal and lastmark."""

from pathlib import Path
from typing import Annotated

import typer

from bkctl.cli.commands.journal.app import dump, mark
from bkctl.cli.commands.shell.file_lookup import (
    Body,
    configured_conf,
    configured_directories,
    locate_file,
    normalize_file_id,
    payload_form,
)
from bkctl.cli.commands.shell.settings import configuration, shell_settings, uses_bkctl_output
from bkctl.cli.commands.shell.text import print_lines
from bkctl.cli.shared.bookie_options import LocalBookie
from bkctl.errors import BadInputError


def readjournal(
    journal: Annotated[
        str, typer.Argument(metavar="JOURNAL", help="Journal file: its id in decimal, or its name.")
    ],
    directory: Annotated[
        str | None,
        typer.Option("-dir", metavar="DIR", help="Its directory; needed when the bookie has several."),
    ] = None,
    body: Body = False,
) -> None:
    """Show the records of a journal.

    `bkctl shell -conf bk_server.conf readjournal -msg 26`
    """
    from bkctl.cli.commands.shell.record_text import record_lines
    from bkctl.offline.journals import file_version, records

    conf = configuration()
    journal = normalize_file_id(journal, "txn", 10, conf if directory is None else Path(directory))
    if uses_bkctl_output():
        if directory is None:
            dump(journal, LocalBookie(conf), payload=payload_form(body))
        else:
            dump(journal, LocalBookie(journals=[directory]), payload=payload_form(body))
        return
    settings = shell_settings()
    path, journal_id = locate_file(journal, "txn", lambda: _directories(directory))
    version = file_version(path)
    print_lines([f"Scan journal {journal_id} ({journal_id:x}.txn)"])
    for count, record in enumerate(records(path)):
        if not count:
            print_lines([f"Journal Version : {version}"])
        print_lines(record_lines(record, settings, body=body))


def _directories(directory: str | None) -> tuple[Path, ...]:
    if directory is not None:
        return LocalBookie(journals=[directory]).directories().journals
    found = configured_directories().journals
    if len(found) > 1:
        raise BadInputError(f"the bookie has {len(found)} journals; choose one with -dir: {found[0]} …")
    return found


def lastmark() -> None:
    """Show the log mark of each journal, where its next replay starts.

    `bkctl shell -conf bk_server.conf lastmark`
    """
    from bkctl.offline.journals import last_marks

    if uses_bkctl_output():
        mark(LocalBookie(configured_conf()))
        return
    print_lines(
        f"LastLogMark : Journal Id - {at.journal_id}({at.journal_id:x}.txn), Pos - {at.offset}"
        for at in last_marks(configured_directories()) or []
    )


COMMANDS = {command.__name__: command for command in (readjournal, lastmark)}
