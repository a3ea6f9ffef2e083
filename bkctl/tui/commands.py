"""The interface through which `bkctl top` runs bkctl commands on the cluster that it shows."""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Protocol

from bkctl.monitoring.advice import StoppedBookies
from bkctl.monitoring.snapshot import Snapshot

INTERRUPT = "\x03"


@dataclass(frozen=True, slots=True)
class CommandInfo:
    """What a command line would do.

    Attributes:
        changes: it may change a cluster or files.
        dry_run: the words that describe the change without making it, if the command has a dry run.
        prompts: it may ask for a confirmation.
        is_dry_run: the line already has --dry-run.
    """

    changes: bool = False
    dry_run: tuple[str, ...] | None = None
    prompts: bool = False
    is_dry_run: bool = False


@dataclass(frozen=True, slots=True)
class CommandTerminal:
    """The terminal of a command: its size, the receiver of its output, and what the user types."""

    columns: int
    lines: int
    write: Callable[[str], None]
    keys: asyncio.Queue[str]


@dataclass(frozen=True, slots=True)
class Outcome:
    """The exit code of a command, and the words that revert it if it wrote an undo record."""

    code: int
    undo: tuple[str, ...] = ()


class Commands(Protocol):
    """Inspects, completes and runs command lines, which are given without `bkctl`."""

    read_only: bool

    def inspect(self, words: Sequence[str]) -> CommandInfo:
        """Classify a command. Raises BadInputError or RefusedError if it must not run inside the view."""

    def complete(self, words: Sequence[str], begun: str, snapshot: Snapshot | None) -> list[str]:
        """Return the completions of the partial word `begun`, which follows `words`."""

    async def run(self, words: Sequence[str], terminal: CommandTerminal, *, may_change: bool) -> Outcome:
        """Run a command, with --read-only unless it `may_change`. Raises OSError if it cannot be started.

        The command is terminated if the caller is cancelled.
        """

    def stopped(self, snapshot: Snapshot) -> StoppedBookies | None:
        """Return the unavailable bookies that are merely stopped on this machine."""
