"""A real ZooKeeper and real bookies, with a proxy that breaks the connection at one message."""

import asyncio
import re
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from bkctl.errors import NotFoundError
from bkctl.streams import LogNamespace
from tests.sim.endings.cases import Loss, Request
from tests.sim.endings.loops import RealLoop
from tests.sim.endings.subjects import STREAM
from tests.sim.endings.world import NAMESPACE, World
from tests.support import zookeeper_proxy
from tests.support.open_files import open_files
from tests.support.polling import ConditionTimeoutError, eventually
from tests.support.zookeeper_server import ZooKeeperServer


class RealWorld(World):
    """The cluster at `/endings`. It works inside `proxied`."""

    is_virtual = False

    def __init__(self, server: ZooKeeperServer) -> None:
        super().__init__()
        self._server = server
        self.uri = f"zk://{server.hosts}/endings"

    @contextmanager
    def proxied(self) -> Iterator[None]:
        """Run the proxy on a thread, because it must outlast the application's event loop."""
        with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
            listener = runner.run(
                asyncio.start_server(_Proxy(self._server.hosts, self).serve, "127.0.0.1", 0)
            )
            self.lossy_uri = f"zk://127.0.0.1:{listener.sockets[0].getsockname()[1]}/endings"
            loop = runner.get_loop()
            thread = threading.Thread(target=loop.run_forever, name="proxy")
            thread.start()
            try:
                yield
            finally:
                loop.call_soon_threadsafe(loop.stop)
                thread.join()
                listener.close()

    @contextmanager
    def empty(self) -> Iterator[None]:
        with asyncio.Runner(loop_factory=RealLoop) as runner:
            runner.run(self._delete_all())
        self._earlier_nodes: list[str] = []
        self._earlier_nodes = self.ephemeral_nodes()
        assert self._earlier_nodes, "the bookies' registrations are missing from ZooKeeper's dump"
        yield

    async def _delete_all(self) -> None:
        async with await LogNamespace.open(self.uri, NAMESPACE, bind=True) as logs:
            with suppress(NotFoundError):
                await logs.delete(STREAM)
            for ledger_id in [
                each async for batch in logs.client.metadata.ledgers.ranges() for each in batch
            ]:
                await logs.client.delete_ledger(ledger_id)

    def new_loop(self) -> RealLoop:
        return RealLoop()

    def ephemeral_nodes(self) -> list[str]:
        dump = eventually(lambda: self._server.command("dump"), "ZooKeeper's dump")
        return [path for path in re.findall(r"(?m)^\t(/endings.*)", dump) if path not in self._earlier_nodes]

    def process_resources(self) -> Counter[str]:
        threads = [f"thread {thread.name}" for thread in threading.enumerate()]
        return Counter([*threads, *open_files(), *self.ephemeral_nodes()])

    def leaked_since(self, before: Counter[str]) -> Counter[str]:
        """Wait for threads that are stopping, and for a session that was closed without a connection."""
        with suppress(ConditionTimeoutError):
            eventually(lambda: self.process_resources() <= before)
        return super().leaked_since(before)


class _Proxy(zookeeper_proxy.ZooKeeperProxy):
    def __init__(self, server: str, world: World) -> None:
        super().__init__(server)
        self._world = world
        self._sent: dict[int, tuple[Request, Loss | None]] = {}

    async def on_request(self, request: zookeeper_proxy.Request) -> bool:
        loss = self._world.record(recorded := Request(*request))
        self._sent[id(request)] = recorded, loss
        return loss is not Loss.REQUEST

    async def on_response(self, request: zookeeper_proxy.Request, *, done: bool) -> bool:
        recorded, loss = self._sent.pop(id(request))
        recorded.in_flight = False
        return loss is None
