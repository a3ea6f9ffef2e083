"""`bkctl completion`: prints the completion script of a shell."""

import enum
import sys
from typing import Annotated

import typer

from bkctl.cli.app import single_command
from bkctl.cli.traits import Traits

app = single_command()


class Shell(enum.StrEnum):
    """The shells for which completion scripts exist."""

    BASH = "bash"
    ZSH = "zsh"
    FISH = "fish"


@app.command()
@Traits(cluster=False, rows=False)
def completion(
    shell: Annotated[Shell, typer.Argument(metavar="bash|zsh|fish", help="The shell.")],
) -> None:
    """Print the completion script for a shell.

    `bkctl completion bash > ~/.local/share/bash-completion/completions/bkctl`
    `bkctl completion zsh > ~/.zfunc/_bkctl`
    `bkctl completion fish > ~/.config/fish/completions/bkctl.fish`

    For zsh, the directory must be in `fpath` before `compinit` runs. Tab also completes bookies, ledgers and
    contexts. The lookup takes less than 0.3 s and is cached for 10 s in $XDG_CACHE_HOME/bkctl.
    """
    sys.stdout.write(script(shell))


def script(shell: Shell) -> str:
    """Return the completion script, which depends only on the command tree."""
    if shell is Shell.BASH:
        from bkctl.cli.commands.completion import bash

        return bash.script()
    if shell is Shell.ZSH:
        from bkctl.cli.commands.completion import zsh

        return zsh.script()
    from bkctl.cli.commands.completion import fish

    return fish.script()
