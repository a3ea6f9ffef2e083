"""Serves `bkctl top` to browsers by running one terminal process for each browser tab.

A view uses the operator's credentials, so every path begins with a random token. The connection is not
encrypted, so by default only local ones are possible. A browser lets pages from any site open WebSockets to
any address, so the server rejects requests with a foreign Host or Origin header. The page loads no resources
from other servers.
"""

import asyncio
import ipaddress
import logging
import re
import secrets
import shlex
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

import psutil
from aiohttp import web
from textual_serve.server import Server

from bkctl.errors import BadInputError, RefusedError
from bkctl.runtime.advice import PROGRAM

VIEWS_MAX = 16  # concurrent processes

_END_S = 5.0  # grace period before the processes are killed
_FOREIGN_FONT = re.compile(r"<link[^>]*fonts\.googleapis\.com[^>]*/>")
_OWN_FONT = (
    '<style>@font-face { font-family: "Roboto Mono";'
    ' src: url("static/fonts/RobotoMono-VariableFont_wght.ttf"); }</style>'
)
_FOCUS = (  # focus the terminal, so that keys work without a click
    '<script>window.addEventListener("load", () => setTimeout(() =>'
    ' document.querySelector(".xterm-helper-textarea")?.focus(), 0));</script></body>'
)
_POLICY = (
    "default-src 'self' 'unsafe-inline'; img-src 'self' data:; connect-src 'self' ws:; frame-ancestors 'none'"
)
_Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


def validate_host(host: str, *, allow_remote: bool) -> str:
    """Validate and normalize an address to listen on.

    Raises BadInputError if it is not a specific IP address, and RefusedError if it is reachable from other
    machines without `allow_remote`.
    """
    try:
        address = ipaddress.ip_address("127.0.0.1" if host == "localhost" else host.strip("[]"))
    except ValueError:
        raise BadInputError(f"'{host}' is not an IP address to listen on") from None
    if address.is_unspecified:
        raise BadInputError(f"specify the address that browsers will use, not {host}")
    if not address.is_loopback and not allow_remote:
        raise RefusedError(
            f"the view and its token would cross the network to {host} unencrypted; add --allow-remote to"
            " serve there"
        )
    return str(address)


def _belongs_to_a_view(process: psutil.Process) -> bool:
    """Recognize a view or its child by its environment, because textual-serve hides its processes."""
    return process.environ().get("TEXTUAL_DRIVER", "").endswith(":WebDriver")


class ViewServer(Server):
    """A web server that runs `command` for each tab, with the Textual driver that textual-serve selects."""

    def __init__(self, command: Sequence[str], host: str, port: int) -> None:
        name = f"[{host}]" if ":" in host else host
        super().__init__(
            f"exec {shlex.join(command)}", host=host, port=port, title=f"{PROGRAM} top",
            public_url=f"http://{name}:{port}",
        )  # fmt: skip
        names = {name, "localhost", "127.0.0.1"} if ipaddress.ip_address(host).is_loopback else {name}
        self._names = {f"{known}:{port}" for known in names} | (names if port == 80 else set())
        self._prefix = f"/{secrets.token_urlsafe(24)}/"
        self._tabs: set[asyncio.Task[None]] = set()

    async def run(self, on_ready: Callable[[str], None]) -> None:
        """Serve until cancelled, and then stop all views. Raises OSError if the port cannot be bound."""
        application = web.Application(middlewares=[self._guard])
        application.add_subapp(self._prefix, await self._make_app())
        runner = web.AppRunner(application, access_log=None, handle_signals=False, shutdown_timeout=1.0)
        await runner.setup()
        try:
            await web.TCPSite(runner, self.host, self.port).start()
            on_ready(self.public_url + self._prefix)
            await asyncio.Event().wait()
        finally:
            await runner.cleanup()

    async def on_startup(self, app: web.Application) -> None:
        logging.getLogger("textual-serve").setLevel(logging.WARNING)

    async def on_shutdown(self, app: web.Application) -> None:
        tabs = list(self._tabs)
        for tab in tabs:
            tab.cancel()
        if tabs:
            await asyncio.wait(tabs, timeout=_END_S)
        for child in psutil.Process().children(recursive=True):
            with suppress(psutil.NoSuchProcess, psutil.AccessDenied):
                if _belongs_to_a_view(child):
                    child.kill()

    async def handle_index(self, request: web.Request) -> web.StreamResponse:
        page = await super().handle_index(request)
        assert isinstance(page, web.Response)
        assert page.text is not None
        page.text = _FOREIGN_FONT.sub(_OWN_FONT, page.text).replace("</body>", _FOCUS)
        page.headers["Content-Security-Policy"] = _POLICY
        page.headers["Referrer-Policy"] = "same-origin"
        return page

    async def handle_websocket(self, request: web.Request) -> web.WebSocketResponse:
        if len(self._tabs) >= VIEWS_MAX:
            raise web.HTTPServiceUnavailable(text=f"{VIEWS_MAX} views are already open; close one")
        task = asyncio.current_task()
        assert task is not None
        self._tabs.add(task)
        try:
            return await super().handle_websocket(request)
        finally:
            self._tabs.discard(task)

    @web.middleware
    async def _guard(self, request: web.Request, handler: _Handler) -> web.StreamResponse:
        origin = request.headers.get("Origin")
        if request.host not in self._names or (
            origin is not None and origin.removeprefix("http://") not in self._names
        ):
            raise web.HTTPForbidden(text=f"only pages of {self.public_url} may connect")
        if not secrets.compare_digest(
            request.path[: len(self._prefix)].encode(errors="replace"), self._prefix.encode()
        ):
            raise web.HTTPForbidden(
                text="the token is missing or wrong; open the URL that `top --web` printed"
            )
        return await handler(request)
