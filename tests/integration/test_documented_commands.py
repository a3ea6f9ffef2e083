"""Every command in a console block of the manual works as written.

The test runs each page from top to bottom on one shared cluster. `$ ` starts a command, which may continue
after a backslash. The lines below it are its output on a terminal of 100 columns, and each must occur in
what the command prints. Numbers, sizes, durations, spacing and the order of the lines may differ. `...`
stands for omitted lines, or for an omitted part of a line.

If the output belongs to a state that the shared cluster is not in, a comment before the block names it:

    <!-- state: b2 has been down for a minute -->
    ```console

The commands of such a block are not run, and need no entry in the lists below. Like those in NOT_RUN, they
must parse against the command tree, and the longer phrases of their output must occur in bkctl's source.
If the comment begins with `runbook:` instead, test_runbooks.py produces that state and runs the block.

test_library_examples.py runs the Python examples. The pages in OWN_TESTS need several terminals and real
failures, so test_tutorial.py and test_recipes.py run them.
"""

import asyncio
import contextlib
import io
import os
import re
import shlex
import shutil
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from bkctl.__main__ import main
from bkctl.config.bookie import load_bookie_settings
from bkctl.metadata.store import MetadataStore
from tests.support.cluster import Cluster
from tests.support.command_syntax import commands_in, parse
from tests.support.forking.process import path_with_bkctl
from tests.support.manual import (
    DOCS,
    ROOT,
    TERMINAL,
    Step,
    TerminalCommand,
    missing_lines,
    steps_of,
    unknown_phrases,
)
from tests.support.ports import free_port

README = ROOT / "README.md"
SAMPLE = ROOT / "examples/bk_server.conf"
METRICS = DOCS / "reference/metrics.md"
# These pages depend on each other's effects: the first creates ledger 0, and the last removes b1.
_GUIDES = (
    "admin/deployment",
    "admin/autorecovery",
    "admin/monitoring",
    "admin/events",
    "admin/placement",
    "admin/backup",
    "admin/exports",
    "admin/troubleshooting",
    "admin/disks",
    "admin/maintenance",
    "reference/maintenance-details",
    "admin/bookies",
)
PAGES = list(
    dict.fromkeys(
        [
            README,
            *(DOCS / f"{name}.md" for name in _GUIDES),
            *sorted(DOCS.rglob("*.md")),
        ]
    )
)

_OF_THE_MACHINE = {0, 10, 11}  # what a check finds depends on the machine's disks and clock
CODES = {  # the exit codes of commands that need not return 0
    "bkctl repl -e 'ledger show 999' -e health": {3},  # there is no such ledger
    "bkctl health": _OF_THE_MACHINE,
    "bkctl doctor limits -c bk_server.conf": _OF_THE_MACHINE,
    "bkctl bookie config diff -c bk_server.conf --against b1:3181": {0, 10},  # the test uses other ports
}

_INSTALLS = "changes the machine: packages, users, directories of the system"
NOT_RUN = {  # commands that are not run, with the reason
    "source .venv/bin/activate": "changes the shell in which it is typed",
    "sudo apt install gcc libkrb5-dev python3-dev": _INSTALLS,
    "pip install '.[kerberos]'": _INSTALLS,
    "sudo bkctl generate systemd autorecovery.service --to /etc/systemd/system": _INSTALLS,
    "bkctl autorecovery start -c /etc/bookkeeper/bk_server.conf": "runs until SIGTERM;"
    " tests/integration/test_autorecovery.py starts it",
    "bkctl bookie start": "runs until SIGTERM; tests/end_to_end/test_standalone.py starts it",
    "sudo -u bookkeeper -s": "opens a shell",
    "bkctl pulsar orphans --also zk:zk9:2181/pulsar -o name > orphans": "needs a second store;"
    " tests/unit/cli/test_pulsar_commands.py has one",
    "bkctl debug bundle -c bk_server.conf --to bundle.tar.gz": "runs twenty others;"
    " tests/unit/cli/test_debug_bundle.py",
    "bkctl exporter --listen 0.0.0.0:8082": "runs until SIGTERM; tests/integration/test_exporter.py",
    "bkctl repl": "needs a terminal; tests/integration/test_repl.py gives it one",
    "bkctl top": "needs a terminal; tests/integration/test_top.py gives it one",
}

_NEEDS_A_SHELL = re.compile(r"[|&;<>$*~`]| -d ")  # -d starts a background process
ZOOKEEPER = "zk+hierarchical://b1:2181;b2:2181;b3:2181/ledgers"

OWN_TESTS = {DOCS / "tutorial.md", DOCS / "admin/scripts.md", DOCS / "library/leader-election.md"}
STEPS = [step for page in PAGES if page not in OWN_TESTS for step in steps_of(page)]
ONLY_PARSED = [step for step in STEPS if step.state or step.command in NOT_RUN]


class Machines:
    """The cluster of docs/admin/deployment.md, on this machine.

    The bookies have the sample configuration, except for names and ports. The pages stop and repair `b1`.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.uri = f"sqlite://{directory}/metadata.db"
        self.metrics = f"127.0.0.1:{free_port()}"
        self.cluster = Cluster(directory, uri=self.uri)
        for name in ("b1", "b2", "b3"):
            self.cluster.add(name, conf=self._write_conf(name))
        self.b1 = self.cluster["b1"]

    def _write_conf(self, name: str) -> Path:
        conf = self.directory / ("bk_server.conf" if name == "b1" else f"{name}.conf")
        text = (
            SAMPLE.read_text()
            .replace(ZOOKEEPER, self.uri)
            .replace("/var/lib/bookkeeper", f"{self.directory}/{name}")
        )
        metrics_port = self.metrics.partition(":")[2] if name == "b1" else "0"
        text = text.replace("bookiePort=3181", "bookiePort=0").replace("Port=8000", f"Port={metrics_port}")
        text = text.replace("advertisedAddress=b1", "advertisedAddress=127.0.0.1")
        # The pages stop bookies and replace disks, and concurrent repairs would change what they print.
        text = text.replace("autoRecoveryDaemonEnabled=true", "autoRecoveryDaemonEnabled=false")
        conf.write_text(
            f"{text}bookieId={name}:3181\nallowLoopback=true\nprometheusStatsHttpAddress=127.0.0.1\n"
        )
        return conf

    def here(self, text: str) -> str:
        """Replace the names and paths in a command with those of this test."""
        names = {
            ZOOKEEPER: self.uri,
            "b1:8000": self.metrics,
            "/tmp/cluster": f"{self.directory}/cluster",
            "/etc/bookkeeper": str(self.directory),
            "sudo -u bookkeeper ": "",
            "sudo bkctl ": "bkctl ",
        }
        for name, own in names.items():
            text = text.replace(name, own)
        return text

    def replace_disk(self) -> None:
        """Delete the data of `b1`, and start it once with --accept-empty."""
        shutil.rmtree(self.b1.directory)
        self.b1.arguments.append("--accept-empty")
        self.b1.start()
        self.b1.stop()
        self.b1.arguments.remove("--accept-empty")


async def add_topic(uri: str) -> None:
    """Create the topic of docs/admin/pulsar.md, as a broker would."""
    store = await MetadataStore.open(uri)
    await store.tree.create("/managed-ledgers/public/default/persistent/orders", parents=True)
    await store.tree.create("/admin/clusters/here", b"{}", parents=True)
    await store.close()


INSTEAD = {  # substitutes for systemd and for foreground commands
    "sudo systemctl stop bookie": lambda machines: machines.b1.stop(),
    "sudo systemctl start bookie": lambda machines: machines.b1.start(),
    "sudo systemctl disable --now bookie": lambda machines: machines.b1.stop(),
    "bkctl bookie start -c bk_server.conf --accept-empty": Machines.replace_disk,
}


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machines]:
    machines = Machines(tmp_path_factory.mktemp("machines"))
    with pytest.MonkeyPatch.context() as patch:
        for name in ("CONFIG", "STATE", "CACHE"):
            patch.setenv(f"XDG_{name}_HOME", str(machines.directory / "user"))
        for name in ("BKCTL_METADATA_URI", "BKCTL_CONTEXT", "BOOKIE_CONF"):
            patch.delenv(name, raising=False)
        for name, value in TERMINAL.items():
            patch.setenv(name, value)
        patch.setenv("PATH", path_with_bkctl())
        patch.chdir(machines.directory)
        try:
            with machines.cluster:
                assert main(["context", "add", "machines", machines.uri]) == 0
                main(["health", "--mute", "AUDITOR_MISSING"])  # see `_write_conf`
                asyncio.run(add_topic(machines.uri))
                yield machines
        finally:
            if (machines.directory / "cluster").exists():  # the README's commands failed midway
                main(["cluster", "down", "--dir", str(machines.directory / "cluster")])


class Terminal(io.TextIOWrapper):
    """A stream in memory that commands treat as a terminal."""

    def isatty(self) -> bool:
        return True


def printed_by(command: str) -> tuple[int, str]:
    """Run a command, and return its exit code and what it printed on a terminal."""
    if command.startswith("bkctl ") and not _NEEDS_A_SHELL.search(re.sub("'[^']*'", "", command)):
        with (  # in this process, which saves a start
            Terminal(io.BytesIO(), write_through=True) as out,
            contextlib.redirect_stdout(out),
            contextlib.redirect_stderr(out),
        ):
            code = main(shlex.split(command, comments=True)[1:])
            return code, out.buffer.getvalue().decode()
    with contextlib.closing(TerminalCommand(command, os.environ)) as shell:
        return shell.wait(), shell.printed()


@pytest.mark.parametrize("step", [step for step in STEPS if step not in ONLY_PARSED], ids=str)
def test_it_works_as_written(machines: Machines, step: Step) -> None:
    if step.command in INSTEAD:
        INSTEAD[step.command](machines)
        return
    if step.page.name == "deployment.md":  # its own context needs certificates; see tests/deployment
        assert main(["context", "use", "machines"]) == 0
    text = machines.here(step.text)
    if text.startswith("make "):  # only check that the target exists
        text = f"make -n -C {ROOT} {text.removeprefix('make ')}"
    code, printed = printed_by(text)
    assert code in CODES.get(step.command, {0}), printed
    assert missing_lines(step.shown, printed.replace(str(machines.directory), "/tmp")) == [], printed


@pytest.mark.parametrize("step", ONLY_PARSED, ids=str)
def test_a_command_that_is_not_run_parses_and_shows_known_messages(step: Step) -> None:
    for words in commands_in(step.command):
        parse(words)
    assert unknown_phrases(step.shown) == []


def test_stale_output_is_detected() -> None:
    printed = "ledger 7: wrote 30 entries, 1.5 KiB; closed\nrepair starts in 4m 20s\n"
    current = ["ledger 0: wrote 3 entries, 11 B; closed", "...", "repair ... in 5s"]
    assert missing_lines([*current, "ledger 0: sealed"], printed) == ["ledger 0: sealed"]
    assert missing_lines(["2 ledgers, 9 entries", "2 streams"], "1 ledger, 1 entry") == ["2 streams"]
    stale = "purple bookies rarely enjoy their journals"
    assert unknown_phrases(["no row matches the filter", f"b1:3181: {stale}"]) == [stale]


def test_every_command_note_refers_to_a_command_on_a_page() -> None:
    assert {*NOT_RUN, *INSTEAD, *CODES} - {step.command for step in STEPS} == set()


def test_the_sample_configuration_loads_without_a_warning() -> None:
    settings = load_bookie_settings(SAMPLE, {})
    assert (settings.warnings, settings.startup_errors) == ((), ())
    assert settings.metadata_uri == ZOOKEEPER


def test_the_metrics_to_alert_on_are_served(machines: Machines) -> None:
    table = METRICS.read_text().partition("| Metric | Alert when |")[2].partition("\n\n")[0]
    named = set(re.findall(r"`((?:bookie|bookkeeper|bkctl)_\w+)", table))
    if machines.b1.process is None:
        machines.b1.start()
    main(["bookie", "readonly", "on", "b1:3181"])  # the reason metric exists only then
    with urllib.request.urlopen(f"http://{machines.metrics}/metrics") as answer:
        served = set(re.findall(r"(?m)^\w+", answer.read().decode()))
    assert len(named) > 5
    assert named - served == set()
