"""The cluster of a shell, which changes only through a command that is entered in that shell."""

from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from bkctl.cli.cluster_probe import probe_instance_id
from bkctl.cli.confirm import note
from bkctl.cli.context import resolve_context
from bkctl.cli.options import GlobalOptions
from bkctl.cli.shared.command_words import ParsedCommand
from bkctl.config.contexts import Context, Contexts, Selection, read_contexts, select_context
from bkctl.errors import BadInputError, BkctlError
from bkctl.metadata.identity import ClusterCheck

_ADD, _USE, _UP = ("context", "add"), ("context", "use"), ("cluster", "up")
_CHANGING_CONTEXTS = (_ADD, _USE, _UP, ("context", "set"), ("context", "accept"))


@dataclass(frozen=True, slots=True)
class ShellCluster:
    """A resolved cluster, or the reason why there is none.

    Attributes:
        options: The global options that selected it.
        previous: The cluster before a failed selection, to which `use` can return.
    """

    selection: Selection
    options: GlobalOptions
    previous: "ShellCluster | None" = None

    @classmethod
    def resolve(cls, options: GlobalOptions) -> "ShellCluster":
        try:
            return cls(resolve_context(replace(options, resolved={})), options)
        except BkctlError as error:
            return cls(error, options)
        except OSError as error:
            return cls(BadInputError(f"cannot read {error.filename}: {error.strerror}"), options)

    @property
    def context(self) -> Context | None:
        return self.selection if isinstance(self.selection, Context) else None

    @property
    def metadata_uri(self) -> str | None:
        return None if self.context is None else self.context.metadata_uri

    @property
    def identity(self) -> tuple[str, str] | None:
        """The address and the instance id, because either can be the same for two clusters."""
        return None if self.context is None else (self.context.metadata_uri, self.context.pin.instance_id)

    def pin(self) -> None:
        """Tie the shell to the cluster that its address leads to now, unless its context names one."""
        if (context := self.context) is None or context.pin.instance_id:
            return
        if found := probe_instance_id(context):
            with suppress(BkctlError, OSError):  # each command reports it
                ClusterCheck(context).verify(found)

    @property
    def words(self) -> list[str]:
        """The options that selected the cluster. Some commands use them further, such as -c for a bookie."""
        options = self.options
        valued = {"-C": options.context, "-u": options.metadata_uri, "-c": options.bookie_conf}
        return [word for name, value in valued.items() if value for word in (name, str(value))]

    def differs_from(self, command: ParsedCommand) -> bool:
        """Return whether the options of a command select another cluster."""
        conf = command.value_of("--conf") or command.value_of("-conf")
        uri, name = command.value_of("--metadata-uri"), command.value_of("--context")
        try:
            selected = select_context(uri, name, Path(conf) if conf else None, self.selection)
        except BkctlError, OSError:  # the command itself reports that
            return False
        own_id = "" if self.context is None else self.context.pin.instance_id
        instance_ids = {own_id, selected.pin.instance_id} - {""}
        return selected.metadata_uri != self.metadata_uri or len(instance_ids) > 1

    def use(self, name: str) -> "ShellCluster":
        """Return the cluster for `use NAME`. Raises BkctlError and OSError."""
        if self.previous is not None and name == self.previous.metadata_uri:
            return self.previous
        return ShellCluster(self._read(name), self._options_with(name))

    def deselected(self, command: str) -> "ShellCluster":
        """Return the state after `command` has failed to select a cluster."""
        previous = self.previous if self.context is None else self
        name = "NAME" if previous is None or previous.context is None else previous.context.label
        error = BadInputError(
            f"no cluster is selected, because '{command}' failed; select one, as in: use {name}"
        )
        return ShellCluster(error, self._options_with(None), previous)

    def after(self, command: ParsedCommand, code: int, *, had_current: bool) -> "ShellCluster":
        """Return the cluster after a command for which `changes_contexts` is true.

        The shell follows the command to another context, unless the shell's cluster was named explicitly.
        `had_current` is False if there was no current context, so that a new one has become it.
        """
        context, name = self.context, command.value_of("name")
        follows = context is None or context.is_default
        selects = command.path in (_USE, _UP) or "--use" in command.options
        if code:
            return self.deselected(" ".join(command.path)) if selects else self
        if command.path == _UP:
            name = stored_contexts().current if "--detach" in command.options else None
        if name is None:
            return self
        if context is not None and name == context.name:  # its settings may have changed
            changed = self._read(name).with_proxy(self.options.proxy_url)
            return replace(self, selection=replace(changed, is_default=context.is_default))
        if context is None and self.options.context:
            return ShellCluster.resolve(self.options)
        is_first = command.path == _ADD and not had_current and self.previous is None
        if follows and (selects or is_first):
            note(f"this shell now works on '{name}'")
            return ShellCluster(replace(self._read(name), is_default=True), self._options_with(None))
        if selects and context is not None:
            note(f"this shell stays on '{context.label}'; to switch: use {name}")
        return self

    def _read(self, name: str) -> Context:
        context = select_context(None, name)
        for warning in context.warnings:
            note(f"warning: {warning}")
        return replace(context, read_only=context.read_only or self.options.read_only, warnings=())

    def _options_with(self, name: str | None) -> GlobalOptions:
        return replace(self.options, context=name, metadata_uri=None, bookie_conf=None, proxy_url=None)


def changes_contexts(command: ParsedCommand) -> bool:
    """Return whether a command may select a context, or change the settings of one."""
    return command.path in _CHANGING_CONTEXTS and command.options.isdisjoint(
        {"--dry-run", "--plan", "--help"}
    )


def stored_contexts() -> Contexts:
    """Return the contexts, or none if their file is unreadable, which the command itself reports."""
    try:
        return read_contexts()
    except BkctlError, OSError:
        return Contexts()
