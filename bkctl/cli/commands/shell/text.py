"""Formats output like BookieShell up to 4.17. Later versions print the same values as log attributes.

Source: upstream LedgerMetadataImpl.toString, FormatUtil, StringEntryFormatter, HexDumpEntryFormatter,
CommandHelpers; Netty's prettyHexDump, Commons IO's HexDump.
"""

import sys
from binascii import b2a_base64
from collections.abc import Iterable, Iterator

import click

from bkctl.cli.commands.shell.log_layout import PlainLine, log_prefix
from bkctl.cli.commands.shell.settings import ShellSettings, shell_settings, uses_bkctl_output
from bkctl.runtime.text import one_line
from bkctl.types import Address, LedgerMetadata

_ROW_BYTES = 16
_NETTY_RULER = f"+{'-' * 8}+{'-' * 49}+{'-' * 16}+"
_NETTY_HEAD = (
    f"         +{'-' * 49}+",
    f"         |{''.join(f'  {column:x}' for column in range(_ROW_BYTES))} |",
    _NETTY_RULER,
)


def print_lines(lines: Iterable[str], level: str = "INFO") -> None:
    """Print lines unchanged for scripts, and without control characters on a terminal.

    `level` is the level of upstream's log line, for --java-log.
    """
    context, head = click.get_current_context(silent=True), ""
    if context is not None and isinstance(context.obj, ShellSettings) and context.obj.log is not None:
        head = log_prefix(context.obj.log, str(context.command.name), level)
    shown = one_line if sys.stdout.isatty() else str
    texts = (f"{'' if isinstance(line, PlainLine) else head}{shown(line)}\n" for line in lines)
    sys.stdout.writelines(["".join(texts)] if isinstance(lines, list) else texts)  # stdout may be unbuffered


def print_log_line(line: str, level: str = "INFO") -> None:
    """Print a line of upstream's log that is not a result, and therefore only with --java-log."""
    if shell_settings().log is not None and not uses_bkctl_output():
        print_lines([line], level)


def metadata_text(metadata: LedgerMetadata) -> str:
    """Format metadata like upstream, but without a password. Custom metadata is sorted by key."""
    end = f"length={metadata.length}, lastEntryId={metadata.last_entry_id}, " if metadata.closed else ""
    access = ""
    if metadata.password is not None:
        digest = metadata.digest_type.name if metadata.digest_type is not None else "null"
        access = f"digestType={digest}, password={'OMITTED' if metadata.password else _base64(b'')}, "
    ensembles = ", ".join([f"{s.first_entry_id}=[{', '.join(s.ensemble)}]" for s in metadata.segments])
    custom = ", ".join([f"{key}={_base64(value)}" for key, value in sorted(metadata.custom_metadata.items())])
    return (
        f"LedgerMetadata{{formatVersion={metadata.format_version}, ensembleSize={metadata.ensemble_size}, "
        f"writeQuorumSize={metadata.write_quorum_size}, ackQuorumSize={metadata.ack_quorum_size}, "
        f"state={metadata.state.name}, {end}{access}ensembles={{{ensembles}}}, customMetadata={{{custom}}}}}"
    )


def _base64(value: bytes) -> str:
    return "base64:" + b2a_base64(value, newline=False).decode()


def bookie_text(bookie_id: str, address: Address | None, ip: str | None, host_name: str) -> str:
    """Format a bookie like upstream. `address` is None if unknown, and `ip` is None if unresolved."""
    if address is None:
        return f"BookieID:{bookie_id}, IP:UNKNOWN, Port:0, Hostname:UNKNOWN"
    return f"BookieID:{bookie_id}, IP:{ip or 'UNKNOWN'}, Port:{address.port}, Hostname:{host_name}"


def payload_lines(payload: bytes, settings: ShellSettings) -> Iterator[str]:
    """Format an entry's body in the selected entry format."""
    if settings.entry_format == "hex":
        return map(PlainLine, _hex_lines(payload))
    return map(PlainLine, payload.decode(errors="replace").split("\n"))


def _hex_lines(data: bytes) -> Iterator[str]:
    for start in range(0, len(data), _ROW_BYTES):
        row = data[start : start + _ROW_BYTES]
        yield f"{start:08X} {row.hex(' ').upper():<47} {_visible(row)}"


def netty_lines(data: bytes) -> Iterator[str]:
    if not data:
        return
    yield from _NETTY_HEAD
    for start in range(0, len(data), _ROW_BYTES):
        row = data[start : start + _ROW_BYTES]
        yield f"|{start:08x}| {row.hex(' '):<47} |{_visible(row):<16}|"
    yield _NETTY_RULER


def _visible(row: bytes) -> str:
    return "".join(chr(byte) if 0x20 <= byte < 0x7F else "." for byte in row)
