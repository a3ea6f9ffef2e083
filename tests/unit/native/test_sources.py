"""The compiled module must behave the same whichever Python's headers it was built with."""

import re
import subprocess
import sysconfig
from pathlib import Path

import pytest

from bkctl import native

DIRECTORY = Path(native.__file__).parent

# Each of these expands to the same behaviour in the headers of 3.11, 3.12 and 3.13 under Py_LIMITED_API.
# Compare the definitions before you add one: Py_RETURN_NONE, for example, takes no reference in 3.12.
REVIEWED_MACROS = {
    "PyAPI_FUNC",
    "PyArg_ParseTuple", "PyArg_ParseTupleAndKeywords", "PyBUF_SIMPLE", "PyBytes_Check", "PyBytes_CheckExact",
    "PyCFunction_New", "PyList_Check", "PyLong_CheckExact", "PyMODINIT_FUNC", "PyModuleDef_HEAD_INIT",
    "PyObject_CallMethod", "PyObject_HEAD", "PyTuple_Check", "Py_BEGIN_ALLOW_THREADS", "Py_BuildValue",
    "Py_CLEAR", "Py_DECREF", "Py_END_ALLOW_THREADS", "Py_EQ", "Py_False", "Py_LIMITED_API", "Py_NewRef",
    "Py_None", "Py_TYPE", "Py_VISIT", "Py_XNewRef",
}  # fmt: skip
SIZE_T_NAMES = {
    "_PyArg_ParseTuple_SizeT", "_PyArg_ParseTupleAndKeywords_SizeT", "_PyObject_CallMethod_SizeT",
    "_Py_BuildValue_SizeT",
}  # fmt: skip
STABLE_CONSTANTS = ("Py_tp_", "Py_am_", "Py_mp_", "Py_sq_", "Py_mod_", "Py_TPFLAGS_")


def used_names() -> set[str]:
    text = "".join(path.read_text() for path in DIRECTORY.glob("*.[ch]"))
    return set(re.findall(r"\b_?Py[A-Za-z]*_\w+", re.sub(r"(?s)/\*.*?\*/", "", text)))


def test_no_source_returns_a_constant_through_a_macro() -> None:
    assert [name for name in used_names() - SIZE_T_NAMES if name.startswith(("Py_RETURN_", "_Py"))] == []


def test_every_function_with_a_format_is_redirected_for_the_headers_of_python_3_13() -> None:
    with_format = re.compile(r"PyArg_\w*Parse\w*|Py_\w*BuildValue|PyObject_Call(Function|Method)")
    assert {f"_{name}_SizeT" for name in used_names() if with_format.fullmatch(name)} == SIZE_T_NAMES
    header = (DIRECTORY / "loops.h").read_text()
    assert set(re.findall(r"(?m)^#define (\w+) (?=_\1_SizeT$)", header)) == {n[1:-6] for n in SIZE_T_NAMES}


@pytest.mark.system
def test_every_macro_of_pythons_headers_that_is_used_was_reviewed() -> None:
    command = ["cc", "-dM", "-E", f"-I{sysconfig.get_path('include')}", str(DIRECTORY / "loops.h")]
    definitions = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    macros = used_names() & set(re.findall(r"(?m)^#define (\w+)", definitions))
    assert "Py_None" in macros
    assert [name for name in macros - REVIEWED_MACROS if not name.startswith(STABLE_CONSTANTS)] == []
