"""Compiles the C extension for ARM64 and musl, and runs it as far as Debian allows. Run by `make cross`."""

import os
import platform
import re
import shutil
import sys
import sysconfig
from pathlib import Path

import pytest

from tests.deployment.cache import apt_arguments
from tests.distribution.commands import ROOT, run

ARM64_TESTS = (
    "tests/unit/formats/test_record_scan.py",
    "tests/unit/wire/test_add_run.py",
    "tests/unit/storage/test_fs.py",
    "tests/unit/storage/journal/test_group_commit.py",
)
INCLUDE = sysconfig.get_path("include")


@pytest.fixture(scope="module")
def arm64(tmp_path_factory):
    """The unpacked files of Debian's Python for ARM64."""
    root = tmp_path_factory.mktemp("arm64")
    options = ("--quiet", "--variant=extract", "--arch=arm64", "--include=python3,libpython3-dev,libstdc++6")
    release = platform.freedesktop_os_release()["VERSION_CODENAME"]
    run("unshare", "--mount", "mmdebstrap", *options, release, root, *apt_arguments())
    yield root
    shutil.rmtree(root)


@pytest.fixture
def arm64_cc(arm64):
    (include,) = arm64.glob("usr/include/python3*")
    return ["aarch64-linux-gnu-gcc", f"-I{include}", f"-idirafter{arm64}/usr/include"]


@pytest.fixture
def musl_cc(tmp_path):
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
    program = (arm64 / "usr/bin/python3").resolve()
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
        f"--python-version={program.name.removeprefix('python')}",
        f"--target={arm64}/packages",
    )
    python = ("qemu-aarch64", "-cpu", "cortex-a53", "-L", arm64, program)
    options = {"cwd": tmp_path, "env": os.environ | {"PYTHONPATH": f"{arm64}/packages"}}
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
