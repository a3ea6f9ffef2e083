"""Records a release, at the top of the repository: python -m tests.released.make COMMIT VERSION

It writes these files in `tests/released`:

    VERSION/store.tar.xz        what `fill` leaves on disks, by that release alone
    VERSION/ledgers.jsonl       what every later release must find there
    interfaces/offered.json     its documented commands, settings, fields and routes
    interfaces/python_api.json  its documented Python names

The last two replace those of the release before it.
"""

import io
import os
import platform
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from tests.released.offered import GOLDEN_JSON, GOLDEN_METRICS
from tests.released.stored import HERE, INTERFACES, packed, user_files
from tests.support.child_site import python_path
from tests.support.child_site.local_network import installer_environment

REPOSITORY = HERE.parents[1]


def export(commit: str, directory: Path, *paths: str) -> None:
    command = ["git", "-C", str(REPOSITORY), "archive", commit, "--", *paths]
    archive = subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout
    with tarfile.open(fileobj=io.BytesIO(archive)) as tree:
        tree.extractall(directory)


def interpreter_of(release: Path) -> str:
    """Return this interpreter, or a new environment's if the release pins other packages."""
    theirs, ours = ((top / "requirements.lock").read_text().splitlines() for top in (release, REPOSITORY))
    if set(theirs) <= set(ours):
        return sys.executable
    setup = ["make", "-C", str(release), "setup"]
    subprocess.run(setup, check=True, stdout=sys.stderr, env=installer_environment())
    return str(release / ".venv/bin/python")


class Release:
    """Runs programs with the code of one release."""

    def __init__(self, commit: str, directory: Path) -> None:
        export(commit, directory, ".")
        self.python = interpreter_of(directory)  # some releases keep their installers in `tests`
        shutil.rmtree(directory / "tests")  # the tests come from this tree
        self._environment = {key: value for key, value in os.environ.items() if not key.startswith("BKCTL_")}
        self._environment["PYTHONPATH"] = python_path(directory, REPOSITORY)
        where = self.run("-c", "import bkctl; print(bkctl.__file__)", cwd=directory.parent).decode()
        assert where.startswith(str(directory)), f"that would be {where}"

    def run(self, *words: str, cwd: Path) -> bytes:
        command = [self.python, *words]
        return subprocess.run(
            command, check=True, stdout=subprocess.PIPE, cwd=cwd, env=self._environment
        ).stdout


def clean(store: Path) -> None:
    """Remove the logs and locks of finished processes, and this machine's kernel version."""
    for path in [*store.rglob("LOG*"), *store.rglob("*.out"), *store.rglob("*-shm")]:
        path.unlink()
    for path in user_files(store):
        path.write_text(path.read_text().replace(platform.release(), "6.1.0"))


def main() -> None:
    commit, version = sys.argv[1:]
    pack = HERE / version
    pack.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="bkctl-released-") as name:
        top, store = Path(name, "release"), Path(name, "store")
        release = Release(commit, top)
        store.mkdir()
        (pack / "ledgers.jsonl").write_bytes(release.run("-m", "tests.released.fill", version, cwd=store))
        clean(store)
        (pack / "store.tar.xz").write_bytes(packed(store))
        export(commit, top, GOLDEN_JSON, GOLDEN_METRICS)
        for lister in ("offered", "python_api"):
            listed = release.run("-m", f"tests.released.{lister}", str(top), cwd=store)
            (INTERFACES / f"{lister}.json").write_bytes(listed)


if __name__ == "__main__":
    main()
