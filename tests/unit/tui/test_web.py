"""The web server of `top` as part of a process that has other children."""

import asyncio
import re

import aiohttp
import psutil
import pytest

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

    async with aiohttp.ClientSession() as session, session.ws_connect(f"{urls[0]}ws"):
        await eventually_async(pid_file.read_text)
        view = psutil.Process(int(pid_file.read_text()))
        await cancel([serving])

    await eventually_async(lambda: gone([view]))
    other.stdin.close()
    assert await other.wait() == 0


async def test_the_page_and_its_websocket_need_the_token_of_the_printed_url(tmp_path):
    started, urls = tmp_path / "started", []
    server = web.ViewServer(
        ["sh", "-c", 'echo > "$0"; read -r ignored', str(started)], "127.0.0.1", free_port()
    )
    serving = asyncio.create_task(server.run(urls.append))
    await eventually_async(lambda: urls)
    (url,), root = urls, server.public_url

    async with aiohttp.ClientSession() as session:
        for base in (f"{root}/", f"{url[:-2]}/", f"{url[:-1]}x/", f"{root}/é/"):
            async with session.get(base) as response:
                assert response.status == 403
                assert url not in await response.text()
            with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
                await session.ws_connect(f"{base}ws")
        assert not started.exists()

        async with session.get(url) as response:
            page = await response.text()
        async with session.get(re.search(r'<script src="(.*?)"', page)[1]) as response:
            assert response.status == 200
        async with session.ws_connect(re.search(r'websocket-url="(.*?)"', page)[1]):
            await eventually_async(started.exists)
            await cancel([serving])
