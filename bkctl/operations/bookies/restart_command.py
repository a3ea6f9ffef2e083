"""Parses, expands and runs the operator's command that restarts one bookie.

The command is split into words before any value is substituted, and no shell runs it. That is not enough,
because `ssh` and `sh -c` hand their arguments to a shell, and any process that can register a bookie chooses
its id and host. A value is therefore limited to characters that mean nothing to a shell, and may not begin
like an option.
"""

import asyncio
import os
import re
import shlex
import signal
import tempfile
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO

from bkctl.errors import BadInputError, RefusedError, RestartError
from bkctl.operations.progress import ProgressCallback, notify
from bkctl.types import Address, BookieId

PLACEHOLDERS = ("bookie", "host", "short_host", "port")

_COMMAND_CHARS_MAX = 10_000
_PLACEHOLDER = re.compile(r"(?<!\$)\{([a-z_]+)\}")
_SAFE_VALUE = re.compile(r"[A-Za-z0-9_:][A-Za-z0-9_.:-]{0,254}")
_QUOTED = re.compile(r"""\\.|'[^']*'|"(?:\\.|[^"\\])*\"""", re.DOTALL)
_SHELL_SYNTAX = re.compile(r"[;&|<>`$\n]")
_OUTPUT_BYTES, _OUTPUT_LINES = 2_000, 5  # of the end of the output, for an error message
_TERMINATION_S = 5.0
_TIMEOUT_CODE = 124  # of timeout(1)
_SIGNAL_CODES = 128  # a shell reports a signal above this, and ssh a lost connection as 255


class UnknownOutcomeError(RestartError):
    """A restart command was cut off, so its remote part may still be running."""


def parse_command(text: str) -> tuple[str, ...]:
    """Split a command into words as a shell would. Raises BadInputError."""
    if len(text) > _COMMAND_CHARS_MAX or "\0" in text:
        raise BadInputError("the restart command is too long or contains a null character; use a script")
    try:
        words = tuple(shlex.split(text))
    except ValueError as error:
        raise BadInputError(f"the restart command cannot be parsed: {str(error).lower()}") from None
    if found := _SHELL_SYNTAX.search(_QUOTED.sub("", text.strip())):
        raise BadInputError(
            f"the restart command contains an unquoted {found[0]!r}, but no shell runs it; quote the part"
            " that a shell should run, as in ssh {host} 'a && b' or sh -c 'a {host} && b'"
        )
    choices = ", ".join(f"{{{name}}}" for name in PLACEHOLDERS)
    names = [name for word in words for name in _PLACEHOLDER.findall(word)]
    if unknown := [name for name in names if name not in PLACEHOLDERS]:
        raise BadInputError(
            f"the restart command has the unknown placeholder {{{unknown[0]}}}; use {choices}"
        )
    if not names:
        raise BadInputError(f"the restart command does not name the bookie; use one of {choices}")
    return words


def expand_command(words: Sequence[str], bookie_id: BookieId, address: Address) -> tuple[str, ...]:
    """Substitute a bookie's values. Raises RefusedError if one that the command uses is not safe."""
    host = address.host.removeprefix("[").removesuffix("]")
    is_numeric = ":" in host or host.replace(".", "").isdecimal()
    values = {
        "bookie": bookie_id,
        "host": host,
        "short_host": host if is_numeric else host.partition(".")[0],
        "port": str(address.port),
    }

    def substitute(match: re.Match[str]) -> str:
        if not _SAFE_VALUE.fullmatch(value := values[match[1]]):
            raise RefusedError(
                f"{match[0]} of bookie {bookie_id} is {value[:80]!r}, which a shell or a program could"
                " misinterpret; use another placeholder, or restart this bookie by hand"
            )
        return value

    return tuple(_PLACEHOLDER.sub(substitute, word) for word in words)


async def run_command(
    words: Sequence[str],
    timeout_s: float,
    progress: ProgressCallback | None,
    on_start: Callable[[str], Awaitable[None]] | None = None,
    environment: Mapping[str, str] | None = None,
) -> None:
    """Run a command without a terminal or input. Raises RestartError unless it exits with 0 in time.

    A command that is ended halfway may leave its bookie stopped, so the first cancellation waits for it. A
    second one, or the timeout, terminates its process group. `on_start` gets the name for `has_exited`.
    """
    # A file instead of a pipe, because a bookie that the command starts may inherit it and keep it open.
    with tempfile.TemporaryFile() as output:
        try:
            process = await asyncio.create_subprocess_exec(
                *words,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
                env=environment,
            )
        except OSError as error:
            raise RestartError(f"cannot run {words[0]}: {error.strerror}") from None
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + timeout_s
        try:
            if on_start is not None:
                await on_start(f"{process.pid}@{_pid_namespace()}")
            await _wait(process, deadline_s)
        except asyncio.CancelledError:
            notify(progress, "waiting for the restart command to finish; interrupt again to end it")
            await _wait(process, deadline_s)
            raise
        finally:
            timed_out = process.returncode is None
            for number in (signal.SIGTERM, signal.SIGKILL):
                if process.returncode is None:
                    with suppress(ProcessLookupError, PermissionError):
                        os.killpg(process.pid, number)
                    await _wait(process, loop.time() + _TERMINATION_S)
        if timed_out:
            raise UnknownOutcomeError(
                f"the restart command did not finish within {timeout_s:g} s{_tail(output)}"
            )
        if code := process.returncode:
            how = f"exited with code {code}" if code > 0 else f"was ended by signal {-code}"
            is_known = 0 < code <= _SIGNAL_CODES and code != _TIMEOUT_CODE
            kind = RestartError if is_known else UnknownOutcomeError
            raise kind(f"the restart command {how}{_tail(output)}")


def has_exited(process: str) -> bool:
    """Return whether a command's process is known to have ended, which only its own machine can show."""
    pid, _, namespace = process.partition("@")
    if not pid.isdecimal() or not namespace or namespace != _pid_namespace():
        return False
    try:
        os.kill(int(pid), 0)
        # An orphan stays a zombie in a container whose first process reaps no children.
        return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b") ")[2].startswith(b"Z")
    except (OSError, OverflowError, ValueError) as error:
        return isinstance(error, ProcessLookupError)


def _pid_namespace() -> str:
    """Return a unique name of the scope of this machine's process ids, or "" if the system has none."""
    try:
        boot_id = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
        return f"{boot_id}/{Path('/proc/self/ns/pid').stat().st_ino}"
    except OSError:
        return ""


async def _wait(process: asyncio.subprocess.Process, deadline_s: float) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout_at(deadline_s):
            await process.wait()


def _tail(output: IO[bytes]) -> str:
    start = max(os.fstat(output.fileno()).st_size - _OUTPUT_BYTES, 0)
    text = os.pread(output.fileno(), _OUTPUT_BYTES, start).decode(errors="replace")
    lines = [line.strip() for line in text.splitlines() if line.strip()][-_OUTPUT_LINES:]
    return f": {' / '.join(lines)}" if lines else ""
