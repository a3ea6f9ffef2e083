"""The cluster for the examples in tests/commands, and the shape of their JSON output.

`make generate` runs this module to regenerate tests/golden/data/command_shapes.json.
"""

import asyncio
import contextlib
import io
import json
import os
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from bkctl.__main__ import main
from bkctl.metadata.store import MetadataStore
from bkctl.pulsar.topic_names import encode_name
from tests.commands import EXAMPLES
from tests.support.bookie_process import bkctl
from tests.support.cluster import Cluster
from tests.support.undo_check import all_changes_kept
from tests.unit.pulsar.broker_bytes import cursor, managed_ledger

# Hostile user input: a window title, a colour, a bell, a C1 control, and a right-to-left override.
HOSTILE = "\x1b]2;taken\x07 \x1b[5;7m \x9b2J \u202etfel"
RUNNING, STOPPED = "bookie-1", "bookie-2"
EMPTY = "bookie-3"  # stopped before there were ledgers
SHAPES_FILE = Path(__file__).parents[1] / "golden/data/command_shapes.json"


@dataclass(frozen=True, slots=True)
class Samples:
    """The commands' arguments: one running and two stopped bookies, and a closed ledger with two replicas."""

    uri: str
    directory: Path
    ledger: int

    def command_line(self, command: str, *, uri: str | None = None) -> list[str]:
        noun, *verbs = command.split()
        before = ["-conf", str(self.directory / "bookie-2.conf")] if noun == "shell" else []
        words = [self._word(word) for word in EXAMPLES[command].words.split()]
        words = [part for word in words for part in word.split("\n")]
        return [noun, *before, *verbs, *words, "-u", uri or self.uri]

    def _word(self, word: str) -> str:
        if not word.startswith("{"):
            return word
        stopped = self.directory / STOPPED
        match word[1:-1]:
            case "exported" | "backup" | "doomed_stream" | "racked" as name:
                return self._made(name)
            case "ledger":
                return str(self.ledger)
            case "new_ledger":  # a different one each time
                made = ["ledger", "create", "-u", self.uri, "-E", "1", "-w", "1", "-a", "1", "-o", "name"]
                return run(made)[1].strip()
            case "new_file":
                return str(self.directory / f"{time.monotonic_ns()}.gz")
            case "dump":
                run(
                    ["metadata", "export", str(self.ledger), name := self._word("{new_file}"), "-u", self.uri]
                )
                return name
            case "undo":  # needs an earlier command that changed something
                for rack in ("/r1", "/r2"):
                    run(["rack", "set", rack, RUNNING, "-u", self.uri, "--yes"])
                return run(["undo", "list", "-o", "name"])[1].split()[-1]
            case "offline":
                return f"-j\n{stopped / 'journal'}\n-l\n{stopped / 'ledgers'}"
            case "journal" | "ledgers" as name:
                return str(stopped / name)
            case "journal_file":
                return str(min((stopped / "journal/current").glob("*.txn")))
            case "log":
                return str(min((stopped / "ledgers/current").glob("*.log")))
            case "conf":
                return str(self.directory / "bookie-2.conf")
            case "directory":
                return str(self.directory)
            case name:
                return str(self.directory / name)

    def _made(self, name: str) -> str:
        """Create an export, a backup, or a stream or rack to delete, and return the arguments for it."""
        if name == "racked":
            run(["rack", "set", "/r1", RUNNING, "-u", self.uri, "--yes"])
            return RUNNING
        if name == "doomed_stream":
            run(["log", "create", "doomed", "-u", self.uri])
            return "doomed\n--confirm\ndoomed"
        file = self._word("{new_file}")
        if name == "exported":
            run(["ledger", "export", str(self.ledger), "--to", file, "-u", self.uri])
        else:
            run(["rack", "set", "/r9", RUNNING, "-u", self.uri, "--yes"])
            run(["metadata", "backup", file, "-u", self.uri])
        return file


@contextlib.contextmanager
def samples(directory: Path) -> Iterator[Samples]:
    uri = f"sqlite://{directory}/metadata.db"
    with Cluster(directory, uri=uri) as cluster:
        (directory / "running.conf").touch()
        cluster.add(RUNNING, ledgers=2).arguments += ["-c", str(directory / "running.conf")]
        second, empty = cluster.add(STOPPED), cluster.add(EMPTY)
        cluster.start()
        empty.stop()
        shape = ["-E", "2", "-Q", "2", "-A", "2", "-o", "name"]
        meta = ["--meta", f"pulsar/managed-ledger={HOSTILE}", "--meta", f"{HOSTILE}=key"]
        entries = f"one\ntwo\n{HOSTILE}\n".encode()
        written = bkctl("ledger", "write", "-u", uri, *shape, *meta, stdin=entries)
        assert written.returncode == 0, written.stderr
        assert bkctl("log", "bind", "-u", uri).returncode == 0
        for _ in range(3):  # so that the first segment can be truncated
            streamed = bkctl("log", "write", "orders", "-u", uri, *shape[:-2], stdin=entries)
            assert streamed.returncode == 0, streamed.stderr
        second.stop()
        stopped = directory / STOPPED
        common = f"metadataServiceUri={uri}\nallowLoopback=true\n"
        for name, bookie, place in (("bookie-2.conf", STOPPED, stopped), ("new", "new", directory / "empty")):
            conf = (
                f"bookieId={bookie}\njournalDirectories={place}/journal\nledgerDirectories={place}/ledgers\n"
            )
            (directory / name).write_text(common + conf)
        conf = (directory / "bookie-2.conf").read_text().replace(STOPPED, EMPTY)
        (directory / "expanding").write_text(conf.strip() + f",{directory}/more\n")
        (directory / "entries").write_bytes(b"an entry")
        bench = [
            "bench",
            "write",
            "-u",
            uri,
            "--seconds",
            "0.2",
            "-E",
            "1",
            "-w",
            "1",
            "-a",
            "1",
            "-o",
            "jsonl",
        ]
        (directory / "bench").write_text(run(bench)[1])
        run(["context", "add", "here", uri])
        asyncio.run(_add_topic(uri, int(written.stdout)))
        yield Samples(uri, directory, int(written.stdout))


async def _add_topic(uri: str, ledger_id: int) -> None:
    """Store a topic's metadata as a Pulsar broker would."""
    store = await MetadataStore.open(uri)
    path = "/managed-ledgers/public/default/persistent/orders"
    await store.tree.create(path, managed_ledger([(ledger_id, 3, 50)]), parents=True)
    await store.tree.create(f"{path}/{encode_name(HOSTILE)}", cursor((ledger_id, 1)))
    await store.tree.create("/admin/clusters/here", b"{}", parents=True)
    await store.close()


def run(words: list[str]) -> tuple[int, str, str]:
    """Run a command in this process, and return its exit code, stdout and stderr."""
    out, err = io.StringIO(), io.StringIO()
    with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err), all_changes_kept():
        code = main(words)
    return code, out.getvalue(), err.getvalue()


def shape_of(document: dict[str, Any]) -> dict[str, Any]:
    """Return the document's kind, and the keys of all its items in order."""
    keys = dict.fromkeys(key for item in document["items"] for key in item)
    return {"kind": document["kind"], "keys": list(keys)}


def _shapes() -> dict[str, Any]:
    """Run every example. One that prints no items reveals no keys, so it keeps its recorded shape."""
    recorded = json.loads(SHAPES_FILE.read_text())
    shapes = {command: shape for command, shape in recorded.items() if command in EXAMPLES}
    with tempfile.TemporaryDirectory() as name, samples(Path(name)) as made:
        for command in EXAMPLES:
            code, out, err = run([*made.command_line(command), "-o", "json"])
            try:
                document = json.loads(out)
            except ValueError:
                sys.exit(f"the example of '{command}' printed no JSON, and exited with {code}: {err or out}")
            if document["items"] or command not in shapes:
                shapes[command] = shape_of(document)
    return shapes


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as config:
        os.environ["XDG_CONFIG_HOME"] = os.environ["XDG_STATE_HOME"] = config
        shapes = _shapes()
    lines = [f"{json.dumps(command)}: {json.dumps(shape)}" for command, shape in shapes.items()]
    SHAPES_FILE.write_text("{\n" + ",\n".join(lines) + "\n}\n")
