"""Runs the commands and writers of a particular version of bkctl."""

import json
import subprocess
import sys
import threading
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.released.make import REPOSITORY, Release
from tests.support.child_site import python_path
from tests.support.polling import eventually


class Version:
    def __init__(self, directory=REPOSITORY, python=sys.executable):
        self.directory = directory
        self.program = ["env", f"PYTHONPATH={python_path(directory)}", python, "-m", "bkctl"]

    @classmethod
    def build(cls, commit, directory):
        """Export a commit from the Git history, and compile its extension."""
        release = Release(commit, directory)
        release.run("hatch_build.py", cwd=directory)
        return cls(directory, release.python)

    def run(self, line, exit_codes=(0,)):
        done = subprocess.run([*self.program, *line.split()], capture_output=True, text=True, check=False)
        assert done.returncode in exit_codes, (
            f"{self.directory}: {line}\n{done.stdout[-3000:]}\n{done.stderr}"
        )
        return done.stdout

    def items(self, line):
        return json.loads(self.run(f"{line} -o json"))["items"]

    def is_loaded_by(self, process):
        return f"{self.directory}/bkctl/native/" in Path(f"/proc/{process.pid}/maps").read_text()


class Writer:
    """A `ledger write` that receives entries continuously, and reports each acknowledgement to a file."""

    def __init__(self, version, quorums):
        self.ledger_id = int(version.run(f"ledger create {quorums} -o name"))
        self.entries = []
        self._command = [*version.program, "ledger", "write", str(self.ledger_id), "--ids"]
        self._acks = Path(f"acks-{self.ledger_id}")
        self._stopping = threading.Event()

    @contextmanager
    def running(self):
        """Write during the block, and then require that the ledger closes without an error."""
        with self._acks.open("wb") as acks:
            self._process = subprocess.Popen(self._command, bufsize=0, stdin=subprocess.PIPE, stdout=acks)
        feeder = threading.Thread(target=self._feed)
        feeder.start()
        try:
            self.wait_for_progress()
            yield self
        except BaseException:
            self._process.kill()
            raise
        finally:
            self._stopping.set()
            feeder.join()
            code = self._process.wait()
        assert code == 0

    def wait_for_progress(self):
        """Wait until entries that are sent from now on have been acknowledged."""
        wanted = len(self.entries) + 3

        def acknowledged():
            assert self._process.poll() is None, f"the writer has ended: {self._command}"
            return self._acks.read_bytes().count(b"\n") >= wanted

        eventually(acknowledged, f"acknowledgements in ledger {self.ledger_id}")

    def _feed(self):
        with suppress(BrokenPipeError), self._process.stdin as pipe:
            while not self._stopping.wait(0.1):
                self.entries.append(f"entry {len(self.entries)} of ledger {self.ledger_id}")
                pipe.write(f"{self.entries[-1]}\n".encode())
