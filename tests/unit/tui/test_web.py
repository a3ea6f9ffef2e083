"""The web server of `top` as part of a process that has other children."""

import asyncio

import aiohttp
import psutil

from bkctl.runtime.tasks import cancel
from bkctl.tui import web
from tests.support.command_line import gone
from tests.support.polling import eventually_async
from tests.support.ports import free_port


async def test_a_shutdown_kills_a_hung_view_and_no_other_child(tmp_path, monkeypatch):
    monkeypatch.setattr(web, "_END_S", 0)
    pid_file, urls = tmp_path / "pid", []
    pid_file.touch()
    hung_view = ["sh", "-c", 'echo $$ > "$0"; while read -r ignored; do :; done', str(pid_file)]
    other = await asyncio.create_subprocess_exec("cat", stdin=asyncio.subprocess.PIPE)
    serving = asyncio.create_task(web.ViewServer(hung_view, "127.0.0.1", free_port()).run(urls.append))
    await eventually_async(lambda: urls)

    async with aiohttp.ClientSession() as session, session.ws_connect(f"{urls[0]}/ws"):
        await eventually_async(pid_file.read_text)
        view = psutil.Process(int(pid_file.read_text()))
        await cancel([serving])

    await eventually_async(lambda: gone([view]))
    other.stdin.close()
    assert await other.wait() == 0
