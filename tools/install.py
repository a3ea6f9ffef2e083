"""Installs the tools of make targets where it can, and otherwise names all missing ones and fails."""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Sequence
from pathlib import Path

from tools.prerequisites import NEEDS, Prerequisite


def provide(needed: Iterable[Prerequisite]) -> list[Prerequisite]:
    """Install what is missing, and return what is still missing afterwards."""
    missing = _missing({each.name: each for each in needed}.values())
    packages = _debian_packages(missing)
    if packages and os.geteuid() == 0 and shutil.which("apt-get"):
        _install_from_debian(packages)
        missing = _missing(missing)
    if any(each.unpacked for each in missing) and os.geteuid() == 0 and shutil.which("apt-get"):
        for package in filter(None, (each.unpacked for each in missing)):
            _unpack_from_debian(package)
        missing = _missing(missing)
    if all(each.pip for each in missing):  # a Python package may need the other tools for its build
        for each in missing:
            subprocess.run(["tools/install-python.sh", sys.prefix, *each.pip], check=False)
    return _missing(missing)


def describe(missing: Sequence[Prerequisite]) -> str:
    """Name everything that is missing in one line, with the command that installs the Debian packages."""
    text = f"missing: {', '.join(each.name for each in missing)}"
    if packages := _debian_packages(missing) + [each.unpacked for each in missing if each.unpacked]:
        text += f"; on Debian, run as root: apt-get install {' '.join(packages)}"
    return text


def _missing(needed: Iterable[Prerequisite]) -> list[Prerequisite]:
    return [each for each in needed if not each.is_present()]


def _debian_packages(missing: Iterable[Prerequisite]) -> list[str]:
    return sorted({package for each in missing for package in each.debian})


def _install_from_debian(packages: Sequence[str]) -> None:
    print(f"installing from Debian: {' '.join(packages)}", file=sys.stderr)
    environment = os.environ | {"DEBIAN_FRONTEND": "noninteractive"}
    for arguments in (["update"], ["install", "-y", "--no-install-recommends", *packages]):
        subprocess.run(
            ["apt-get", "-qq", *arguments], env=environment, stdout=subprocess.DEVNULL, check=False
        )


def _unpack_from_debian(package: str) -> None:
    """Extract a package without running its scripts, and install only the libraries that it needs."""
    print(f"unpacking from Debian: {package}", file=sys.stderr)
    with tempfile.TemporaryDirectory() as directory:
        for arguments in (["update"], ["download", package]):
            subprocess.run(["apt-get", "-qq", *arguments], cwd=directory, check=False)
        for archive in Path(directory).glob("*.deb"):
            needs = subprocess.check_output(["dpkg-deb", "--field", archive, "Depends"], text=True)
            libraries = re.findall(r"(?:^|, )(lib[\w.+-]+)", needs)
            if absent := [each for each in libraries if not _is_installed(each)]:
                _install_from_debian(absent)
            Path(".cache").mkdir(exist_ok=True)
            subprocess.run(["dpkg-deb", "--extract", archive, f".cache/{package}"], check=False)


def _is_installed(package: str) -> bool:
    return b"ok installed" in subprocess.run(["dpkg-query", "--status", package], capture_output=True).stdout


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tools.install", description=__doc__)
    parser.add_argument("targets", nargs="+", choices=NEEDS)
    if missing := provide(each for target in parser.parse_args().targets for each in NEEDS[target]):
        sys.exit(describe(missing))


if __name__ == "__main__":
    main()
