"""Runs the commands of `bkctl top` in subprocesses, each on a pseudo-terminal."""

import asyncio
import codecs
import fcntl
import os
import signal
import struct
import termios
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import click

from bkctl.cli.options import INHERITED
from bkctl.cli.shared.command_words import parse_command
from bkctl.cli.shared.health_report import stopped_bookies
from bkctl.cli.traits import traits_of
from bkctl.config.contexts import Context
from bkctl.errors import BadInputError, BkctlError, RefusedError
from bkctl.monitoring.advice import StoppedBookies
from bkctl.monitoring.snapshot import Snapshot
from bkctl.security.child_process import child_bkctl
from bkctl.tui.commands import INTERRUPT, CommandInfo, CommandTerminal, Outcome

if TYPE_CHECKING:
    from bkctl.operations.metadata.changes import RecordedChange

# The pane shows no colours, and cannot host a pager.
_PANE_ENVIRONMENT = {"TERM": "xterm", "NO_COLOR": "1", "PAGER": "cat", "MANPAGER": "cat"}
_READ_BYTES = 16 * 1024


class Subcommands:
    """Runs commands on the view's cluster and with its credentials, whatever the current context."""

    def __init__(self, cluster: Context) -> None:
        self._cluster = cluster
        self.read_only = cluster.read_only

    def inspect(self, words: Sequence[str]) -> CommandInfo:
        try:
            parsed = parse_command(words)
        except click.UsageError:
            return CommandInfo()  # the command itself explains the mistake
        path, command, arguments, options, _ = parsed
        traits, name = traits_of(command), " ".join(path)
        if "--help" in options:
            return CommandInfo()
        if traits.interactive:
            raise BadInputError(f"'{name}' needs a terminal of its own")
        if selecting := parsed.cluster_options.keys() | (parsed.options & {"--proxy-url"}):
            raise RefusedError(
                f"{min(selecting)} would send these credentials to another cluster; c switches the context"
            )
        if traits.changes and self.read_only and not traits.applies("--read-only"):
            raise RefusedError(f"this view is read-only, and '{name}' makes changes")
        if not traits.changes or "--dry-run" in options:
            return CommandInfo(is_dry_run="--dry-run" in options)
        if not any("--dry-run" in parameter.opts for parameter in command.params):
            return CommandInfo(changes=True, prompts=traits.prompts)
        # At the end of the line, --dry-run could become an argument or the value of an option.
        dry_run = (*words[: len(words) - len(arguments)], "--dry-run", *arguments)
        return CommandInfo(changes=True, dry_run=dry_run, prompts=traits.prompts)

    def complete(self, words: Sequence[str], begun: str, snapshot: Snapshot | None) -> list[str]:
        from bkctl.cli.shared.completer import candidates

        return candidates(words, begun, lambda kind: [] if snapshot is None else _names(kind, snapshot))

    async def run(self, words: Sequence[str], terminal: CommandTerminal, *, may_change: bool) -> Outcome:
        from bkctl.operations.metadata.undo_log import undo_files

        earlier = set(undo_files())
        guard = () if may_change and not self.read_only else ("--read-only",)
        child = child_bkctl([*guard, INHERITED, *words], self._cluster)
        pid, code = await _run_on_terminal(child.arguments, child.environment | _PANE_ENVIRONMENT, terminal)
        return Outcome(code, await asyncio.to_thread(_undo_of, pid, earlier) if may_change else ())

    def stopped(self, snapshot: Snapshot) -> StoppedBookies | None:
        return stopped_bookies(snapshot, self._cluster.metadata_uri)


def _names(kind: str, snapshot: Snapshot) -> list[str]:
    page = snapshot.page.value
    return {
        "bookies": [bookie.bookie_id for bookie in snapshot.bookies],
        "ledgers": [str(row.ledger_id) for row in (page.rows if page else ())],
        "streams": [row.name for row in snapshot.streams.value or ()],
    }.get(kind, [])


def _undo_of(pid: int, earlier: set[Path]) -> tuple[str, ...]:
    """Return the command that reverts what a process has recorded. `last` could be another command's."""
    from bkctl.operations.metadata.undo_records import list_undo_records, read_changes

    for record in list_undo_records():
        if record.name.endswith(f"-{pid}") and earlier.isdisjoint(record.parts) and not record.rollback_hint:
            with suppress(BkctlError, OSError):
                if any(map(_is_revertible, read_changes(record))):
                    return "undo", "apply", record.name
    return ()


def _is_revertible(change: "RecordedChange") -> bool:
    """Return False for an update of a ledger, such as its recovery, which an undo would not revert."""
    from bkctl.formats import ledger_metadata

    try:
        ledger_metadata.decode(change.data)
    except BkctlError:
        return True
    return change.new_sha256 is None


async def _run_on_terminal(
    command: Sequence[str], environment: Mapping[str, str], terminal: CommandTerminal
) -> tuple[int, int]:
    """Run a process to its end, and return its id and exit code. It is terminated on cancellation."""
    loop, decoder = asyncio.get_running_loop(), codecs.getincrementaldecoder("utf-8")(errors="replace")
    ours, theirs = os.openpty()

    def read() -> bool:
        try:
            data = os.read(ours, _READ_BYTES)
        except BlockingIOError:
            return False
        terminal.write(decoder.decode(data))
        return bool(data)

    async def send_keys(process: asyncio.subprocess.Process) -> None:
        while key := await terminal.keys.get():
            with suppress(BlockingIOError, ProcessLookupError):
                if key == INTERRUPT:
                    process.send_signal(signal.SIGINT)
                else:
                    os.write(ours, key.encode(errors="replace"))

    try:
        os.set_blocking(ours, False)
        fcntl.ioctl(ours, termios.TIOCSWINSZ, struct.pack("HHHH", terminal.lines, terminal.columns, 0, 0))
        process = await asyncio.create_subprocess_exec(
            *command,
            stdin=theirs,
            stdout=theirs,
            stderr=theirs,
            env=environment,
            start_new_session=True,  # Ctrl-C must reach only the view
        )
        loop.add_reader(ours, read)
        typing = asyncio.create_task(send_keys(process))
        try:
            code = await process.wait()
        finally:
            typing.cancel()
            loop.remove_reader(ours)
            if process.returncode is None:
                with suppress(ProcessLookupError):
                    process.terminate()
        while read():
            pass
        return process.pid, code if code >= 0 else 128 - code
    finally:
        os.close(ours)
        os.close(theirs)
