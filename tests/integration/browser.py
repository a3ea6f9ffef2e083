"""A headless Chromium for tests, driven by its DevTools protocol."""

import asyncio
import base64
import itertools
import shutil
import subprocess
from pathlib import Path
from typing import Any

import aiohttp

from tests.support.polling import TIMEOUT_S, eventually_async

PROGRAM = "chromium"

_MESSAGE_BYTES_MAX = 64 << 20
_FLAGS = (
    "--headless=new", "--no-sandbox", "--disable-gpu", "--use-angle=swiftshader", "--no-first-run",
    "--disable-background-networking", "--disable-dev-shm-usage", "--window-size=1280,800",
    "--remote-debugging-port=0", "--disable-component-update", "--disable-sync", "--disable-quic",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost",
)  # fmt: skip


class Browser:
    """A browser that runs during an `async with` block, with its profile in `directory`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._process: subprocess.Popen[bytes] | None = None
        self._session: aiohttp.ClientSession | None = None
        self._base = ""

    async def __aenter__(self) -> "Browser":
        assert shutil.which(PROGRAM), "these tests need chromium: apt-get install chromium"
        command = [PROGRAM, *_FLAGS, f"--user-data-dir={self._directory}", "about:blank"]
        self._process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        told = self._directory / "DevToolsActivePort"
        async with asyncio.timeout(TIMEOUT_S):
            while not told.is_file() or "\n" not in told.read_text():
                assert self._process.poll() is None, "chromium does not start"
                await asyncio.sleep(0.1)
        self._base = f"http://127.0.0.1:{told.read_text().splitlines()[0]}"
        self._session = aiohttp.ClientSession()
        return self

    async def __aexit__(self, *_: object) -> None:
        assert self._session is not None
        assert self._process is not None
        await self._session.close()
        self._process.terminate()
        self._process.wait(TIMEOUT_S)

    async def open(self, url: str) -> "Tab":
        assert self._session is not None
        async with self._session.put(f"{self._base}/json/new?about:blank") as answer:
            told = await answer.json()
        address = told["webSocketDebuggerUrl"]
        socket = await self._session.ws_connect(address, max_msg_size=_MESSAGE_BYTES_MAX)
        tab = Tab(socket)
        await tab.go_to(url)
        return tab


class Tab:
    """One page. It records the WebSocket text (`received`), script `errors`, and `requested` URLs."""

    def __init__(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        self._socket = socket
        self._numbers = itertools.count(1)
        self._answers: dict[int, asyncio.Future[dict[str, Any]]] = {}
        self._reader = asyncio.create_task(self._read())
        self.received = ""
        self.errors: list[str] = []
        self.requested: list[str] = []

    async def go_to(self, url: str) -> None:
        for domain in ("Page", "Network", "Runtime", "Log"):
            await self.call(f"{domain}.enable")
        await self.call("Page.navigate", url=url)

    async def call(self, method: str, **parameters: Any) -> dict[str, Any]:
        number = next(self._numbers)
        self._answers[number] = asyncio.get_running_loop().create_future()
        await self._socket.send_json({"id": number, "method": method, "params": parameters})
        async with asyncio.timeout(TIMEOUT_S):
            answer = await self._answers[number]
        assert "error" not in answer, answer
        result: dict[str, Any] = answer["result"]
        return result

    async def evaluate(self, expression: str) -> Any:
        """Return the value of a JavaScript expression, and await it if it is a promise."""
        answer = await self.call(
            "Runtime.evaluate", expression=expression, awaitPromise=True, returnByValue=True
        )
        return answer["result"].get("value")

    async def press(self, key: str) -> None:
        """Press a character key."""
        await self.call("Input.dispatchKeyEvent", type="keyDown", key=key, text=key)
        await self.call("Input.dispatchKeyEvent", type="keyUp", key=key)

    async def shows(self, *words: str) -> None:
        """Wait until the program has sent all of `words`."""
        await eventually_async(lambda: all(word in self.received for word in words), f"{words} are sent")

    async def screenshot(self) -> bytes:
        """Return a screenshot as PNG."""
        return base64.b64decode((await self.call("Page.captureScreenshot"))["data"])

    async def close(self) -> None:
        """Close the tab as a user would."""
        await self.call("Page.close")
        self._reader.cancel()
        await self._socket.close()

    async def _read(self) -> None:
        async for message in self._socket:
            told = message.json()
            if "id" in told:
                self._answers.pop(told["id"]).set_result(told)
                continue
            details = told["params"]
            match told["method"]:
                case "Network.webSocketFrameReceived":
                    payload = details["response"]["payloadData"]
                    if details["response"]["opcode"] == 2:
                        self.received += base64.b64decode(payload).decode("utf-8", "replace")
                case "Network.requestWillBeSent":
                    self.requested.append(details["request"]["url"])
                case "Runtime.exceptionThrown":
                    self.errors.append(str(details["exceptionDetails"]))
                case "Log.entryAdded" if details["entry"]["level"] == "error":
                    self.errors.append(f"{details['entry']['text']} {details['entry'].get('url')}")
