"""Runs a group of TCP proxies for synchronous code."""

import asyncio
import contextlib
import threading
from collections.abc import Coroutine
from typing import Any

from tests.support.silent_relay import SilentRelay, silent_relay


class Proxies:
    """Loopback proxies that fail together. They run on their own thread."""

    def __init__(self) -> None:
        self._relays: list[SilentRelay] = []
        self._exits = contextlib.AsyncExitStack()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()

    def add(self, port: int) -> str:
        """Start a proxy for a local port, and return its address."""
        relay = self._run(self._exits.enter_async_context(silent_relay(port, "127.0.0.1")))
        self._relays.append(relay)
        return f"127.0.0.1:{relay.port}"

    def silence(self) -> None:
        """Discard all traffic, but keep the connections open."""
        for relay in self._relays:
            relay.is_silent = True

    def reset(self) -> None:
        """Close all connections, and forward the traffic of new ones."""
        self._run(self._reset())

    async def _reset(self) -> None:
        for relay in self._relays:
            relay.disconnect()
            relay.is_silent = False

    def close(self) -> None:
        self._run(self._exits.aclose())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def _run(self, work: Coroutine[Any, Any, Any]) -> Any:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result()
