"""A ZooKeeper proxy that drops the response to a request that was executed.

    python -m tests.torture.metadata_proxy LISTEN_HOST:PORT SERVER_HOST:PORT OPERATION PATTERN

It prints `ready` when it starts. For the first OPERATION on a path that matches PATTERN, it drops the
response, closes the connection and prints `dropped OPERATION PATH`. It forwards all other traffic.
"""

import asyncio
import re
import sys

from tests.support.zookeeper_proxy import Request, ZooKeeperProxy


class Proxy(ZooKeeperProxy):
    def __init__(self, server: str, operation: str, pattern: str) -> None:
        super().__init__(server)
        self._operation = operation
        self._pattern = re.compile(pattern)
        self._over = False

    async def on_response(self, request: Request, *, done: bool) -> bool:
        if self._over or request.operation != self._operation or not self._pattern.search(request.path):
            return True
        self._over = True
        print("dropped", *request, flush=True)
        return False


async def main() -> None:
    listen, server, operation, pattern = sys.argv[1:]
    host, _, port = listen.rpartition(":")
    proxy = Proxy(server, operation, pattern)
    async with await asyncio.start_server(proxy.serve, host, int(port)) as listener:
        print("ready", flush=True)
        await listener.serve_forever()


if __name__ == "__main__":
    asyncio.run(main())
