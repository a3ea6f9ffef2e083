"""`native.loop` falls back to Python without notice, so renaming only one form of a loop must fail here."""

import pytest

from bkctl import native
from tests.unit.native.registered import register_all_loops


def test_every_registered_loop_has_a_compiled_form() -> None:
    if native.compiled is None:
        pytest.skip("bkctl/native is not compiled: no compiler, or `make native` has not run")
    register_all_loops()
    assert {"AppendQueue", "take_add_run", "json_objects"} <= set(native.python_implementations)
    assert [name for name in native.python_implementations if not hasattr(native.compiled, name)] == []
