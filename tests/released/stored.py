"""The archived stores of past releases, and their expected content."""

import contextlib
import io
import json
import tarfile
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from bkctl.__main__ import main
from tests.released.bookies import Bookies, environment_of

HERE = Path(__file__).parent
INTERFACES = HERE / "interfaces"  # those of the last release
PLACE = "/the/place/of/the/store"  # a placeholder for the store's path
VERSIONS = sorted(path.name for path in HERE.glob("v*") if path.is_dir())


def newest_in_default_tier(versions: list[str]) -> list[Any]:
    """Return pytest parameters that leave all versions but the newest to `make test-system`."""
    return [*(pytest.param(version, marks=pytest.mark.system) for version in versions[:-1]), versions[-1]]


@dataclass(frozen=True)
class Store:
    """A copy of a release's store."""

    version: str
    directory: Path

    @classmethod
    def copied(cls, version: str, directory: Path) -> "Store":
        with tarfile.open(HERE / version / "store.tar.xz") as archive:
            archive.extractall(directory)
        for path in user_files(directory):
            path.write_text(path.read_text().replace(PLACE, str(directory)))
        return cls(version, directory)

    @property
    def uri(self) -> str:
        return f"sqlite://{self.directory}/metadata.db"

    @property
    def bookies(self) -> list[str]:
        return sorted(path.stem for path in self.directory.glob("*.conf"))

    @cached_property
    def ledgers(self) -> list[dict[str, Any]]:
        """The expectations that `fill` printed for each ledger."""
        text = (HERE / self.version / "ledgers.jsonl").read_text()
        return [json.loads(line) for line in text.splitlines()]

    @contextlib.contextmanager
    def bookies_running(self) -> Iterator[None]:
        """Runs today's bookies on the release's directories."""
        bookies = Bookies(self.directory)
        try:
            # Autorecovery would repair or end the stored states that the tests expect.
            bookies.start(*self.bookies, options=["--set=autoRecoveryDaemonEnabled=false"])
            yield
        finally:
            bookies.end_all()

    def run(self, *words: str) -> tuple[int, str, str]:
        """Run a command in this process, in the store's directory. Return its exit code, stdout
        and stderr.
        """
        out, err = io.StringIO(), io.StringIO()
        with (
            mock.patch.dict("os.environ", environment_of(self.directory), clear=True),
            contextlib.chdir(self.directory),
            contextlib.redirect_stdout(out),
            contextlib.redirect_stderr(err),
        ):
            code = main(list(words))
        return code, out.getvalue(), err.getvalue()

    def items(self, *words: str) -> list[dict[str, Any]]:
        """Run a command that must succeed, and return its rows."""
        code, out, err = self.run(*words, "-u", self.uri, "-o", "json")
        assert code == 0, f"{words}\n{out}\n{err}"
        found: list[dict[str, Any]] = json.loads(out)["items"]
        return found


def packed(store: Path) -> bytes:
    """Return the store as an archive, with its path replaced by PLACE."""
    for path in user_files(store):
        path.write_text(path.read_text().replace(str(store), PLACE))

    def anonymous(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid = member.gid = 0
        member.uname = member.gname = ""
        return member

    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w:xz", preset=9) as archive:
        archive.add(store, arcname=".", filter=anonymous)
    return buffer.getvalue()


def user_files(store: Path) -> Iterator[Path]:
    return store.glob("**/user/**/*.json*")
