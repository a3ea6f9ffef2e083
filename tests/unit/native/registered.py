"""Fills `native.python_implementations`, which otherwise has only the loops of the imported modules."""

import importlib
from pathlib import Path

from bkctl import native

_ROOT = Path(native.__file__).parents[2]


def register_all_loops() -> None:
    for path in _ROOT.glob("bkctl/**/*.py"):
        if "from bkctl.native import" in path.read_text():
            importlib.import_module(".".join(path.relative_to(_ROOT).with_suffix("").parts))
