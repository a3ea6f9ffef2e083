"""Runs examples/web_service.py under gunicorn, and compares the acknowledged events with the streams."""

import asyncio
import os
import re
import signal
import socket
import subprocess
import sys
from collections import Counter
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path

import aiohttp
import psutil
import pytest

from bkctl.runtime.tasks import supervised
from bkctl.streams import LogNamespace
from bkctl.streams.lock import owner_of
from tests.support.bookie_process import BookieProcess
from tests.support.polling import eventually_async
from tests.support.ports import free_port

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs/library/web-service.md").read_text()
WORKERS, CLIENTS = 4, 12


@contextmanager
def python(uri, *arguments, **options):
    environment = os.environ | {"BKCTL_METADATA_URI": uri}
    with subprocess.Popen(
        [sys.executable, *arguments], cwd=ROOT / "examples", env=environment, process_group=0, **options
    ) as process:
        try:
            yield process
        finally:
            if process.returncode is None:
                os.killpg(process.pid, signal.SIGKILL)


class Service:
    """The gunicorn process, and what its clients have observed."""

    def __init__(self, process, port, logs):
        self.process, self.port, self.logs = process, port, logs
        self.statuses = {}  # by event; None if there was no response
        self._clients = 0
        self._is_finishing = False

    @property
    def acknowledged(self):
        return {event for event, status in self.statuses.items() if status == 204}

    @property
    def workers(self):
        return {child.pid for child in psutil.Process(self.process.pid).children()}

    @asynccontextmanager
    async def load(self):
        async with (
            aiohttp.ClientSession(connector=aiohttp.TCPConnector(force_close=True)) as session,
            supervised(lambda: asyncio.gather(*(self._post(session) for _ in range(CLIENTS)))),
        ):
            yield
            self._is_finishing = True
            await eventually_async(lambda: not self._clients, "the last responses")

    async def _post(self, session):
        self._clients += 1
        while not self._is_finishing:
            event = b"event-%d" % len(self.statuses)
            self.statuses[event] = None
            with suppress(aiohttp.ClientConnectionError):
                async with session.post(f"http://127.0.0.1:{self.port}/events", data=event) as response:
                    self.statuses[event] = response.status
            await asyncio.sleep(0.05)
        self._clients -= 1

    async def wait_for_all_workers(self):
        """Wait until each worker has an open log segment, and more events are acknowledged."""
        target = len(self.acknowledged) + 100

        async def all_write():
            owners = [await owner_of(self.logs.store, name) for name in await self.open_streams()]
            pids = {int(owner.rpartition(":")[2]) for owner in owners if owner}
            return len(pids) == WORKERS and pids == self.workers

        await eventually_async(lambda: len(self.acknowledged) >= target, "more events")
        await eventually_async(all_write, "a stream for each worker")

    async def open_streams(self):
        store = self.logs.store
        segments = {name: await store.segments(name) for name in await store.names()}
        return [name for name, its in segments.items() if not all(each.completed for each in its)]

    async def count_ledgers(self):
        return sum([len(some) async for some in self.logs.client.metadata.ledgers.scan()])

    async def check_events(self):
        """Read all streams without opening a writer, and return their events."""
        stored = Counter()
        for name in await self.logs.store.names():
            async with await self.logs.reader(name) as reader:
                stored.update([record.payload async for record in reader])
        assert self.acknowledged <= stored.keys() <= self.statuses.keys()
        assert set(stored.values()) == {1}
        assert set(self.statuses.values()) <= {204, None}
        return sorted(stored)


@asynccontextmanager
async def serving(uri):
    """Run the manual's command. Preloading saves CPU time, and shows that the example survives a fork."""
    command = re.search(r"(?m)^(gunicorn .*) &$", PAGE)[1].split()
    async with await LogNamespace.open(uri, bind=True) as logs:
        with socket.create_server(("127.0.0.1", free_port())) as listener:
            options = ["--bind", f"fd://{listener.fileno()}", "--no-control-socket", "--preload"]
            with python(uri, "-m", *command, *options, pass_fds=[listener.fileno()]) as process:
                port = listener.getsockname()[1]
                listener.close()  # so that requests fail once gunicorn has exited
                yield Service(process, port, logs)


async def test_every_acknowledged_event_is_stored_once_through_a_reload_outages_and_sigterm(
    cluster, tmp_path, capfd
):
    async with serving(cluster.uri) as service:
        output = tmp_path / "consumed"
        with output.open("wb") as file, python(cluster.uri, "web_service.py", stdout=file):
            async with service.load():
                await service.wait_for_all_workers()

                old = service.workers
                service.process.send_signal(signal.SIGHUP)
                await eventually_async(lambda: not old & service.workers, "the end of the old workers")
                await service.wait_for_all_workers()
                assert await service.count_ledgers() == 2 * WORKERS

                for take_down in (BookieProcess.stop, BookieProcess.kill):
                    await asyncio.gather(*(asyncio.to_thread(take_down, bookie) for bookie in cluster))
                    await asyncio.to_thread(cluster.start)
                    await service.wait_for_all_workers()

                service.process.terminate()
                await eventually_async(lambda: service.process.poll() is not None, "the end of gunicorn")
            assert service.process.returncode == 0
            assert await service.open_streams() == []
            events = await service.check_events()
            await eventually_async(lambda: output.read_bytes().count(b"\n") >= len(events), "the consumer")
        assert sorted(output.read_bytes().split()) == events
        assert await service.count_ledgers() <= 4 * WORKERS  # the start, the reload and two outages
    assert "Traceback" not in capfd.readouterr().err


async def test_the_streams_of_killed_workers_are_recovered_without_further_requests(cluster, uri):
    async with serving(uri) as service:
        async with service.load():
            await service.wait_for_all_workers()
        for pid in service.workers:
            os.kill(pid, signal.SIGKILL)

        async def is_recovered():
            return not await service.open_streams()

        await eventually_async(is_recovered, "the recovery")
        await service.check_events()


@pytest.mark.parametrize("number", range(PAGE.count("```python")))
def test_the_manual_quotes_the_example(number):
    code = re.findall(r"```python\n(.*?)```", PAGE, re.DOTALL)[number]
    assert code in (ROOT / "examples/web_service.py").read_text()
