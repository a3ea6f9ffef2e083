"""Uses `bkctl.testing` as the tests of an application would."""

import asyncio
import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from contextlib import suppress
from pathlib import Path

import psutil
import pytest
import uvloop

from bkctl.client import BookKeeper
from bkctl.errors import BadInputError, BookieStartError, ClientClosedError, IllegalOperationError
from bkctl.streams import BlockingLogNamespace, LedgerShape
from bkctl.testing import BlockingTemporaryCluster, TemporaryCluster
from tests.support.child_site import fixed_disk
from tests.support.polling import eventually, eventually_async

PAGE = Path(__file__).parents[2] / "docs/library/testing.md"
PYTEST = [sys.executable, "-m", "pytest", "-q", "-W", "error"]


@pytest.fixture(autouse=True)
def temporary(tmp_path, monkeypatch):
    """Provide TMPDIR, and check afterwards that no file or process of a cluster remains."""
    directory = tmp_path / "temporary files"
    directory.mkdir()
    monkeypatch.setenv("TMPDIR", str(directory))
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setattr(tempfile, "tempdir", str(directory))
    yield directory
    eventually(lambda: not processes_in(directory), "the end of all processes")
    assert list(directory.iterdir()) == []


def processes_in(directory):
    processes = psutil.process_iter(["cmdline"])
    return [each for each in processes if str(directory) in " ".join(each.info["cmdline"] or ())]


def run_pytest(directory, *arguments):
    done = subprocess.run([*PYTEST, *arguments], cwd=directory, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_the_tests_of_the_manual_pass(tmp_path):
    for code in re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL):
        (tmp_path / code.split()[1]).write_text(code)
    assert "3 passed" in run_pytest(tmp_path)


@pytest.mark.parametrize(
    ("arguments", "loaded"),
    [([], []), (["-p", "bkctl.testing.fixtures"], ["bkctl", "bkctl.testing", "bkctl.testing.fixtures"])],
)
def test_an_unrelated_test_does_not_load_the_library(tmp_path, monkeypatch, arguments, loaded):
    if not arguments:
        monkeypatch.delenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD")
    check = f"assert sorted(name for name in sys.modules if name.startswith('bkctl')) == {loaded}"
    (tmp_path / "test_unrelated.py").write_text(f"import sys\ndef test_modules(): {check}")
    assert "1 passed" in run_pytest(tmp_path, *arguments)


def test_a_bookie_keeps_its_data_and_port_on_a_full_laptop_with_other_settings(tmp_path, monkeypatch):
    home = tmp_path / "home"
    home.mkdir()
    for name in ("HOME", "XDG_CACHE_HOME", "XDG_CONFIG_HOME", "XDG_DATA_HOME", "XDG_STATE_HOME"):
        monkeypatch.setenv(name, str(home))
    for name in ("BKCTL_CONTEXT", "BKCTL_CLIENT_CONF", "BOOKIE_CONF"):
        monkeypatch.setenv(name, str(home / "missing"))
    monkeypatch.setenv("BKCTL_METADATA_URI", f"sqlite://{home}/metadata.db")
    monkeypatch.setenv("BKCTL_READ_ONLY", "1")
    disk = fixed_disk.describe(tmp_path, total_bytes=500 << 30, free_bytes=250 << 20)
    monkeypatch.setenv(fixed_disk.VARIABLE, disk)
    threads = set(threading.enumerate())

    with (
        BlockingTemporaryCluster(1) as cluster,
        BlockingLogNamespace(cluster.uri, bind=True, shape=LedgerShape(1, 1, 1)) as logs,
    ):
        with logs.writer("orders") as writer:
            writer.write(b"one")
        [bookie] = cluster.bookie_ids
        sockets = [each for process in processes_in(cluster.directory) for each in process.net_connections()]
        assert {each.laddr.ip for each in sockets} == {"127.0.0.1"}

        cluster.kill(bookie)
        assert cluster.running == []
        assert "shutting down" not in cluster.log(1)
        with socket.socket() as other, pytest.raises(OSError, match="in use"):
            other.bind(("127.0.0.1", int(bookie.partition(":")[2])))
        cluster.start(1, bookie)
        cluster.restart()
        assert cluster.log(1).count("shutting down") == 1
        with logs.writer("orders") as writer:
            writer.write(b"two")
        assert [record.payload for record in logs.reader("orders")] == [b"one", b"two"]

    assert not cluster.directory.exists()
    assert list(home.iterdir()) == []
    eventually(lambda: set(threading.enumerate()) <= threads, "the end of all threads")
    cluster.close()


def test_calls_affect_only_the_named_bookies_and_survive_cancellation_on_uvloop():
    async def main():
        async with TemporaryCluster(2) as cluster:
            first, second = cluster.bookie_ids
            for unknown in (0, -1, 3, 1.5, None, "typo", [1]):
                with pytest.raises(BadInputError, match=r"bookies.* between 1 and 2"):
                    await cluster.kill(1, unknown)
            with pytest.raises(IllegalOperationError, match="only once"):
                await cluster.__aenter__()
            assert cluster.running == [first, second]

            untouched = processes_in(cluster.directory / "bookie-1")
            stopping = asyncio.create_task(cluster.stop(2))
            await eventually_async(lambda: cluster.running == [first])
            stopping.cancel()
            await asyncio.gather(cluster.start(), cluster.start())
            assert cluster.running == [first, second]
            assert processes_in(cluster.directory / "bookie-1") == untouched

            async with await BookKeeper.connect(cluster.uri) as client:
                await cluster.kill(first)
                assert await client.metadata.registration.writable() == [second]
        assert cluster.running == []
        with pytest.raises(ClientClosedError):
            await cluster.start()

    uvloop.run(main())


async def test_a_cancelled_start_removes_the_cluster(temporary):
    starting = asyncio.create_task(TemporaryCluster().__aenter__())
    await eventually_async(lambda: list(temporary.glob("*/bookie-3.log")))
    starting.cancel()
    with pytest.raises(asyncio.CancelledError):
        await starting
    assert list(temporary.iterdir()) == []


def test_a_failed_start_shows_the_log(tmp_path, monkeypatch):
    (tmp_path / "typer.py").write_text("raise SystemExit('the first line\\nthe last line')")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    with pytest.raises(BookieStartError, match=r"log of bookie \d ends with:\nthe first line\nthe last line"):
        BlockingTemporaryCluster(2)


_KILLED_TEST = """
import os, time
from bkctl.testing import BlockingTemporaryCluster

def test_hangs():
    with BlockingTemporaryCluster(1):
        if os.fork():  # the child inherits every descriptor
            open("ready", "w").close()
        time.sleep(600)
"""


@pytest.mark.parametrize(("sign", "kill"), [("ready", os.kill), ("*/*/bookie-1.log", os.killpg)])
def test_nothing_outlives_a_killed_pytest(tmp_path, temporary, sign, kill):
    (tmp_path / "test_hangs.py").write_text(_KILLED_TEST)
    command = [*PYTEST, "-W", "ignore::DeprecationWarning"]  # about a fork beside threads
    with subprocess.Popen(command, cwd=tmp_path, start_new_session=True) as process:
        try:
            eventually(lambda: list(tmp_path.glob(sign)), sign)
            assert processes_in(temporary)
            kill(process.pid, signal.SIGKILL)
            eventually(lambda: not processes_in(temporary) and not os.listdir(temporary), "the clean-up")
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
