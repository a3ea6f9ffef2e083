"""Make the pack of a release anew, at the top of the repository: python -m tests.released.make COMMIT VERSION

`tests/released/VERSION` gets

    store.tar.xz     what `fill` leaves on disks, by that release alone
    ledgers.jsonl    what every later release must find there
    offered.json     what programs and scripts could use
    python_api.json  the public names of its Python modules
    accepted.json    the commands and options that its parser accepted, including hidden ones

With `--python-api` as a third argument, only the last two are written.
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
from tests.released.stored import HERE, packed, user_files
from tests.support.child_site import python_path
from tests.support.child_site.local_network import installer_environment

REPOSITORY = HERE.parents[1]
LISTER = "tests/released/offered.py"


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


def offered_by(release: Release, commit: str, directory: Path) -> bytes:
    """Return the release's `offered.json`, using `directory` for temporary files.

    The lister imports internal modules, so it must be the release's own. The first release has none, and uses
    the first one that was written.
    """
    log = ["git", "-C", str(REPOSITORY), "log", "--format=%H"]
    own = subprocess.check_output([*log, "-1", commit, "--", LISTER], text=True).split()
    versions = own or subprocess.check_output([*log, "--diff-filter=A", "--", LISTER], text=True).split()
    export(versions[-1], directory, LISTER)
    export(commit, directory, GOLDEN_JSON, GOLDEN_METRICS)
    return release.run(str(directory / LISTER), str(directory), cwd=directory)


def clean(store: Path) -> None:
    """Remove the logs and locks of finished processes, and this machine's kernel version."""
    for path in [*store.rglob("LOG*"), *store.rglob("*.out"), *store.rglob("*-shm")]:
        path.unlink()
    for path in user_files(store):
        path.write_text(path.read_text().replace(platform.release(), "6.1.0"))


def main() -> None:
    commit, version, *options = sys.argv[1:]
    pack = HERE / version
    pack.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="bkctl-released-") as name:
        release = Release(commit, Path(name, "release"))
        store = Path(name, "store")
        store.mkdir()
        (pack / "python_api.json").write_bytes(release.run("-m", "tests.released.python_api", cwd=store))
        (pack / "accepted.json").write_bytes(release.run("-m", "tests.released.accepted", cwd=store))
        if options == ["--python-api"]:
            return
        (pack / "ledgers.jsonl").write_bytes(release.run("-m", "tests.released.fill", version, cwd=store))
        clean(store)
        (pack / "store.tar.xz").write_bytes(packed(store))
        (pack / "offered.json").write_bytes(offered_by(release, commit, Path(name, "golden")))


if __name__ == "__main__":
    main()
