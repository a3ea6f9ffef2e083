"""An installation with the layout of Pulsar's archive, whose bookie has relative directories."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.bookie_process import READY_S_MAX
from tests.support.polling import eventually
from tests.support.ports import free_port

DIRECTORIES = ("data/bookkeeper/journal", "data/bookkeeper/ledgers")
BKCTL = (sys.executable, "-m", "bkctl")


def run_in(directory: Path, *command: object, stdin: str = "") -> subprocess.CompletedProcess[str]:
    """Run a command in a working directory. Its `stdout` includes the error output."""
    return subprocess.run(
        [*map(str, command)], cwd=directory, input=stdin, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        text=True, timeout=READY_S_MAX, check=False,
    )  # fmt: skip


class Installation:
    """The installation in `home`, and the operator's own directory in `elsewhere`."""

    def __init__(self, directory: Path, uri: str) -> None:
        self.uri, self.port = uri, free_port()
        self.bookie_id = f"127.0.0.1:{self.port}"
        self.home, self.elsewhere = directory / "the installation", directory / "operator"
        self.conf, self.launcher = self.home / "conf/bookkeeper.conf", self.home / "bin/bookkeeper"
        self._log = directory / "bookie.out"
        for each in (self.conf.parent, self.launcher.parent, self.elsewhere):
            each.mkdir(parents=True)
        self.conf.write_text(
            f"metadataServiceUri={uri}\nbookiePort={self.port}\nadvertisedAddress=127.0.0.1\n"
            f"allowLoopback=true\njournalDirectory={DIRECTORIES[0]}\nledgerDirectories={DIRECTORIES[1]}\n"
            "journalPreAllocSizeMB=4\nbkctl.reserveFileBytes=65536\nbkctl.sharedDisk=true\n"
            "autoRecoveryDaemonEnabled=false\n"
        )

    def generate_launcher(self) -> None:
        done = run_in(self.home, *BKCTL, "generate", "launcher", "--to", "bin")
        assert done.returncode == 0, done.stdout

    @contextmanager
    def serving(self, directory: Path, *command: object) -> Iterator[str]:
        """Run a bkctl bookie, and yield its output so far. SIGTERM to that process must stop it cleanly."""
        with self._log.open("w") as log:
            process = subprocess.Popen([*map(str, command)], cwd=directory, stdout=log, stderr=log)

        def is_ready() -> bool:
            assert process.poll() is None, self._log.read_text()
            return "\nready " in f"\n{self._log.read_text()}"

        try:
            eventually(is_ready, "the bookie is ready", READY_S_MAX)
            yield self._log.read_text()
            process.terminate()
            assert process.wait(READY_S_MAX) == 0, self._log.read_text()
        finally:
            process.kill()
            process.wait()
