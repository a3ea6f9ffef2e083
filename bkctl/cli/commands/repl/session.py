"""The state that lasts from one command of the shell to the next."""

import os
from dataclasses import dataclass

from bkctl.cli.options import GlobalOptions
from bkctl.security.secrets import prompted_secrets_environment


class ShellExit(Exception):  # noqa: N818 it is no error
    """Ends the shell with `code`."""

    def __init__(self, code: int) -> None:
        super().__init__(code)
        self.code = code


@dataclass(slots=True)
class Session:
    """The settings and the last result. `options` are the global options for every command.

    Attributes:
        last_id: the ledger, stream or bookie that `$_` stands for.
        last_key: the column that `last_id` came from.
        code: the exit code of the last pipeline.
        changes: how often the cluster or the choice of it may have changed.
    """

    options: GlobalOptions
    is_interactive: bool
    stops_on_error: bool = False
    shows_timing: bool = False
    uses_pager: bool = True
    last_id: str | None = None
    last_key: str = ""
    code: int = 0
    changes: int = 0

    @property
    def cluster_words(self) -> list[str]:
        """The options that select the cluster."""
        options = self.options
        valued = {"-C": options.context, "-u": options.metadata_uri, "-c": options.bookie_conf}
        words = [word for name, value in valued.items() if value for word in (name, str(value))]
        return [*words, *["--read-migrated"] * options.read_migrated]

    @property
    def words(self) -> list[str]:
        """All options of the session. They precede each command's own options, which override them."""
        options = self.options
        valued = {
            "-o": options.output,
            "--timeout": options.timeout_s and f"{options.timeout_s:f}s",
            "--color": options.color != "auto" and options.color,
        }
        flags = {
            "--read-only": options.read_only,
            "--yes": options.yes,
            "--no-input": options.no_input,
            "--quiet": options.quiet,
            "-v": options.verbose,
        }
        return [
            *self.cluster_words,
            *(word for name, value in valued.items() if value for word in (name, str(value))),
            *(flag for flag, count in flags.items() for _ in range(count)),
        ]

    def own_environment(self) -> dict[str, str]:
        """Return the environment of a bkctl subprocess, which must not prompt for a secret again."""
        return os.environ | prompted_secrets_environment()

    def external_environment(self) -> dict[str, str]:
        """Return the environment of an external command, in which `bkctl` uses this shell's cluster."""
        environment = os.environ | {"BKCTL_LAST": self.last_id or ""}
        chosen = {"BKCTL_METADATA_URI": self.options.metadata_uri, "BKCTL_CONTEXT": self.options.context}
        if any(chosen.values()):
            environment = {name: value for name, value in environment.items() if name not in chosen}
        return environment | {name: value for name, value in chosen.items() if value}
