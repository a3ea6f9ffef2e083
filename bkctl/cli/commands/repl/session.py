"""The state that lasts from one command of the shell to the next."""

from contextlib import ExitStack
from dataclasses import dataclass, field

from bkctl.cli.commands.repl.cluster import ShellCluster
from bkctl.cli.commands.repl.last_object import LastObject
from bkctl.cli.options import INHERITED, READ_ONLY_VARIABLE, GlobalOptions
from bkctl.cli.shared.command_words import ParsedCommand
from bkctl.config.contexts import script_environment


class ShellExit(Exception):  # noqa: N818 it is no error
    """Ends the shell with `code`."""

    def __init__(self, code: int) -> None:
        super().__init__(code)
        self.code = code


@dataclass(slots=True)
class Session:
    """The settings and the last result. `options` are the global options for every command.

    Attributes:
        last: the ledger, stream or bookie that `$_` stands for.
        code: the exit code of the last pipeline.
        changes: how often the cluster or the choice of it may have changed.
        scripts: holds the files of external commands, which may continue in the background.
    """

    options: GlobalOptions
    cluster: ShellCluster
    is_interactive: bool
    stops_on_error: bool = False
    shows_timing: bool = False
    uses_pager: bool = True
    last: LastObject | None = None
    code: int = 0
    changes: int = 0
    scripts: ExitStack = field(default_factory=ExitStack)

    def switch_to(self, cluster: ShellCluster) -> None:
        if self.is_interactive:
            cluster.pin()
        if cluster.identity != self.cluster.identity:
            self.last = None  # the same id is another ledger there
        self.cluster = cluster
        self.changes += 1

    def words_for(self, command: ParsedCommand | None) -> list[str]:
        """Return the options of the session. They precede the command's own options, which override them."""
        options = self.options
        selecting = [] if command is None or command.cluster_options else self.cluster.words
        valued = {
            "-o": options.output,
            "--timeout": options.timeout_s and f"{options.timeout_s:f}s",
            "--color": options.color != "auto" and options.color,
        }
        flags = {
            "--read-only": options.read_only,
            "--read-migrated": options.read_migrated,
            "--yes": options.yes,
            "--no-input": options.no_input,
            "--quiet": options.quiet,
            "-v": options.verbose,
        }
        return [
            *selecting,
            *(word for name, value in valued.items() if value for word in (name, str(value))),
            *(flag for flag, count in flags.items() for _ in range(count)),
            INHERITED,
        ]

    def external_environment(self) -> dict[str, str]:
        """Return the environment of an external command, in which `bkctl` uses this shell's cluster."""
        last = "" if self.last is None or self.last.scope else self.last.id
        environment = self.scripts.enter_context(script_environment(self.cluster.selection))
        if self.options.read_only:  # this also covers a cluster that the command selects itself
            environment[READ_ONLY_VARIABLE] = "1"
        return environment | {"BKCTL_LAST": last}
