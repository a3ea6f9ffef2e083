"""Runs the recipes of the manual, each with the failure that it claims to survive.

The pages are the only source of the programs: a code block whose first comment is a usage line is saved
under that name. Output is compared as in test_documented_commands.py.
"""

import contextlib
import json
import os
import re
import shlex
import signal
import sys
import tarfile
from pathlib import Path

import pytest

from bkctl.client import BlockingBookKeeper
from bkctl.streams import BlockingLogNamespace
from tests.support.bookie_process import suspend_client
from tests.support.cluster import Cluster
from tests.support.command_line import CommandLine
from tests.support.forking.process import path_with_bkctl
from tests.support.manual import DOCS, TerminalCommand, missing_lines, steps_of
from tests.support.polling import eventually

SCRIPTS = DOCS / "admin/scripts.md"
ELECTION = DOCS / "library/leader-election.md"
_PROGRAM = re.compile(r"(?ms)^```(?:bash|python)\n((?:#!/bin/bash\n)?# ([\w.-]+) [A-Z].*?)^```$")


def shown(page, command):
    """Return the output of each occurrence of a command on a page."""
    return [step.shown for step in steps_of(page) if step.command == command]


class Recipes:
    """A directory with the programs of the pages, and a cluster on which they run."""

    def __init__(self, directory, uri, cluster, logs, stack):
        self.directory, self.uri, self.bookies, self.logs, self._stack = directory, uri, cluster, logs, stack
        environment = CommandLine.below(directory).environment
        path = path_with_bkctl()
        self._environment = environment | {"PATH": path, "BKCTL_METADATA_URI": uri}
        for page in (SCRIPTS, ELECTION):
            for text, name in _PROGRAM.findall(page.read_text()):
                self.save(name, text.replace("sqlite:///tmp/cluster/metadata.db", uri))

    def save(self, name, text):
        (self.directory / name).write_text(text)
        (self.directory / name).chmod(0o755)

    def start(self, command):
        started = TerminalCommand(f"cd {self.directory} && {command}", self._environment)
        return self._stack.enter_context(contextlib.closing(started))

    def run(self, command, expected=(), code=0):
        started = self.start(command)
        assert started.wait() == code, started.printed()
        assert missing_lines(expected, started.printed()) == [], started.printed()
        return started.printed()

    def records(self, stream):
        with self.logs.reader(stream) as reader:
            return [record.payload.decode() for record in reader]

    def write(self, stream, lines):
        with self.logs.writer(stream) as writer:
            writer.write_many([line.encode() for line in lines])


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("recipes")
    uri = f"sqlite://{directory}/metadata.db"
    with Cluster(directory, 3, uri=uri) as started, BlockingLogNamespace(uri, bind=True) as logs:
        yield uri, started, logs


@pytest.fixture
def recipes(shared_cluster, tmp_path):
    with contextlib.ExitStack() as stack:
        yield Recipes(tmp_path, *shared_cluster, stack)


def test_the_retention_job_deletes_only_what_it_has_archived(recipes):
    with BlockingBookKeeper(recipes.uri) as client:
        ids = []
        for app in (b"audit", b"audit", b"audit-keep"):
            with client.create_ledger(custom_metadata={"app": app}) as ledger:
                ledger.append_many([b"one", b"two"])
            ids.append(ledger.ledger_id)
        ids.append(client.create_ledger(custom_metadata={"app": b"audit"}).ledger_id)  # stays open
    command = "./expire-ledgers audit 30d archive"
    expired = command.replace("30d", "1ms")
    assert recipes.run(command) == ""
    recipes.run(expired, ["cannot write archive/"], code=2)

    (recipes.directory / "archive").mkdir()
    (recipes.directory / "killer").mkdir()
    real = Path(sys.executable).with_name("bkctl")
    recipes.save("killer/bkctl", f'#!/bin/bash\n[[ $2 == delete ]] && exec kill -9 $PPID\nexec {real} "$@"\n')
    recipes.run(f"PATH=$PWD/killer:$PATH exec {expired}", code=-signal.SIGKILL)

    recipes.run(expired, *shown(SCRIPTS, command))
    assert set(map(int, recipes.run("bkctl ledger list -o name").split())) & set(ids) == set(ids[2:])
    archives = list((recipes.directory / "archive").iterdir())
    assert len(archives) == 2
    for path in archives:
        with tarfile.open(path) as archive:
            assert {int(name.split("/")[0]) for name in archive.getnames() if "/entries/" in name} == {
                *ids[:2]
            }


def test_a_standby_shipper_continues_after_a_kill_without_a_gap_or_a_duplicate(recipes):
    command = "./ship-log app.log shipped"
    first_output, standby_output = (
        [line.replace("stream app", "stream shipped") for line in lines]
        for lines in shown(SCRIPTS, "./ship-log app.log app")
    )
    create, append = (step.command for step in steps_of(SCRIPTS) if step.command.endswith("> app.log"))
    recipes.run(f"{create}; {append}")
    first = recipes.start(f"exec {command}")
    first.wait_for(first_output)
    (expected,) = map(list, shown(SCRIPTS, "bkctl log read app --raw"))
    eventually(lambda: recipes.records("shipped") == expected, "the first lines are shipped")
    standby = recipes.start(f"exec {command}")
    standby.wait_for(standby_output[:1])

    lines = [f"  line \\ {number}" for number in range(4, 5000)]
    with (recipes.directory / "app.log").open("a") as file:
        print(*lines, "half of a", sep="\n", end="", file=file, flush=True)
        eventually(lambda: len(recipes.records("shipped")) > 3, "the shipper is busy")
        first.process.kill()
        standby.wait_for(standby_output)
        print(" line", file=file)
    expected += [f"{number} {line}" for number, line in enumerate([*lines, "half of a line"], 4)]
    eventually(lambda: recipes.records("shipped")[-1] == expected[-1], "the last line is shipped")
    assert recipes.records("shipped") == expected

    with recipes.logs.writer("shipped", take_over=True):
        assert standby.wait() == 8


def test_the_shipper_rejects_a_missing_file(recipes):
    recipes.run("./ship-log missing.log missing", ["cannot read missing.log"], code=1)


@pytest.mark.parametrize("shipped", [0, 1, 2, 3], ids="after {} records".format)
def test_the_shipper_splits_a_long_line_and_continues_within_it(recipes, shipped):
    size, stream = 1_000_000, f"long-{shipped}"
    long, full = "".join(f"{number}€" for number in range(250_000)).encode(), b"x" * size
    (recipes.directory / "long.log").write_bytes(b"\n".join([long, full, b"", b"short", b""]))
    parts = [b"1.1 " + long[:size], b"1.2 " + long[size : 2 * size], b"1 " + long[2 * size :]]
    expected = [*parts, b"2 " + full, b"3 ", b"4 short"]
    with recipes.logs.writer(stream) as writer:  # as a shipper that was killed left it
        for payload in expected[:shipped]:
            writer.write(payload)

    def payloads():
        with recipes.logs.reader(stream) as reader:
            return [record.payload for record in reader]

    recipes.start(f"exec ./ship-log long.log {stream}")
    eventually(lambda: payloads()[-1:] == expected[-1:], "the last line is shipped")
    assert payloads() == expected


def test_the_consumer_repeats_a_batch_that_it_was_killed_in_and_no_other(recipes):
    command = "./consume app indexer jq -r .payload"
    (records,) = shown(SCRIPTS, command)
    recipes.write("app", records)
    recipes.save("crash", "#!/bin/bash\nhead -n 1\nkill -9 $PPID\n")
    recipes.run("exec ./consume app indexer ./crash", records[:1], code=-signal.SIGKILL)
    recipes.run("./consume app indexer false", code=1)

    consumer = recipes.start(command)
    consumer.wait_for(records)
    lag = "bkctl log lag app"
    eventually(lambda: '"lag":0' in recipes.run(f"{lag} -o jsonl"), "the batch is committed")
    recipes.run(lag, *shown(SCRIPTS, lag))
    os.killpg(consumer.process.pid, signal.SIGKILL)
    assert consumer.printed().splitlines() == list(records)

    recipes.write("app", ["later"])
    printed = recipes.run("exec ./consume app indexer ./crash", code=-signal.SIGKILL)
    assert json.loads(printed)["payload"] == "later"


def test_a_paused_or_killed_leader_is_replaced_and_no_ticket_is_issued_twice(recipes):
    a = recipes.start("exec python tickets.py a")
    a.wait_for(*shown(ELECTION, "python tickets.py a"))
    b = recipes.start("exec python tickets.py b")
    b.wait_for(["b stands by"])
    suspend_client(a.process.pid, recipes.uri)
    b.wait_for(*shown(ELECTION, "python tickets.py b"))
    a.process.send_signal(signal.SIGCONT)
    (resumed,) = shown(ELECTION, "fg")
    a.wait_for([line.replace("down: ", "down: ...") for line in resumed])
    b.process.kill()
    eventually(lambda: "issues" in a.printed().partition("steps down")[2].partition("leads")[2], "a leads")
    a.process.kill()
    a.wait()

    issued = re.findall(r"issues ticket (\d+)\n", a.printed() + b.printed())
    assert len(set(issued)) == len(issued) >= 3
    with recipes.logs.writer("tickets"):  # recovers the last leader's records
        recorded = recipes.records("tickets")
    assert recorded == [str(number) for number in range(1, len(recorded) + 1)]
    assert set(issued) <= set(recorded)


def test_the_session_of_the_admin_shell_prints_what_the_page_shows(recipes):
    (session,) = shown(DOCS / "admin/repl.md", "bkctl repl")
    session = session[3:]  # the greeting needs a keyboard; see test_repl.py
    typed = [line.removeprefix("local> ") for line in session if line.startswith("local> ")]
    output = [re.sub(r"127[\d.:]+", "bookie-1", line) for line in session if not line.startswith("local> ")]
    recipes.run("bkctl repl " + " ".join(f"-e {shlex.quote(line)}" for line in typed), output)


def test_the_monitoring_check_reports_each_state_with_its_exit_code(recipes):
    healthy, behind, lost = shown(SCRIPTS, "./check-cluster app 1000")
    command = "./check-cluster checked 1000"
    recipes.run("bkctl health --mute DISK_NEARLY_FULL --mute DISK_SLOW --mute AUDITOR_MISSING || true")
    with recipes.logs.writer("checked") as writer:
        recipes.logs.commit("checked", "indexer", writer.write(b"read"))
    recipes.run(command, healthy)
    recipes.write("checked", ["unread"] * 1001)
    recipes.run(command, [line.replace(" app ", " checked ") for line in behind], code=1)
    recipes.run("./check-cluster missing 1000", ["BOOKKEEPER UNKNOWN - cannot read the lag"], code=3)
    recipes.run(f"BKCTL_METADATA_URI=sqlite://$PWD/missing.db {command}", ["BOOKKEEPER UNKNOWN"], code=3)
    recipes.bookies[1].kill()
    try:
        recipes.run(command, [line.replace("127.0.0.1:31749", "bookie-2") for line in lost], code=2)
    finally:
        recipes.bookies[1].start()
