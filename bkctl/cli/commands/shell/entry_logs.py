"""Implements the shell commands readlog, readlogmetadata and activeledgers."""

from collections.abc import Iterator
from pathlib import Path
from typing import Annotated

import click
import typer

from bkctl.cli.commands.entrylog import app as entrylog
from bkctl.cli.commands.shell.file_lookup import (
    Body,
    configured_conf,
    configured_directories,
    locate_file,
    normalize_file_id,
    payload_form,
)
from bkctl.cli.commands.shell.settings import cluster_uri, configuration, shell_settings, uses_bkctl_output
from bkctl.cli.commands.shell.text import print_lines
from bkctl.cli.event_loop import run
from bkctl.cli.options import global_options
from bkctl.cli.shared.bookie_options import LocalBookie
from bkctl.formats.entry_log import SIZE_BYTES, ScannedEntry

_INT64_MAX = 2**63 - 1
_OUT_OF_RANGE = (
    "Probably the position range, you have provided is lesser than the LOGFILE_HEADER_SIZE (1024) "
    "or greater than the current log filesize."
)


def readlog(
    log: Annotated[str, typer.Argument(metavar="LOG", help="Entry log: its id in decimal, or its file.")],
    body: Body = False,
    ledger: Annotated[
        str | None, typer.Option("-l", "--ledgerid", metavar="LEDGER", help="Only entries of this ledger.")
    ] = None,
    entry_id: Annotated[
        int,
        typer.Option(
            "-e", "--entryid", metavar="ENTRY", min=-1, max=_INT64_MAX, help="With -l: only this one."
        ),
    ] = -1,
    start: Annotated[
        int, typer.Option("-sp", "--startpos", metavar="BYTE", min=-1, help="From this byte on.")
    ] = -1,
    end: Annotated[
        int, typer.Option("-ep", "--endpos", metavar="BYTE", min=-1, help="With -sp: to this byte.")
    ] = -1,
) -> None:
    """Show the entries of an entry log, without checking digests.

    `bkctl shell -conf bk_server.conf readlog 26 -ledgerid 42`
    `bkctl shell readlog /data/ledgers/current/1a.log -msg`
    """
    from bkctl.cli.commands.shell.record_text import entry_lines

    settings = shell_settings()
    ledger_id = None if ledger is None else settings.parse_ledger_id(ledger)
    if (ledger_id is not None and start >= 0) or (ledger_id is None and entry_id >= 0) or end >= 0 > start:
        raise _usage("take -l, or -l and -e, or -sp, or -sp and -ep")
    if 0 <= end < start:
        raise _usage("-sp is greater than -ep")
    conf = configuration()
    log = normalize_file_id(log, "log", 10, conf)
    if uses_bkctl_output():
        entrylog.dump(
            log,
            LocalBookie(conf),
            ledger=None if ledger_id is None else str(ledger_id),
            entries=None if entry_id < 0 else str(entry_id),
            first=max(start, 0),
            last=None if end < 0 else end + SIZE_BYTES,
            payload=payload_form(body),
        )
        return
    path, log_id = locate_file(log, "log", _directories)
    name = f"{log_id} ({log_id:x}.log)"
    one = f" EntryId {entry_id}" if entry_id >= 0 else ""
    if start >= 0:
        what = f" for PositionRange: {start} - {end}"
        nothing = f"Entry log {name} doesn't has any entry in the range {start} - {end}. {_OUT_OF_RANGE}"
    elif ledger_id is not None:
        what = f" for LedgerId {ledger_id} {one and f' for{one}'}"
        nothing = f"LedgerId {ledger_id} {one} is not available in the entry log {name}"
    else:
        what = nothing = ""
    print_lines([f"Scan entry log {name}{what}"])
    found = False
    for entry in _chosen_entries(path, ledger_id, entry_id, start, end):
        found = True
        print_lines(entry_lines(entry.position - SIZE_BYTES, entry.entry, settings, body=body))
    if not found and nothing:
        print_lines([nothing])


def _chosen_entries(
    path: Path, ledger_id: int | None, entry_id: int, start: int, end: int
) -> Iterator[ScannedEntry]:
    from bkctl.offline.entry_logs import entries

    for entry in entries(path):
        if start >= 0:
            if 0 <= end < entry.position - SIZE_BYTES:
                return
            if entry.position + len(entry.entry) > start:
                yield entry
        elif ledger_id in (None, entry.ledger_id) and entry_id in (-1, entry.entry_id):
            yield entry
            if entry_id >= 0:
                return


def readlogmetadata(
    log: Annotated[str, typer.Argument(metavar="LOG", help="Entry log: its id in HEXADECIMAL, or its file.")],
) -> None:
    """Show the ledgers in an entry log and their bytes.

    `bkctl shell -conf bk_server.conf readlogmetadata 1a`
    """
    settings = shell_settings()
    conf = configuration()
    log = normalize_file_id(log, "log", 16, conf)
    if uses_bkctl_output():
        entrylog.show(log, LocalBookie(conf))
        return
    path, log_id = locate_file(log, "log", _directories)
    _, _, sizes = entrylog.ledger_sizes(path)
    total = sum(sizes.values())
    print_lines(
        [
            f"Print entryLogMetadata of entrylog {log_id} ({log_id:x}.log)",
            f"entryLogId: {log_id}, remaining size: {total}, total size: {total}, usage: {float(total > 0)}",
        ]
    )
    print_lines(
        f"--------- Lid={settings.ledger_id_text(ledger_id)}, TotalSizeOfEntriesOfLedger={size}  ---------"
        for ledger_id, size in sizes.items()
    )


def activeledgers(
    log: Annotated[str, typer.Option("-l", "--logId", metavar="LOG", help="Entry log: its id in decimal.")],
    timeout_ms: Annotated[
        int | None, typer.Option("-t", min=1, metavar="MS", help="Give up after this time.")
    ] = None,
) -> None:
    """List the ledgers of an entry log that still exist.

    `bkctl shell -conf bk_server.conf activeledgers -l 26`
    """
    from bkctl.cli.commands.entrylog.live import filter_existing_ledgers, live

    conf = configured_conf()
    if timeout_ms is not None:
        global_options().timeout_s = timeout_ms / 1000
    log = normalize_file_id(log, "log", 10, conf)
    uri = cluster_uri()
    if uses_bkctl_output():
        live(log, LocalBookie(conf))
        return
    path, log_id = locate_file(log, "log", _directories)
    _, _, sizes = entrylog.ledger_sizes(path)
    alive = run(filter_existing_ledgers(uri, sizes))
    if not sizes:
        print_lines([f"Ledgers on log file {log_id} is empty"])
    if not alive:
        print_lines([f"No active ledgers on log file {log_id}"])
        return
    settings = shell_settings()
    print_lines([f"Active ledgers on entry log {log_id} as follow:"])
    print_lines(f"{settings.ledger_id_text(ledger_id)} " for ledger_id in alive)


def _directories() -> tuple[Path, ...]:
    return configured_directories().ledgers


def _usage(reason: str) -> click.UsageError:
    return click.UsageError(reason, ctx=click.get_current_context())


COMMANDS = {command.__name__: command for command in (readlog, readlogmetadata, activeledgers)}
