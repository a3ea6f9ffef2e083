"""The cluster of the manual's runbooks, and an operator who enters their commands."""

import os
import re
import shlex
import signal
import tempfile
import threading
from collections import deque
from collections.abc import Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any
from unittest.mock import patch

from bkctl.client import BlockingBookKeeper
from bkctl.client.blocking import BlockingLedgerWriter
from tests.support.child_site import fixed_disk
from tests.support.cluster import Cluster
from tests.support.command_line import CommandLine
from tests.support.forking.process import path_with_bkctl
from tests.support.manual import DOCS, Step, TerminalCommand, missing_lines, steps_of
from tests.support.polling import ConditionTimeoutError, eventually
from tests.support.ports import free_port
from tests.support.zookeeper_server import ZooKeeperServer

_TIMEOUT_S = 240.0  # bookies double the pause between their retries, so a slow test also waits longer
_ANSWER = re.compile(r"(?:(?<=\[y/N\] )|(?<= to continue: )).+")
_SETTINGS = {
    "advertisedAddress": "127.0.0.1",
    "allowLoopback": "true",
    "autoRecoveryDaemonEnabled": "false",
    "zkTimeout": 120_000,
    "journalPreAllocSizeMB": 1,
    "dbStorage_writeCacheMaxSizeMb": 32,
    "bkctl.reserveFileBytes": 65536,
    "diskCheckInterval": 200,
}


def steps_in(section: str) -> list[Step]:
    """Return the commands between a heading, such as `disks.md#slow-disks`, and the next one of any level."""
    page, anchor = section.split("#")
    steps = [step for step in steps_of(DOCS / "admin" / page) if step.section == anchor]
    assert steps, f"{section} does not exist, or has no commands"
    return steps


def _ranges(ids: Collection[int]) -> Iterator[tuple[int, int]]:
    """Return the first and the last id of each consecutive run of these ascending ids."""
    firsts = [each for each in ids if each - 1 not in ids]
    lasts = [each for each in ids if each + 1 not in ids]
    return zip(firsts, lasts, strict=True)


class Production:
    """The manual's context `prod`: its names, its configuration files, and its acknowledged entries.

    The operator works on b1, whose disks are below `data`. The pages call that directory `/data`.
    """

    def __init__(self, directory: Path, bkctl: CommandLine, stack: ExitStack) -> None:
        self.directory, self.bkctl = directory, bkctl
        # The long paths of pytest, or a long TMPDIR, would be wrapped or truncated in the output.
        self.home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="", dir="/tmp")))
        disk = fixed_disk.describe(self.home, total_bytes=256 << 30, free_bytes=160 << 30)
        stack.enter_context(patch.dict(os.environ, {fixed_disk.VARIABLE: disk}))
        self.data = self.home / "disks/b1"
        uri = f"sqlite://{self.home}/metadata.db"
        self.cluster = stack.enter_context(Cluster(self.data.parent, uri=uri, initialize=False))
        self.acknowledged: dict[int, dict[int, bytes]] = {}  # by ledger id and entry id

    def use_zookeeper(self) -> ZooKeeperServer:
        """Keep the metadata in ZooKeeper, whose files are in `zookeeper/data` below `directory`."""
        server = self.cluster.keep(closing(ZooKeeperServer(directory=self.directory / "zookeeper")))
        server.start()
        self.cluster.uri = f"zk://{server.hosts}/ledgers"
        return server

    def add(self, *names: str, **settings: object) -> None:
        """Start new bookies."""
        self.configure(*names, **settings)
        self.cluster.start(*names)

    def configure(self, *names: str, **settings: object) -> None:
        """Add stopped bookies. The first call also creates the cluster and the operator's context."""
        if not self.cluster:
            self.run(f"cluster init -u {self.cluster.uri}")
            self.bkctl.run("context", "add", "prod", self.cluster.uri).check_returncode()
            self.bkctl.run("health", "--mute", "AUDITOR_MISSING")  # most scenarios run no autorecovery
        for name in names:
            disks = self.data.with_name(name)
            own = {
                "metadataServiceUri": self.cluster.uri,
                "bookieId": f"{name}:3181",
                "bookiePort": free_port(),
                "journalDirectories": disks / "0/journal",
                "ledgerDirectories": disks / "1/ledgers",
            }
            conf = self.directory / ("bk_server.conf" if name == "b1" else f"{name}.conf")
            conf.write_text(
                "".join(f"{key}={value}\n" for key, value in (_SETTINGS | own | settings).items())
            )
            self.cluster.add(name, conf=conf, log=self.directory / f"{name}.log")

    def run(self, arguments: str) -> list[dict[str, Any]]:
        """Run a command that is not on a page, and return its rows. It must succeed."""
        return self.bkctl.items(*shlex.split(arguments))

    def client(self) -> BlockingBookKeeper:
        return BlockingBookKeeper(self.cluster.uri, add_timeout_ms=60_000, read_timeout_ms=60_000)

    def append(self, writer: BlockingLedgerWriter, count: int = 200, size_bytes: int = 100) -> None:
        """Add entries that differ from all others, and record them once they are acknowledged."""
        first = writer.last_add_pushed + 1
        entries = {
            entry_id: f"entry {writer.ledger_id}:{entry_id}".encode().ljust(size_bytes, b".")
            for entry_id in range(first, first + count)
        }
        writer.append_many(list(entries.values()))
        self.acknowledged.setdefault(writer.ledger_id, {}).update(entries)

    def write(self, ledgers: int, size_bytes: int = 100) -> list[int]:
        """Write closed ledgers, and return their ids once all three replicas are stored."""
        ledger_ids: list[int] = []
        with self.client() as client:
            for _ in range(ledgers):
                with client.create_ledger(ack_quorum_size=3) as writer:
                    self.append(writer, size_bytes=size_bytes)
                ledger_ids.append(writer.ledger_id)
        return ledger_ids

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Keep adding entries to a new ledger for the duration of the block."""
        done = threading.Event()

        def write() -> None:
            with self.client() as client, client.create_ledger(ack_quorum_size=3) as writer:
                while not done.wait(0.05):
                    self.append(writer, 1)

        with ThreadPoolExecutor(1) as pool:
            written = pool.submit(write)
            try:
                yield
            finally:
                done.set()
            written.result()

    def give_up(self, *ledger_ids: int) -> None:
        """Stop expecting the entries of ledgers that a runbook deletes."""
        for ledger_id in ledger_ids:
            del self.acknowledged[ledger_id]

    def assert_nothing_is_lost(self) -> None:
        """Read every acknowledged entry back, and verify all replicas."""
        assert self.acknowledged
        with self.client() as client:
            for ledger_id, entries in self.acknowledged.items():
                with client.open_ledger_no_recovery(ledger_id) as reader:
                    assert (reader.closed, reader.last_add_confirmed) == (True, max(entries))
                    read = [entry for first, last in _ranges(entries) for entry in reader.read(first, last)]
                    assert {entry.entry_id: entry.payload for entry in read} == entries
        self.run(f"ledger verify {' '.join(map(str, self.acknowledged))}")


class Operator:
    """Enters the commands of some sections in order, and compares their output with the page.

    A method with the argument `words` takes the next command. These words must occur in it, which keeps a
    scenario readable and in step with the page.
    """

    def __init__(self, prod: Production, sections: Sequence[str]) -> None:
        self._prod = prod
        self.prefix: Sequence[str] = ()  # a wrapper for the next commands
        self.remaining = deque(step for section in sections for step in steps_in(section))

    def run(self, words: str, codes: Collection[int] = (0,)) -> str:
        """Run a command once, and return its output."""
        step = self._next(words)
        printed, difference = self._attempt(step, codes)
        assert not difference, difference
        return printed

    def repeat(self, words: str, codes: Collection[int] = (0,)) -> str:
        """Repeat a command that changes nothing until the cluster has reached the state on the page."""
        step, printed, difference = self._next(words), "", ""

        def matches() -> bool:
            nonlocal printed, difference
            printed, difference = self._attempt(step, codes)
            return not difference

        with suppress(ConditionTimeoutError):
            eventually(matches, timeout_s=_TIMEOUT_S)
        assert not difference, difference
        return printed

    def run_until_ready(self, words: str) -> None:
        """Run a bookie in the foreground, and press Ctrl-C when it is ready."""
        step = self._next(words)
        with closing(self._start(step)) as command:
            eventually(lambda: command.has_exited() or "\nready " in command.printed(), "ready", _TIMEOUT_S)
            assert not command.has_exited(), command.printed()
            os.killpg(command.process.pid, signal.SIGINT)
            _, difference = self._compare(step, command, (0,))
        assert not difference, difference

    def start_bookie(self, words: str) -> None:
        """Run a bookie in the foreground of another terminal, until the test ends."""
        self._prod.cluster.keep(closing(self._start(self._next(words)))).wait_for(["ready b1:3182"])

    def systemctl(self, verb: str) -> None:
        """Start or stop b1 in the place of systemd."""
        self._next(f"sudo systemctl {verb} bookie")
        {"start": self._prod.cluster.start, "stop": self._prod.cluster.stop}[verb]("b1")

    def skip(self, words: str) -> None:
        """Leave a command that needs no particular state to test_documented_commands.py."""
        step = self._next(words)
        assert step.state is None, f"{step} needs a state, so no other test runs it"

    def enter(self, command: str, answers: Sequence[str]) -> TerminalCommand:
        """Start any command on a terminal, with the answers to its prompts."""
        return TerminalCommand(
            f"cd {shlex.quote(str(self._prod.directory))} && {shlex.join(self.prefix)} {command}",
            self._prod.bkctl.environment | {"PATH": path_with_bkctl()},
            typed="".join(f"{answer}\n" for answer in answers),
        )

    def _next(self, words: str) -> Step:
        assert self.remaining, f"the page has no further command with '{words}'"
        step = self.remaining.popleft()
        assert words in step.command, f"{step} is '{step.command}', but the test expects '{words}'"
        return step

    def _start(self, step: Step) -> TerminalCommand:
        answers = [answer for line in step.shown for answer in _ANSWER.findall(line)]
        text = re.sub(r"(?<=bookiePort=)\d+", lambda _: str(free_port()), step.text)
        return self.enter(text.replace("/data/", f"{self._prod.data}/"), answers)

    def _attempt(self, step: Step, codes: Collection[int]) -> tuple[str, str]:
        with closing(self._start(step)) as command:
            return self._compare(step, command, codes)

    def _compare(self, step: Step, command: TerminalCommand, codes: Collection[int]) -> tuple[str, str]:
        """Return a command's output, and a description of how it differs from the page, if it does."""
        with suppress(ConditionTimeoutError):
            command.wait(_TIMEOUT_S)
        code = command.process.returncode
        printed = command.printed().replace(str(self._prod.data), "/data").replace("127.0.0.1:", "b1:")
        print(f"$ {step.command}\n{printed}")  # pytest shows this if the test fails
        # A dumb terminal gets ASCII symbols, and it has echoed each answer before its prompt.
        missing = missing_lines([_ANSWER.sub("", line).replace("✗", "x") for line in step.shown], printed)
        if code in codes and not missing:
            return printed, ""
        return printed, f"{step}: exit code {code}, expected {codes}; missing lines: {missing}\n{printed}"
