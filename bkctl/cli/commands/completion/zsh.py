"""Generates the zsh completion script, with one `_arguments` function for each command."""

import click

from bkctl.cli.command_tree import CommandNode, nodes, root
from bkctl.cli.options import SHARED_OPTIONS
from bkctl.cli.parameters import help_of, metavar, spellings, takes_value
from bkctl.cli.shared.completion_values import ALSO_FILES, DIRECTORIES, FILES, values_of

_HEAD = r"""#compdef bkctl
# Completions of bkctl for zsh, made from its command tree by `bkctl completion zsh`.

_bkctl_live() { # KIND: from the cluster or this machine, with what they are
    local -a values
    values=(${(f)"$("${_bkctl_line[1]/#\~/$HOME}" __values $1 "${(@Q)_bkctl_line}" 2>/dev/null)"})
    values=("${(@)values//:/\\:}")
    values=("${(@)${(@)values/$'\t'/:}%:}")
    _describe -V -t $1 ${1//_/ } values
}

_bkctl_live_or_file() { # KIND
    local ret=1
    _bkctl_live $1 && ret=0
    _files && ret=0
    return ret
}

_bkctl_verbs() { # FUNCTION VERB:WHAT...: the verbs of a group, then what is behind each
    local function=$1 curcontext=$curcontext state line ret=1
    local -a verbs
    local -A opt_args
    shift
    verbs=("$@")
    _arguments -C $options $_bkctl_shared '1: :->verb' '*:: :->rest' && ret=0
    case $state in
    verb) _describe -V -t commands command verbs && ret=0 ;;
    rest)
        local verb=${verb_aliases[$words[1]]:-$words[1]}
        function=${function}_${verb//-/_}
        (( $+functions[$function] )) && $function && ret=0
        ;;
    esac
    return ret
}

"""

_TAIL = """\
if [[ $funcstack[1] == _bkctl ]]; then
    _bkctl "$@"
else
    compdef _bkctl bkctl
fi
"""


def script() -> str:
    shared = _array("typeset -ga _bkctl_shared", [_option(root(), option) for option in SHARED_OPTIONS])
    return _HEAD + shared + "\n" + "".join(_function(node) for node in nodes()) + _TAIL


def _function(node: CommandNode) -> str:
    name = "_".join(("_bkctl", *node.path)).replace("-", "_")
    options = [_option(node, option) for option in node.options]
    if node.verbs:
        verbs = [_quoted(f"{verb.path[-1]}:{_plain(verb.help.summary)}") for verb in node.verbs]
        aliases = [f"{alias} {verb}" for alias, verb in node.aliases.items()]
        lines = _array("local -a options", options, 4) + _array("local -A verb_aliases", aliases, 4)
        lines += _lines([f"_bkctl_verbs {name}", *verbs])
    else:
        arguments = [_argument(node, argument) for argument in node.arguments]
        lines = _lines(["_arguments $_bkctl_shared", *options, *arguments])
    if not node.path:
        lines = '    local -a _bkctl_line\n    _bkctl_line=("${words[@]}")\n' + lines
    return f"{name}() {{\n{lines}}}\n\n"


def _array(name: str, items: list[str], indent: int = 0) -> str:
    space, what = " " * indent, name.rpartition(" ")[2]
    inner = "".join(f"{space}    {item}\n" for item in items)
    return f"{space}{name}\n{space}{what}=(\n{inner}{space})\n"


def _lines(parts: list[str]) -> str:
    return "    " + " \\\n        ".join(parts) + "\n"


def _option(node: CommandNode, option: click.Option) -> str:
    names, many = spellings(option), option.multiple or option.count
    value = takes_value(option)
    written = [name + _joined(name) if value else name for name in names]
    words = f"[{_bracketed(help_of(option))}]" + (_value(node, option) if value else "")
    if len(names) == 1:
        return _quoted(("*" if many else "") + written[0] + words)
    before = "*" if many else f"({' '.join(names)})"
    return f"'{before}'{{{','.join(written)}}}{_quoted(words)}"


def _joined(name: str) -> str:
    """Return the `_arguments` suffix that allows a value in the same word; Java-style flags get none."""
    return "=" if name.startswith("--") else "+" if len(name) == 2 else ""


def _argument(node: CommandNode, argument: click.Argument) -> str:
    return _quoted(("*" if argument.nargs != 1 else "") + _value(node, argument))


def _value(node: CommandNode, parameter: click.Parameter) -> str:
    name = metavar(parameter, node.context)
    if isinstance(parameter, click.Argument):
        name = f"{name.removesuffix('...')}  {help_of(parameter)}"
    return f":{_plain(name)}:{_action(values_of(node, parameter))}"


def _action(values: str) -> str:
    if values == FILES:
        return "_files"
    if values == DIRECTORIES:
        return "_files -/"
    if values.startswith("@"):
        # The space in front keeps `_arguments` from putting options between the function and the kind.
        return (" _bkctl_live_or_file " if values in ALSO_FILES else " _bkctl_live ") + values[1:]
    return f"({values.replace('|', ' ')})" if values else " "


def _quoted(text: str) -> str:
    return "'" + text.replace("'", "'\\''") + "'"


def _plain(text: str) -> str:
    return text.replace("\\", "\\\\").replace("`", "").replace(":", "\\:")


def _bracketed(text: str) -> str:
    return _plain(text).replace("[", "\\[").replace("]", "\\]")
