"""Compiles the C extension for ARM64 and musl, and runs it as far as possible. Run by `make cross`."""

import os
import re
import shutil
import sys
import sysconfig
from pathlib import Path

import pytest

from tests.deployment.cache import PYTHON, conda_programs
from tests.distribution.commands import ROOT, run

ARM64_TESTS = (
    "tests/unit/formats/test_record_scan.py",
    "tests/unit/wire/test_add_run.py",
    "tests/unit/storage/test_fs.py",
    "tests/unit/storage/journal/test_group_commit.py",
)
INCLUDE = sysconfig.get_path("include")


@pytest.fixture(scope="module")
def arm64():
    """The directory of conda-forge's Python for ARM64."""
    return conda_programs("arm64-python", [PYTHON], "--platform=linux-aarch64", "--no-pyc").parent


@pytest.fixture(scope="module")
def arm64_cc(arm64):
    compiler = conda_programs("arm64-gcc", ["gcc_impl_linux-aarch64>=15"]) / "aarch64-conda-linux-gnu-gcc"
    (include,) = arm64.glob("include/python3*")
    return [str(compiler), f"-I{include}"]


@pytest.fixture
def musl_cc(tmp_path, monkeypatch):
    monkeypatch.setenv("REALGCC", "cc")  # the default is Debian's compiler, which may not know C23
    # Debian's pyconfig.h includes a file from this directory. The rest of /usr/include must stay hidden.
    (tmp_path / "x86_64-linux-gnu").symlink_to("/usr/include/x86_64-linux-gnu")
    return ["musl-gcc", f"-I{INCLUDE}", f"-I{tmp_path}"]


def compile_copy(compiler, directory):
    """Copy the sources to `directory`, compile them as an installation does, and return the library."""
    for name in ("bkctl", "tests"):
        shutil.copytree(ROOT / name, directory / name, ignore=shutil.ignore_patterns("*.so"))
    for name in ("hatch_build.py", "pyproject.toml"):
        shutil.copy(ROOT / name, directory)
    flags = {"CC": " ".join(compiler), "CFLAGS": "-Wall -Wextra -Wconversion -Werror"}
    run(sys.executable, directory / "hatch_build.py", env=os.environ | flags)
    return directory / "bkctl/native/_loops.abi3.so"


def compile_probe(compiler, directory):
    without_python = ("-static", "-ffunction-sections", "-Wl,--gc-sections")
    source = Path(__file__).with_name("probe.c")
    run(*compiler, "-O2", *without_python, f"-I{ROOT}/bkctl/native", source, "-o", directory / "probe")
    return directory / "probe"


def test_musl_has_every_header_and_symbol(musl_cc, tmp_path):
    needed = re.findall(r" U (\w+)", run("nm", "-D", compile_copy(musl_cc, tmp_path)))
    offered = run("nm", "-Dj", "--defined-only", "/lib/ld-musl-x86_64.so.1").split()
    assert "syscall" in needed
    assert {name for name in needed if not name.startswith(("Py", "_Py"))} <= set(offered)


def test_musl_runs_with_and_without_the_crc_instruction(musl_cc, tmp_path):
    probe = compile_probe(musl_cc, tmp_path)
    assert run(probe) == "instruction\n"
    assert run("qemu-x86_64", "-cpu", "core2duo", probe) == "table\n"


def test_arm64_selects_the_crc_instruction(arm64_cc, tmp_path):
    """QEMU has no ARM64 processor without the instruction."""
    assert run("qemu-aarch64", "-cpu", "cortex-a53", compile_probe(arm64_cc, tmp_path)) == "instruction\n"


def test_arm64_passes_the_tests_of_the_loops(arm64, arm64_cc, tmp_path):
    compile_copy(arm64_cc, tmp_path)
    system_root = run(arm64_cc[0], "-print-sysroot").strip()
    run(
        *(
            sys.executable,
            "-m",
            "pip",
            "install",
            "--no-deps",
            "--no-compile",
            "-r",
            ROOT / "requirements.lock",
        ),
        *(f"--platform=manylinux{glibc}_aarch64" for glibc in ("2014", "_2_28")),
        f"--target={tmp_path}/packages",
    )
    python = ("qemu-aarch64", "-cpu", "cortex-a53", "-L", system_root, arm64 / "bin/python")
    options = {"cwd": tmp_path, "env": os.environ | {"PYTHONPATH": f"{tmp_path}/packages"}}
    run(*python, "-c", "from bkctl import native; assert native.compiled, native.fallback_reason", **options)
    print(
        run(
            *python,
            "-m",
            "pytest",
            "-q",
            "--assert=plain",
            "-m",
            "not long",
            *ARM64_TESTS,
            **options,
        )
    )
