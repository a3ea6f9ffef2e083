"""`native.loop` falls back to Python without notice, so renaming only one form of a loop must fail here."""

import importlib
from pathlib import Path

import pytest

from bkctl import native

_ROOT = Path(native.__file__).parents[2]


def test_every_registered_loop_has_a_compiled_form() -> None:
    if native.compiled is None:
        pytest.skip("bkctl/native is not compiled: no compiler, or `make native` has not run")
    for path in _ROOT.glob("bkctl/**/*.py"):
        if "from bkctl.native import" in path.read_text():
            importlib.import_module(".".join(path.relative_to(_ROOT).with_suffix("").parts))
    assert {"AppendQueue", "take_add_run", "time_response"} <= set(native.python_implementations)
    assert [name for name in native.python_implementations if not hasattr(native.compiled, name)] == []
