"""`bkctl man`: shows the man pages, even if they are not installed."""

import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Annotated

import typer

from bkctl.cli.app import single_command
from bkctl.cli.traits import Ignored, Traits
from bkctl.errors import NotFoundError

app = single_command()


@app.command()
@Traits(
    cluster=False, rows=False, ignores=[Ignored("--no-headers", "--query"), Ignored("COMMAND", beside="--to")]
)
def man(
    words: Annotated[
        list[str] | None, typer.Argument(metavar="[COMMAND]...", help="A command, such as: ledger write.")
    ] = None,
    to: Annotated[
        Path | None, typer.Option("--to", metavar="DIR", help="Write all pages into this directory.")
    ] = None,
    # A release accepted these two options, although they have no effect on a man page.
    _no_headers: Annotated[bool, typer.Option("--no-headers", hidden=True)] = False,
    _query: Annotated[str | None, typer.Option("--query", hidden=True)] = None,
) -> None:
    """Show the man page of a command: `bkctl man ledger write`."""
    from bkctl.cli import command_tree
    from bkctl.cli.commands.man import pages as man_pages

    if to is not None:
        to.mkdir(parents=True, exist_ok=True)
        for name, text in man_pages.pages():
            (to / name).write_text(text, encoding="ascii")
        return
    node = command_tree.root()
    for word in words or ():
        found = [verb for verb in node.verbs if verb.path[-1] == word]
        if not found:
            raise NotFoundError(f"no command '{node.line} {word}'; see '{node.line} --help'")
        (node,) = found
    text = man_pages.page(node)
    if sys.stdout.isatty() and shutil.which("man"):
        with NamedTemporaryFile("w", suffix=".1", encoding="ascii") as file:  # macOS has no `man -l -`
            file.write(text)
            file.flush()
            subprocess.run(["man", file.name], check=False)
    else:
        sys.stdout.write(text)
