"""Renders file templates, and prints or writes the results."""

import re
import sys
from importlib.resources import files
from pathlib import Path
from typing import Annotated

import typer

from bkctl.cli.confirm import confirm_change, note, preview
from bkctl.cli.render import Column, emit
from bkctl.cli.traits import OUTPUT_OPTIONS, Ignored, Traits
from bkctl.errors import BadInputError
from bkctl.operations.files import require_creatable_directory
from bkctl.runtime.paths import path_exists

_COLUMNS = [Column("file"), Column("state")]

GENERATOR = Traits(
    changes=True,
    changes_if=lambda arguments: arguments["to"] is not None,
    prompts=True,
    read_only=False,
    cluster=False,
    columns=lambda: _COLUMNS,
    ignores=[Ignored(*OUTPUT_OPTIONS, without="--to")],
)

File = Annotated[
    str | None, typer.Argument(metavar="[NAME]", help="The file to generate. Default: the first one.")
]
To = Annotated[
    Path | None,
    typer.Option("--to", metavar="DIR", help="Write all files into this directory. Default: print one."),
]


def template(name: str, /, **values: str) -> str:
    """Return the text of `templates/NAME` with its `@{keys}` substituted."""
    text = files("bkctl.cli.commands.generate").joinpath("templates", name).read_text(encoding="utf-8")
    return re.sub(r"@\{(\w+)\}", lambda match: values[match[1]], text)


def build_stage() -> dict[str, str]:
    """Return the template values of a Dockerfile: the Python version, and the stage that builds bkctl."""
    python = f"{sys.version_info.major}.{sys.version_info.minor}"
    return {"python": python, "build": template("build.Dockerfile", python=python)}


def require_plain_text(text: str, what: str) -> str:
    """Return `text` if it needs no quoting in any generated format. Raises BadInputError otherwise."""
    if re.fullmatch(r"[\w./:@=+-]+", text, re.ASCII) is None:
        raise BadInputError(f"cannot use {what} '{text}'; use only letters, digits and ./:@=+-_")
    return text


def output_files(made: dict[str, str], chosen: str | None, to: Path | None) -> None:
    """Print one file (by default the first), or write files (by default all) to the directory `to`.

    Raises BadInputError for an unknown name, and RefusedError if overwriting a file is not confirmed.
    """
    if chosen is not None and chosen not in made:
        raise BadInputError(f"no file '{chosen}' here; there are {', '.join(made)}")
    if to is None:
        name = chosen or next(iter(made))
        sys.stdout.write(made[name])
        if chosen is None and len(made) > 1:
            others = ", ".join(list(made)[1:])
            note(f"this is {name}; there is also {others}: name it, or write all with --to DIR")
        return
    wanted = {to / name: text for name, text in made.items() if chosen in (None, name)}
    for path in wanted:
        require_creatable_directory(path.parent)
    before = {path: path.read_bytes() if path_exists(path) else None for path in wanted}
    changed = {path: text for path, text in wanted.items() if before[path] != text.encode()}
    replaced = [str(path) for path in changed if before[path] is not None]
    actions = [f"{'creates' if before[path] is None else 'replaces'} {path}" for path in changed]
    preview(", ".join(actions) or f"leaves the files in {to} as they are")
    if replaced:
        confirm_change(f"replaces the content of {', '.join(replaced)}")
    for path, text in wanted.items():
        if path in changed:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text, encoding="utf-8")
        if text.startswith("#!"):
            mode = path.stat().st_mode
            path.chmod(mode | (mode & 0o444) >> 2)  # executable for those who can read it
    rows = [{"file": str(path), "state": "written" if path in changed else "same"} for path in wanted]
    emit("GeneratedFileList", rows, _COLUMNS)
