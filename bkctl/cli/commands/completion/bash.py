"""Generates the bash completion script: a table of the command tree and a function that interprets it.

The script works with bash 3.2 and without the bash-completion package. Bash splits words at colons and equals
signs (COMP_WORDBREAKS) and replaces only the last part. The script therefore rejoins host:port and
--name=value, and strips the leading part from each candidate.
"""

from collections.abc import Sequence

import click

from bkctl.cli.command_tree import CommandNode, nodes, root
from bkctl.cli.options import SHARED_OPTIONS
from bkctl.cli.parameters import spellings, takes_value
from bkctl.cli.shared.completion_values import positional_values, values_of

_HEAD = """\
# Completions of bkctl for bash, made from its command tree by `bkctl completion bash`.

_bkctl_node() { # PATH: sets verbs, options (NAME=VALUES where they take one) and places (VALUES of arguments)
    verbs='' options='' places='' aliases='' # aliases: ALIAS=VERB
    case $1 in
"""

_TAIL = r"""    esac
    options+=' @SHARED@'
}

_bkctl_takes() { # OPTION: does it take a value? sets values
    local option
    for option in $options; do
        if [[ $option == "$1="* ]]; then
            values=${option#*=}
            return 0
        fi
    done
    return 1
}

_bkctl_offer() { # WORD...: those that begin like the word at the cursor
    local word
    for word in "$@"; do
        [[ $word == "$cur"* ]] && COMPREPLY+=("$word")
    done
}

_bkctl_files() { # f or d
    local IFS=$'\n'
    COMPREPLY+=($(compgen "-$1" -- "$cur"))
    compopt -o filenames 2>/dev/null
}

_bkctl_offer_values() { # VALUES
    local value what
    case $1 in
    @files) _bkctl_files f ;;
    @directories) _bkctl_files d ;;
    @*)
        while IFS=$'\t' read -r value what; do
            _bkctl_offer "$value"
        done < <("${words[0]}" __values "${1#@}" "${words[@]}" 2>/dev/null)
        case $1 in @journals | @entry_logs) _bkctl_files f ;; esac
        ;;
    *) _bkctl_offer ${1//|/ } ;;
    esac
}

_bkctl() {
    local IFS=$' \t\n' words=() cur word i joined='' path='' place=0 expect='' ended=''
    local verbs options places aliases alias values=''
    COMPREPLY=()
    for ((i = 0; i <= COMP_CWORD; i++)); do
        word=${COMP_WORDS[i]}
        if [[ $i -gt 0 && ($joined || $word == [:=]*) ]]; then
            words[${#words[@]}-1]+=$word
        else
            words+=("$word")
        fi
        [[ $word == *[:=] ]] && joined=1 || joined=''
    done
    cur=${words[${#words[@]}-1]}
    words[0]=${words[0]/#\~/$HOME}

    _bkctl_node ''
    for ((i = 1; i < ${#words[@]} - 1; i++)); do
        word=${words[i]}
        if [[ $expect ]]; then
            expect=''
        elif [[ $word == -- ]]; then
            ended=1
        elif [[ $word == -?* && ! $ended ]]; then
            [[ $word != *=* ]] && _bkctl_takes "$word" && expect=1
        elif [[ $verbs ]]; then
            for alias in $aliases; do
                [[ $alias == "$word="* ]] && word=${alias#*=}
            done
            path+=" $word"
            _bkctl_node "$path"
        else
            place=$((place + 1))
        fi
    done

    if [[ $expect ]]; then
        _bkctl_offer_values "$values"
    elif [[ $cur == --*=* && ! $ended ]]; then
        _bkctl_takes "${cur%%=*}" && cur=${cur#*=} && _bkctl_offer_values "$values"
    elif [[ $cur == -* && ! $ended ]]; then
        for word in $options; do
            _bkctl_offer "${word%%=*}"
        done
    elif [[ $verbs ]]; then
        _bkctl_offer $verbs
    else
        for word in $places; do # the one at this place, or the last if that may be repeated
            values=${word%...}
            [[ $place -eq 0 || $word == *... ]] && break
            values='' place=$((place - 1))
        done
        _bkctl_offer_values "${values#-}"
    fi
    if [[ $cur == *:* && $COMP_WORDBREAKS == *:* ]]; then
        COMPREPLY=("${COMPREPLY[@]#"${cur%"${cur##*:}"}"}")
    fi
}

complete -F _bkctl bkctl
"""


def script() -> str:
    table = "".join(f"    {_case(node)} ;;\n" for node in nodes())
    shared = " ".join(_options(root(), SHARED_OPTIONS))
    return _HEAD + table + _TAIL.replace("@SHARED@", shared)


def _case(node: CommandNode) -> str:
    path = "".join(f" {word}" for word in node.path)
    settings = {
        "verbs": " ".join(verb.path[-1] for verb in node.verbs),
        "aliases": " ".join(f"{alias}={verb}" for alias, verb in node.aliases.items()),
        "options": " ".join(_options(node, node.options)),
        "places": " ".join((values or "-") + "..." * many for values, many in positional_values(node)),
    }
    return f"'{path}') " + " ".join(f"{key}='{value}'" for key, value in settings.items() if value)


def _options(node: CommandNode, options: Sequence[click.Option]) -> list[str]:
    return [
        f"{spelling}={values_of(node, option)}" if takes_value(option) else spelling
        for option in options
        for spelling in spellings(option)
    ]
