"""The processes that `bkctl top` starts: its actions and checks, and its successor after a context switch."""

import asyncio
import os
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import NoReturn

from bkctl.config.contexts import read_contexts
from bkctl.security.credentials import subprocess_environment
from bkctl.tui.actions import CommandResult, ContextChoice

OUTPUT_BYTES_MAX = 256 * 1024  # of each stream

_BKCTL = (sys.executable, "-m", "bkctl")
_CONNECT_TIMEOUT = "30s"
_CLUSTER_VARIABLES = (
    "BKCTL_METADATA_URI", "BKCTL_CONTEXT", "BKCTL_CLIENT_CONF", "BKCTL_LEDGER_PASSWORD", "BKCTL_TYPED",
)  # fmt: skip


async def run_action(uri: str, words: Sequence[str]) -> CommandResult:
    """Run a command on the view's cluster with the view's credentials, regardless of the current context."""
    with subprocess_environment() as environment:
        return await _run(words, environment | {"BKCTL_METADATA_URI": uri})


async def run_check(uri: str, words: Sequence[str]) -> CommandResult:
    """Run a command like `run_action`, but with --read-only, so that it is refused if it changes anything."""
    return await run_action(uri, ["--read-only", *words])


class ContextSwitch:
    """Provides the view with the contexts of the user. `current` is the one that it shows, if any."""

    def __init__(self, current: str) -> None:
        self._current = current

    def choices(self) -> list[ContextChoice]:
        """Return all contexts. Raises CorruptDataError or OSError if their file cannot be read."""
        return [
            ContextChoice(name, context.metadata_uri, context.read_only, current=name == self._current)
            for name, context in sorted(read_contexts().by_name.items())
        ]

    async def try_out(self, name: str) -> CommandResult:
        """Connect to the metadata store of a context, with the credentials of that context."""
        words = ["--read-only", f"--context={name}", "cookie", "list", "--timeout", _CONNECT_TIMEOUT]
        return await _run(words, _neutral_environment())


def restart_with(name: str, options: Sequence[str]) -> NoReturn:
    """Replace this process with `bkctl top` for the context `name`.

    Credentials are process-wide, and passwords, tickets and connections are cached. Only a new program image
    guarantees that none of them reaches the other cluster.
    """
    os.execve(_BKCTL[0], [*_BKCTL, "top", f"--context={name}", *options], _neutral_environment())


def _neutral_environment() -> dict[str, str]:
    """Return the environment without the variables that select a cluster or hold its credentials."""
    return {name: value for name, value in os.environ.items() if name not in _CLUSTER_VARIABLES}


async def _run(words: Sequence[str], environment: Mapping[str, str]) -> CommandResult:
    """Run bkctl in a subprocess, which is terminated if the caller is cancelled."""
    process = await asyncio.create_subprocess_exec(
        *(*_BKCTL, *words, "--no-input"),
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
        env=environment,
        start_new_session=True,  # Ctrl-C must reach only the view
    )
    assert process.stdout is not None
    assert process.stderr is not None
    try:
        output, errors = await asyncio.gather(_beginning(process.stdout), _beginning(process.stderr))
        return CommandResult(await process.wait(), output, errors)
    finally:
        if process.returncode is None:
            with suppress(ProcessLookupError):
                process.terminate()


async def _beginning(stream: asyncio.StreamReader) -> str:
    """Read a stream to its end, and return the text of at most `OUTPUT_BYTES_MAX` bytes."""
    kept = b""
    while chunk := await stream.read(64 * 1024):
        if len(kept) <= OUTPUT_BYTES_MAX:
            kept += chunk
    text = kept[:OUTPUT_BYTES_MAX].decode(errors="replace")
    return (
        text
        if len(kept) <= OUTPUT_BYTES_MAX
        else f"{text}…\nThe rest is omitted; run the command in a shell."
    )
