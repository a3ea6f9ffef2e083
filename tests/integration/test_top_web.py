"""`bkctl top --web` in a real browser, on a real cluster."""

import asyncio
import re
import signal
import socket
import subprocess
import urllib.error
import urllib.request
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit

import psutil
import pytest

from tests.integration.browser import Browser
from tests.support.bookie_process import bkctl
from tests.support.cluster import Cluster
from tests.support.command_line import COMMAND, COMMAND_TIMEOUT_S, gone
from tests.support.polling import eventually_async
from tests.unit.tui import recorded

pytestmark = pytest.mark.long

EMPTY_BYTES_MAX = 10_000  # a screenshot of an empty page has about 2,000


@contextmanager
def serving(*arguments: str) -> Iterator[tuple[subprocess.Popen[bytes], str]]:
    """Yield the server's process and its address."""
    with socket.socket() as reserved:  # reserves the port while it is bound
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # the server may still listen on it
        reserved.bind(("127.0.0.1", 0))
        port = reserved.getsockname()[1]
        process = subprocess.Popen(
            [*COMMAND, "top", *arguments, "--web", "--port", str(port)],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
        try:
            assert process.stderr is not None
            told = process.stderr.readline().decode()
            url = re.fullmatch(rf"serving (http://127.0.0.1:{port}/[\w-]{{32}}/); Ctrl-C ends it\n", told)
            assert url, told
            yield process, url[1]
        finally:
            if process.poll() is None:
                process.kill()
            process.communicate(timeout=COMMAND_TIMEOUT_S)


def views(server: subprocess.Popen[bytes]) -> list[psutil.Process]:
    return psutil.Process(server.pid).children(recursive=True)


def played(story: Callable[[Browser], Awaitable[None]], directory: Path) -> None:
    async def run() -> None:
        async with Browser(directory / "profile") as browser:
            await story(browser)

    asyncio.run(run())


def test_a_browser_shows_the_cluster_and_takes_keys(cluster: Cluster, uri: str, tmp_path: Path) -> None:
    """The page fills the window, shows all bookies and entries, and receives keys without a click.

    Each tab has a process, which exits when the tab closes. The browser can change nothing, and loads nothing
    from other hosts. Ctrl-C stops the remaining processes.
    """
    assert bkctl("ledger", "write", "-u", uri, stdin=b"<b>payload</b>\n").returncode == 0
    with serving("-u", uri, "--refresh", "1") as (server, address):

        async def story(browser: Browser) -> None:
            tab = await browser.open(address)
            await tab.shows("Overview", "3 rw")
            before = await until_picture(tab.screenshot, lambda picture: len(picture) > EMPTY_BYTES_MAX)
            await eventually_async(lambda: len(views(server)) == 1)
            tab.received = ""
            await tab.press("2")
            await tab.shows("BOOKIE", "RD P99", *(bookie.name for bookie in cluster))  # not with 80 columns
            await until_picture(tab.screenshot, lambda picture: picture != before)
            await tab.press("a")
            await tab.shows("read-only: nothing is changed")
            for key in "q4":
                await tab.press(key)
            await tab.shows("closed")
            await tab.press("e")
            await tab.shows("<b>payload</b>", "write set")
            assert {urlsplit(url).netloc for url in tab.requested} == {urlsplit(address).netloc}
            assert [error for error in tab.errors if "favicon.ico" not in error] == []

            other = await browser.open(address)
            await other.shows("Overview")
            await eventually_async(lambda: len(views(server)) == 2)
            await tab.close()
            await eventually_async(lambda: len(views(server)) == 1)
            assert server.poll() is None

            (left,) = views(server)
            server.send_signal(signal.SIGINT)
            assert await asyncio.to_thread(server.wait, COMMAND_TIMEOUT_S) == 130
            await eventually_async(lambda: gone([left]))
            async with asyncio.timeout(COMMAND_TIMEOUT_S):
                while "-closed" not in await other.evaluate("document.body.className"):
                    await asyncio.sleep(0.1)

        played(story, tmp_path)
        output, errors = server.communicate(timeout=COMMAND_TIMEOUT_S)
        assert (output, errors) == (b"", b"")


def test_a_page_that_other_machines_may_see_shows_no_entries(
    cluster: Cluster, uri: str, tmp_path: Path
) -> None:
    assert bkctl("ledger", "write", "-u", uri, stdin=b"confidential\n").returncode == 0
    with serving("-u", uri, "--allow-remote", "--screen", "ledgers") as (_, address):

        async def story(browser: Browser) -> None:
            tab = await browser.open(address)
            await tab.shows("closed")
            await tab.press("e")
            await tab.shows("entries are not shown")
            assert "confidential" not in tab.received

        played(story, tmp_path)


async def until_picture(screenshot: Callable[[], Awaitable[bytes]], wanted: Callable[[bytes], bool]) -> bytes:
    """Wait for a matching screenshot, because the browser renders asynchronously."""
    async with asyncio.timeout(COMMAND_TIMEOUT_S):
        while not wanted(picture := await screenshot()):
            await asyncio.sleep(0.1)
    return picture


def test_views_end_with_a_server_that_is_killed(tmp_path: Path) -> None:
    path = tmp_path / "cluster.jsonl"
    recorded.record(path)
    with serving("--replay", str(path)) as (server, address):

        async def story(browser: Browser) -> None:
            tab = await browser.open(address)
            await tab.shows("replay")
            (view,) = views(server)
            server.kill()
            await eventually_async(lambda: gone([view]))

        played(story, tmp_path)


def test_only_its_own_page_may_ask(tmp_path: Path) -> None:
    """Another site's page can reach a local server, by its address or through DNS rebinding."""
    path = tmp_path / "cluster.jsonl"
    recorded.record(path)
    with serving("--replay", str(path)) as (server, address):
        port = urlsplit(address).port
        for way, headers, status in (
            ("/", {}, 200),
            ("/", {"Host": f"localhost:{port}"}, 200),
            ("/", {"Host": f"evil.example:{port}"}, 403),
            ("/", {"Host": "127.0.0.1:1"}, 403),
            ("/ws", {"Origin": "http://evil.example"}, 403),
            ("/ws", {"Origin": "null"}, 403),
            ("/ws", {"Origin": f"https://127.0.0.1:{port}"}, 403),
            ("/static/js/textual.js", {"Origin": f"http://127.0.0.1:{port}"}, 200),
        ):
            assert status_of(address + way[1:], headers) == status, (way, headers)
        assert views(server) == []
        listening = {c.laddr.ip for c in psutil.Process(server.pid).net_connections() if c.status == "LISTEN"}
        assert listening == {"127.0.0.1"}
        server.send_signal(signal.SIGTERM)
        assert server.wait(COMMAND_TIMEOUT_S) == 143


def status_of(url: str, headers: dict[str, str]) -> int:
    try:
        with urllib.request.urlopen(urllib.request.Request(url, headers=headers), timeout=60) as answer:
            return int(answer.status)
    except urllib.error.HTTPError as error:
        with error:
            return error.code


def test_a_port_that_is_taken_is_reported_in_one_line(tmp_path: Path) -> None:
    path = tmp_path / "cluster.jsonl"
    recorded.record(path)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        command = [*COMMAND, "top", "--replay", str(path), "--web", "--port", str(port)]
        result = subprocess.run(
            command, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False
        )
    assert (result.returncode, result.stdout) == (1, "")
    assert "address already in use" in result.stderr
    assert result.stderr.count("\n") == 1
