"""Compiles bkctl/native when bkctl is built or installed. Without a compiler it is installed in Python only.

    python hatch_build.py    # compile it in this checkout, as `make` does; fails if the compiler refuses it
    python hatch_build.py FILE    # write the library to this path instead; also fails without a compiler

CC names the compiler, CFLAGS are added. BKCTL_NATIVE=0 builds the wheel for every platform.
"""

import os
import runpy
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from packaging.tags import platform_tags

_DIRECTORY = "bkctl/native"
_TARGET = f"{_DIRECTORY}/_loops.abi3.so"
_PYTHON = "cp314-abi3"  # the oldest Python, and all newer ones: Py_LIMITED_API in loops.h


class NoCompilerError(Exception):
    """There is nothing here to compile with."""


class NativeBuildHook(BuildHookInterface):  # type: ignore[type-arg]
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if os.environ.get("BKCTL_NATIVE") == "0":
            return
        if sys.version_info < (3, 14):  # noqa: UP036
            return  # pip checks `requires-python` only after this hook, which cannot parse the package there
        reason = ""
        try:
            compile_native(Path(self.root))
        except NoCompilerError as error:
            reason = str(error)
        except subprocess.CalledProcessError as error:
            reason = f"{error.cmd[0]} refuses it"
        if reason:
            self.app.display_warning(f"bkctl works without its compiled part, but more slowly: {reason}")
            return
        if version != "editable":
            build_data["artifacts"].append(f"/{_TARGET}")
            build_data["pure_python"] = False
            build_data["tag"] = f"{_PYTHON}-{next(platform_tags())}"


def compile_native(root: Path, target: str = _TARGET) -> None:
    """Compile the extension into `target`. Raises NoCompilerError or CalledProcessError."""
    compiler = shlex.split(os.environ.get("CC") or "cc")
    include = Path(sysconfig.get_path("include"))
    if shutil.which(compiler[0]) is None:
        raise NoCompilerError(f"there is no C compiler {compiler[0]}")
    if not (include / "Python.h").exists():
        raise NoCompilerError(f"there is no Python.h in {include}")
    checksum = runpy.run_path(str(root / _DIRECTORY / "__init__.py"))["checksum"]()
    mac = ["-undefined", "dynamic_lookup"] if sys.platform == "darwin" else []
    new = root / f"{target}.{os.getpid()}"  # a running bookie may have the old file in memory
    command = [*compiler, "-std=c23", "-O2", "-fPIC", "-fvisibility=hidden"]
    flags = [f"-I{include}", f'-DBKCTL_CHECKSUM="{checksum}"', *shlex.split(os.environ.get("CFLAGS", ""))]
    with tempfile.TemporaryDirectory() as objects, ThreadPoolExecutor(os.cpu_count()) as pool:

        def compiled(source: Path) -> str:
            output = f"{objects}/{source.stem}.o"
            subprocess.run([*command, *flags, "-c", str(source), "-o", output], check=True)
            return output

        outputs = list(pool.map(compiled, sorted((root / _DIRECTORY).glob("*.c"))))
        try:
            subprocess.run([*command, "-shared", *mac, *flags, *outputs, "-o", str(new)], check=True)
            new.replace(root / target)
        finally:
            new.unlink(missing_ok=True)


if __name__ == "__main__":
    try:
        compile_native(Path(__file__).parent, *sys.argv[1:])
    except NoCompilerError as error:
        if sys.argv[1:]:
            sys.exit(f"cannot compile {sys.argv[1]}: {error}")
        print(f"bkctl runs in Python only: {error}", file=sys.stderr)
    except subprocess.CalledProcessError as error:
        sys.exit(error.returncode)
