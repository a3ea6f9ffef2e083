"""What is installed: completions, man pages, and compiled loops if there is a compiler."""

import os
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from bkctl.cli.commands.man import pages as man_pages
from tests.unit.package_sources import SOURCES

pytestmark = pytest.mark.system

ROOT = Path(__file__).parents[2]
BUILD = "import sys; from hatchling.build import build_wheel; print(build_wheel(sys.argv[1]))"


def wheel(directory: Path, **environment: str) -> tuple[Path, str]:
    """Build it from a copy, without a network. Return it and what was said."""
    source = directory / "source"
    source.mkdir()
    for name in SOURCES:
        copy = shutil.copytree if (ROOT / name).is_dir() else shutil.copy
        copy(ROOT / name, source / name)
    done = run(BUILD, str(directory), cwd=source, **environment)
    assert done.returncode == 0, done.stderr
    return directory / done.stdout.split()[-1], done.stdout + done.stderr


def run(code: str, *arguments: str, cwd: Path, **environment: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", code, *arguments]
    env = {name: value for name, value in os.environ.items() if name != "BKCTL_NATIVE"} | environment
    return subprocess.run(command, cwd=cwd, env=env, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("compiler", "reason"),
    [
        ("/nowhere/cc", "there is no C compiler /nowhere/cc"),
        ("false", "false refuses it"),
    ],
)
def test_without_a_compiler_the_wheel_is_for_every_platform(
    tmp_path: Path, compiler: str, reason: str
) -> None:
    built, said = wheel(tmp_path, CC=compiler)
    assert built.name.endswith("-py3-none-any.whl")
    (line,) = [line for line in said.splitlines() if "compiled" in line]
    assert line.endswith(f"works without its compiled part, but more slowly: {reason}")
    names = zipfile.ZipFile(built).namelist()
    assert not [name for name in names if name.endswith(".so")]
    assert "bkctl/native/_loops.pyi" in names
    shared = {name.partition(".data/data/share/")[2] for name in names if ".data/data/share/" in name}
    assert shared == {
        "bash-completion/completions/bkctl",
        "zsh/site-functions/_bkctl",
        "fish/vendor_completions.d/bkctl.fish",
        *(f"man/man1/{name}" for name, _ in man_pages.pages()),
    }


def test_an_old_python_compiles_nothing_so_that_pip_can_name_the_required_version(tmp_path: Path) -> None:
    code = (
        "import sys, hatch_build; sys.version_info = (3, 11); data = {}; "
        "hatch_build.NativeBuildHook(sys.argv[1], {}, None, None, '', 'wheel').initialize('standard', data); "
        "print(data)"
    )
    done = run(code, str(tmp_path), cwd=ROOT)
    assert (done.stdout, done.stderr) == ("{}\n", "")


def test_what_cannot_be_loaded_is_passed_over(tmp_path: Path) -> None:
    """Something else than a library, one that was compiled from other sources, and BKCTL_NATIVE=0."""
    built, _ = wheel(tmp_path, CFLAGS="-O0")  # which compiles faster
    assert "-cp314-abi3-" in built.name
    zipfile.ZipFile(built).extractall(tmp_path / "installed")
    code = "from bkctl import native; print(native.__file__, native.compiled is not None)"
    directory = tmp_path / "installed" / "bkctl" / "native"

    def compiled(**environment: str) -> bool:
        file, answer = run(code, cwd=tmp_path / "installed", **environment).stdout.split()
        assert Path(file).parent == directory
        return answer == "True"

    assert compiled()
    assert (directory / "_loops.pyi").exists()
    assert not compiled(BKCTL_NATIVE="0")
    with (directory / "loops.h").open("a") as source:
        source.write("/* changed since */")
    assert not compiled()
    (directory / "_loops.abi3.so").write_bytes(b"not a library")
    assert not compiled()
