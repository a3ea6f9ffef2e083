"""Builds the command tree, `bkctl NOUN VERB`, lazily.

A group's module is imported when the command line names the group. A command's options, and its module if it
has one, are loaded when the command is named. No command pays for the imports of another.
"""

import importlib
import keyword
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

import click
import typer
from typer.core import TyperCommand, TyperGroup

from bkctl import __version__
from bkctl.cli.conventions import apply_conventions
from bkctl.cli.option_checks import record_words
from bkctl.cli.option_groups import expand_option_groups
from bkctl.cli.options import END_OF_INHERITED, add_shared_options
from bkctl.cli.traits import Traits, traits_of
from bkctl.cli.verbs import resolve_alias, suggest
from bkctl.runtime.advice import Command

SCRIPT = "Apache BookKeeper's bin/bkctl"  # the help distinguishes bkctl from it

_MODULES = {  # by help panel
    "Clusters": {
        "demo": "bkctl.cli.commands.demo.app",
        "cluster": "bkctl.cli.commands.cluster.app",
        "health": "bkctl.cli.commands.health.app",
        "top": "bkctl.cli.commands.top.app",
        "events": "bkctl.cli.commands.events",
        "bookie": "bkctl.cli.commands.bookie.app",
        "ledger": "bkctl.cli.commands.ledger.app",
        "log": "bkctl.cli.commands.log.app",
        "autorecovery": "bkctl.cli.commands.autorecovery.app",
        "rack": "bkctl.cli.commands.rack",
        "gc": "bkctl.cli.commands.gc.app",
        "disk": "bkctl.cli.commands.disk",
        "scrub": "bkctl.cli.commands.scrub",
        "metadata": "bkctl.cli.commands.metadata.app",
        "undo": "bkctl.cli.commands.undo.app",
        "pulsar": "bkctl.cli.commands.pulsar.app",
        "bench": "bkctl.cli.commands.bench.app",
        "exporter": "bkctl.cli.commands.exporter",
    },
    "On a bookie's machine": {
        "doctor": "bkctl.cli.commands.doctor",
        "journal": "bkctl.cli.commands.journal.app",
        "entrylog": "bkctl.cli.commands.entrylog.app",
        "index": "bkctl.cli.commands.index.app",
        "cookie": "bkctl.cli.commands.cookie.app",
    },
    "bkctl itself": {
        "context": "bkctl.cli.commands.contexts",
        "repl": "bkctl.cli.commands.repl.app",
        "explain": "bkctl.cli.commands.explain.app",
        "generate": "bkctl.cli.commands.generate.app",
        "debug": "bkctl.cli.commands.debug.app",
        "shell": "bkctl.cli.commands.shell.app",
        "completion": "bkctl.cli.commands.completion.app",
        "man": "bkctl.cli.commands.man.app",
        "version": "bkctl.cli.commands.version",
    },
}
_ABOUT_BOOKIES = ("health", "top", "events", "gc", "scrub", "disk", "rack", "autorecovery", "doctor", "bench")
# The nouns whose `mistaken_as` is searched for an unknown command in a group. By default, that is only the
# group's own noun, because importing all commands would triple the time until the error appears.
_SEARCHED_NOUNS = {
    "": ("bookie", "cluster"),
    "bookie": ("bookie", "cluster", "gc"),
    "cluster": ("cluster", "bookie", "metadata"),
    "disk": ("disk", "bookie"),
}


class HelpContext(click.Context):
    """The context of every command, so that all ways to ask for help get the same page."""

    def get_help(self) -> str:
        from bkctl.cli.help_page import help_page

        return help_page(self)


class BkctlCommand(TyperCommand):
    """The class of every command. A subclass that translates flags passes the result to `parse_args`."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        record_words(ctx, args)
        return super().parse_args(ctx, args)


class BkctlGroup(TyperGroup):
    """A group that accepts aliases such as `ls` and `rm`, and suggests the closest match for a typo."""

    context_class = HelpContext
    path: tuple[str, ...] = ()  # the group's words after `bkctl`
    traits = Traits()

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        record_words(ctx, args)
        return super().parse_args(ctx, args)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        return self.load(resolve_alias(" ".join(self.path), cmd_name, self.list_commands(ctx)))

    def load(self, name: str) -> click.Command | None:
        return self.commands.get(name)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        name = args[0]
        command = self.get_command(ctx, name)
        if command is not None:
            return command.name, command, args[1:]
        if name == "help":  # like `git help commit`
            if args[1:]:
                return self.resolve_command(ctx, [*args[1:], "--help"])
            click.echo(ctx.get_help())
            ctx.exit()
        # The suggestions must name the cluster, even if its option follows the unknown command.
        lenient = click.Command(name, context_settings={"ignore_unknown_options": True})
        add_shared_options(lenient).make_context(name, args[1:], parent=ctx, resilient_parsing=True)
        meant = " or ".join(f"'{Command(line)}'" for line in self._suggestions(ctx, name))
        hint = f"; did you mean {meant}?" if meant else ""
        if advice := traits_of(self).advice.get(name):
            hint = f"; {advice}{hint}"
        raise click.UsageError(f"no such command '{ctx.command_path} {name}'{hint}", ctx=ctx)

    def _suggestions(self, ctx: click.Context, name: str) -> Sequence[str]:
        """Return whole commands, which may be outside this group, for the unknown command `name`."""
        if found := _find_meant_commands(self.path, name):
            return found
        if self.path in (("cluster",), ("bookie",)) and name in _ABOUT_BOOKIES:
            return [name]
        return [" ".join((*self.path, words)) for words in self.nearest(ctx, name)]

    def nearest(self, ctx: click.Context, name: str) -> list[str]:
        """Return suggestions for the unknown command `name`."""
        names = self.list_commands(ctx)
        changing = [each for each in names if (command := self.load(each)) and traits_of(command).changes]
        meant = suggest(name, names, changing)
        return [meant] if meant else []


class _LazyCommand(NamedTuple):
    """A command or group, whose function, `CommandGroup` or Typer application `load` returns."""

    load: Callable[[], Any]
    cls: type[BkctlCommand] | None = None
    noun: str = ""

    def build(self) -> click.Command:
        declared = self.load()
        if isinstance(declared, CommandGroup):
            return declared.click_group()
        return _build(declared) if isinstance(declared, typer.Typer) else _command_of(declared, self.cls)

    def read_help(self) -> str | None:
        """Return at least the first paragraph of the help, without building the command."""
        if self.noun:
            from bkctl.cli.summaries import SUMMARIES

            return SUMMARIES[self.noun]
        declared = self.load()
        return declared.summary if isinstance(declared, CommandGroup) else declared.__doc__


class LazyGroup(BkctlGroup):
    """A group that builds each command only when it is needed.

    `panels` maps command names to the titles of their help panels. By default, all share one panel.
    """

    def __init__(
        self,
        makers: Mapping[str, _LazyCommand],
        panels: Mapping[str, str] | None = None,
        **settings: Any,
    ) -> None:
        super().__init__(
            no_args_is_help=True,
            context_settings={"help_option_names": ["-h", "--help"]},
            epilog="See `bkctl COMMAND --help` for examples, and `bkctl help options`.",
            **settings,
        )
        self._makers = makers
        self._panels = panels or {}

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(self._makers)

    def list_help(self) -> Iterator[tuple[str, str, str | None]]:
        """Yield the name, the help and the panel of each command, without building any."""
        for name, maker in self._makers.items():
            yield name, maker.read_help() or "", self._panels.get(name)

    def load(self, name: str) -> click.Command | None:
        if name not in self._makers:
            return None
        command = self._makers[name].build()
        command.name = name
        command.rich_help_panel = self._panels.get(name)  # type: ignore[attr-defined] # as typer names it
        path = (*self.path, name)
        if isinstance(command, BkctlGroup):
            command.path = path
        return _with_help_page(apply_conventions(command, path))


class _Root(LazyGroup):
    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if args[:2] == ["bookies", "init"] and not ctx.resilient_parsing:  # valid in both programs
            raise click.UsageError(
                f"'bookies init' is ambiguous; to create a cluster, as {SCRIPT} does, use"
                f" '{Command('cluster init')}', and to check a new bookie, use"
                f" '{Command('bookie init').unaddressed}'",
                ctx,
            )
        if args[0] == "options" and not ctx.resilient_parsing:  # as in kubectl; `help options` leads here
            from bkctl.cli.help_page import options_page

            click.echo(options_page(ctx))
            ctx.exit()
        return super().resolve_command(ctx, args)

    def nearest(self, ctx: click.Context, name: str) -> list[str]:
        """Return suggestions, including those for a verb without its noun and for BookieShell's commands."""
        from bkctl.cli.shell_names import BKCTL_EQUIVALENTS

        if name in BKCTL_EQUIVALENTS:
            return [BKCTL_EQUIVALENTS[name]]
        nouns = {noun: self.load(noun) for noun in _MODULES["Clusters"]}
        groups = {noun: group for noun, group in nouns.items() if isinstance(group, LazyGroup)}
        having = [noun for noun, group in groups.items() if group.get_command(ctx, name)]
        return [f"{noun} {name}" for noun in having[:3]] or super().nearest(ctx, name)


class CommandGroup:
    """Collects the commands of a group.

    `panels` maps the titles of help panels to their commands, in the order of the help. Any other commands
    are in the panel "Commands", in the order of registration. Of the `traits`, only `mistaken_as` and
    `advice` apply to a group.
    """

    def __init__(
        self, summary: str, panels: Mapping[str, Sequence[str]] | None = None, traits: Traits | None = None
    ) -> None:
        self.summary = summary
        self.traits = traits or Traits()
        self._panels = {name: title for title, names in (panels or {}).items() for name in names}
        self._makers: dict[str, _LazyCommand] = {}

    def command[Function: Callable[..., Any]](
        self, name: str, cls: type[BkctlCommand] | None = None
    ) -> Callable[[Function], Function]:
        """Register the decorated function as the command `name`, optionally with a class of its own."""

        def keep(function: Function) -> Function:
            self._makers[name] = _LazyCommand(lambda: function, cls)
            return function

        return keep

    def commands_of(self, module: str, *names: str) -> None:
        """Register functions of `module` as commands. The module is imported when one of them is used.

        If a name is a Python keyword or `list`, its function has a trailing underscore.
        """
        for name in names:
            function = name.replace("-", "_") + "_" * (keyword.iskeyword(name) or name == "list")
            self._makers[name] = _LazyCommand(partial(_import, module, function))

    def group_of(self, module: str, name: str) -> None:
        """Register `module.app` as a subgroup. The module is imported when the subgroup is used."""
        self._makers[name] = _LazyCommand(partial(_import, module))

    def add_group(self, name: str, noun: "CommandGroup") -> None:
        self._makers[name] = _LazyCommand(lambda: noun)

    def list_makers(self) -> dict[str, _LazyCommand]:
        """Return the commands in the order of the help."""
        return {name: self._makers[name] for name in (*self._panels, *self._makers)}

    def click_group(self) -> LazyGroup:
        group = LazyGroup(self.list_makers(), self._panels, help=self.summary)
        group.traits = self.traits
        return group


def _find_meant_commands(group: tuple[str, ...], name: str) -> list[str]:
    """Return the commands that are `mistaken_as` the unknown `name` in `group`, shortest path first."""
    line, makers = " ".join((*group, name)), _root_makers()
    found = [
        path
        for noun in _SEARCHED_NOUNS.get(" ".join(group), group[:1])
        for path, traits in _read_traits((noun,), makers[noun])
        if line in traits.mistaken_as
    ]
    return [" ".join(path) for path in sorted(found, key=len)]


def _read_traits(path: tuple[str, ...], maker: _LazyCommand) -> Iterator[tuple[tuple[str, ...], Traits]]:
    """Yield the traits of a command, or of a group and everything in it, without building any command."""
    with suppress(ImportError):  # a command whose dependency is missing must not hide the usage error
        declared = maker.load()
        yield path, getattr(declared, "traits", Traits())
        if isinstance(declared, CommandGroup):
            for name, each in declared.list_makers().items():
                yield from _read_traits((*path, name), each)


def _command_of(function: Callable[..., Any], cls: type[BkctlCommand] | None = None) -> click.Command:
    app = single_command()
    app.command(cls=cls)(function)
    return _build(app)


def _build(app: typer.Typer) -> click.Command:
    for command in app.registered_commands:
        assert command.callback is not None
        command.callback = expand_option_groups(command.callback)
        if command.cls is TyperCommand:  # Typer's default
            command.cls = BkctlCommand
    return typer.main.get_command(app)


def _import(module: str, name: str = "app") -> Any:
    return getattr(importlib.import_module(module), name)


def _root_makers() -> dict[str, _LazyCommand]:
    return {
        name: _LazyCommand(partial(_import, module), noun=name)
        for part in _MODULES.values()
        for name, module in part.items()
    }


def _with_help_page(command: click.Command) -> click.Command:
    """Give `command` and all its subcommands the layout of `help_page`."""
    command.context_class = HelpContext
    if isinstance(command, click.Group):
        for child in command.commands.values():
            _with_help_page(child)
    return command


def single_command() -> typer.Typer:
    """Create the Typer application for a command directly below `bkctl`."""
    return typer.Typer(add_completion=False, pretty_exceptions_enable=False)


def _print_version(ctx: click.Context, _param: click.Parameter, value: Any) -> None:
    if value and not ctx.resilient_parsing:
        click.echo(f"bkctl {__version__}")
        ctx.exit()


def root_command() -> LazyGroup:
    version = click.Option(
        ["--version"],
        is_flag=True,
        is_eager=True,
        expose_value=False,
        callback=_print_version,
        help="Print the version and exit.",
    )
    root = _Root(
        _root_makers(),
        {name: panel for panel, part in _MODULES.items() for name in part},
        name="bkctl",
        help="Run, use and administer Apache BookKeeper bookies, ledgers and clusters.\n\n"
        f"{SCRIPT} is a different program. If you enter one of its commands, the error names the equivalent.",
        params=[version, END_OF_INHERITED],
    )
    add_shared_options(root)
    return root
