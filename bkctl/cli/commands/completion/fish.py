"""Generates the fish completion script, with one line for each command, option and argument.

Each line has a condition that selects its command. Fish evaluates identical conditions only once per Tab.
"""

import click

from bkctl.cli.command_tree import CommandNode, nodes, root
from bkctl.cli.options import SHARED_OPTIONS
from bkctl.cli.parameters import help_of, spellings, takes_value
from bkctl.cli.shared.completion_values import ALSO_FILES, DIRECTORIES, FILES, positional_values, values_of

_HEAD = """\
# Completions of bkctl for fish, made from its command tree by `bkctl completion fish`.

function __bkctl_at # PATH...: does the command line, up to the cursor, name this command?
    set -l groups '' @GROUPS@
    set -l path
    set -l value 0
    for word in (commandline -opc)[2..-1]
        if test $value = 1
            set value 0
            continue
        end
        switch $word
            case @VALUED@
                set value 1
            case '-*'
            case '*'
                contains -- "$path" $groups; or break
                switch "$path $word"
@ALIASES@
                end
                set -a path $word
        end
    end
    test "$path" = "$argv"
end

function __bkctl_values # KIND: from the cluster or this machine, with what they are
    set -l words (commandline -opc)
    set -l program (string replace -r '^~' $HOME -- $words[1])
    $program __values $argv[1] $words 2>/dev/null
end

complete -c bkctl -f
"""


def script() -> str:
    groups = [node for node in nodes() if node.verbs]
    options = [*SHARED_OPTIONS, *(option for group in groups for option in group.options)]
    valued = dict.fromkeys(name for option in options if takes_value(option) for name in spellings(option))
    head = _HEAD.replace("@GROUPS@", " ".join(_quoted(" ".join(g.path)) for g in groups if g.path))
    head = head.replace("@VALUED@", " ".join(valued))
    head = head.replace("@ALIASES@", _alias_cases(groups))
    shared = "".join(_option(root(), option, "") for option in SHARED_OPTIONS)
    return head + shared + "".join(_lines(node) for node in nodes())


def _alias_cases(groups: list[CommandNode]) -> str:
    """Return the cases of the `switch` that replaces an alias with its command."""
    patterns: dict[str, list[str]] = {}
    for group in groups:
        for alias, verb in group.aliases.items():
            patterns.setdefault(verb, []).append(_quoted(f"{' '.join(group.path)} {alias}"))
    indent = " " * 20
    return "\n".join(
        f"{indent}case {' '.join(found)}\n{indent}    set word {verb}" for verb, found in patterns.items()
    )


def _lines(node: CommandNode) -> str:
    where = f" -n {_quoted(' '.join(('__bkctl_at', *node.path)))}"
    verbs = [
        f"complete -c bkctl{where} -a {verb.path[-1]} -d {_quoted(verb.help.summary)}\n"
        for verb in node.verbs
    ]
    options = [_option(node, option, where) for option in node.options]
    places = [f"complete -c bkctl{where}{_argument(v)}\n" for v, _ in positional_values(node) if v]
    return "".join((*verbs, *options, *places))


def _option(node: CommandNode, option: click.Option, where: str) -> str:
    names = "".join(_name(spelling) for spelling in spellings(option))
    value = _value(values_of(node, option)) if takes_value(option) else ""
    return f"complete -c bkctl{where}{names}{value} -d {_quoted(help_of(option))}\n"


def _name(spelling: str) -> str:
    if spelling.startswith("--"):
        return f" -l {spelling[2:]}"
    return f" -s {spelling[1:]}" if len(spelling) == 2 else f" -o {spelling[1:]}"


def _value(values: str) -> str:
    offers_files = values == FILES or values in ALSO_FILES  # fish rejects -F together with -x
    return f" {'-r' if offers_files else '-x'}{_argument(values)}"


def _argument(values: str) -> str:
    if values == FILES:
        return " -F"
    if values == DIRECTORIES:
        return " -a '(__fish_complete_directories (commandline -ct))'"
    if values.startswith("@"):
        return f" -k -a '(__bkctl_values {values[1:]})'" + (" -F" if values in ALSO_FILES else "")
    return f" -a {_quoted(values.replace('|', ' '))}" if values else ""


def _quoted(text: str) -> str:
    return "'" + text.replace("\\", "\\\\").replace("'", "\\'").replace("`", "") + "'"
