"""A temporary cluster whose bookies a test controls."""

import asyncio
import os
import signal
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Self

from bkctl.client.arguments import integer, one_of, satisfying
from bkctl.client.factory import open_store
from bkctl.errors import BookieStartError, ClientClosedError, IllegalOperationError
from bkctl.localcluster.cluster import BOOKIES_MAX, STOP_TIMEOUT_S, LocalBookie, LocalCluster
from bkctl.runtime.ending import Ending, at_exit
from bkctl.runtime.tasks import run_all
from bkctl.runtime.threads import in_thread
from bkctl.testing.sandbox import Sandbox

_LOG_BYTES_MAX = 1 << 20
_ERROR_LINES = 40


class TemporaryCluster:
    """Real bookie processes on free loopback ports, with SQLite as their metadata store.

    `async with` starts the cluster in a new temporary directory, and deletes it afterwards. That also happens
    if this process is killed. A bookie that exits stays down until it is started, and autorecovery is off.

    Methods take bookies by their number, which counts from 1, or by their id. They raise `BadInputError` for
    an unknown bookie, and `ClientClosedError` after the close.

    Args:
        bookies: The number of bookies, from 1 to 100.

    Raises:
        BadInputError: `bookies` is invalid, or the temporary directory is unusable or too full.
        BookieStartError: A bookie did not start. The message ends with its log.
    """

    def __init__(self, bookies: int = 3) -> None:
        self._count = int(integer(1, BOOKIES_MAX)("bookies", bookies))
        self._local: LocalCluster | None = None
        self._sandbox: Sandbox
        self._withdraw_exit: Callable[[], object]
        self._ready: set[LocalBookie] = set()  # without those whose start or stop was interrupted
        self._changing = asyncio.Lock()
        self._ending = Ending("the temporary cluster", STOP_TIMEOUT_S)

    async def __aenter__(self) -> Self:
        if self._local is not None:
            raise IllegalOperationError("a TemporaryCluster can be entered only once; create another one")
        self._sandbox = sandbox = Sandbox(self._count)
        self._local = LocalCluster(
            sandbox.directory, sandbox.ports, lambda _: None, lost_after_s=None, confine=sandbox.confine
        )
        self._withdraw_exit = at_exit(self.close)
        try:
            await self._local.prepare()
            await self.start()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    @property
    def _cluster(self) -> LocalCluster:
        if self._local is None:
            raise IllegalOperationError("the TemporaryCluster has not started; enter it with `async with`")
        return self._local

    @property
    def uri(self) -> str:
        """The metadata service URI, for clients in any process and for `bkctl -u`."""
        return self._cluster.metadata_uri

    @property
    def directory(self) -> Path:
        """The directory with the metadata store, and with `bookie-N` and `bookie-N.log` for each bookie."""
        return self._cluster.directory

    @property
    def bookie_ids(self) -> list[str]:
        """The ids of all bookies, in the order of their numbers. A restart does not change them."""
        return [bookie.bookie_id for bookie in self._cluster.bookies]

    @property
    def running(self) -> list[str]:
        """The ids of the bookies that are running."""
        return [bookie.bookie_id for bookie in self._cluster.bookies if self._is_running(bookie)]

    async def kill(self, *bookies: int | str) -> None:
        """Crash bookies with SIGKILL, and wait until they are no longer registered. They keep their data.

        Args:
            *bookies: Their numbers or ids. The default is all bookies.
        """
        async with self._changing:
            await self._kill(self._select(bookies))
            # A new session removes the nodes of dead processes at once, but others do so only periodically.
            store = await open_store(self.uri)
            await store.close()

    async def stop(self, *bookies: int | str) -> None:
        """Stop bookies gracefully, and wait until they have exited. One that takes over 15 s is killed.

        Args:
            *bookies: Their numbers or ids. The default is all bookies.
        """
        async with self._changing:
            await self._stop(self._select(bookies))

    async def start(self, *bookies: int | str) -> None:
        """Start bookies unless they are running, and wait until they serve requests.

        Args:
            *bookies: Their numbers or ids. The default is all bookies.

        Raises:
            BookieStartError: A bookie did not start. The message ends with its log.
        """
        async with self._changing:
            down = [bookie for bookie in self._select(bookies) if not self._is_running(bookie)]
            await self._kill(down)  # an interrupted call may have left a process
            await run_all(map(self._start, down))

    async def restart(self, *bookies: int | str) -> None:
        """Stop bookies gracefully, all at the same time, and then start them.

        Args:
            *bookies: Their numbers or ids. The default is all bookies.

        Raises:
            BookieStartError: A bookie did not start. The message ends with its log.
        """
        await self.stop(*bookies)
        await self.start(*bookies)

    async def log(self, bookie: int | str) -> str:
        """Return the last MiB of a bookie's log, which continues across restarts.

        Args:
            bookie: Its number or id.
        """
        self._require_open()
        return await in_thread(_read_end, self._find("bookie", bookie).log_path)

    async def close(self) -> None:
        """Kill the bookies, and delete all data. This is idempotent."""
        if self._local is not None:
            await self._ending.run(self._end_bookies, self._release)

    async def _end_bookies(self) -> None:
        self._cluster.kill()  # so that a concurrent call ends soon
        async with self._changing:
            await self._kill(self._cluster.bookies)

    async def _release(self) -> None:
        await in_thread(self._sandbox.close)
        self._withdraw_exit()

    def _require_open(self) -> None:
        if self._ending.started:
            raise ClientClosedError("the temporary cluster is closed")

    def _select(self, names: Sequence[int | str]) -> list[LocalBookie]:
        self._require_open()
        return list(dict.fromkeys(self._find("bookies", name) for name in names)) or self._cluster.bookies

    def _find(self, argument: str, name: int | str) -> LocalBookie:
        ids = self.bookie_ids
        rule = one_of(integer(1, self._count), satisfying("one of `bookie_ids`", ids.__contains__))
        name = rule(argument, name)
        return self._cluster.bookies[ids.index(name) if isinstance(name, str) else name - 1]

    def _is_running(self, bookie: LocalBookie) -> bool:
        return bookie in self._ready and bookie.pid is not None

    async def _kill(self, bookies: list[LocalBookie]) -> None:
        for bookie in bookies:
            bookie.signal(signal.SIGKILL)
        await self._stop(bookies)

    async def _stop(self, bookies: list[LocalBookie]) -> None:
        self._ready.difference_update(bookies)
        await run_all(bookie.stop() for bookie in bookies)

    async def _start(self, bookie: LocalBookie) -> None:
        try:
            await bookie.start(self._count)
        except BookieStartError as error:  # the log is about to be deleted
            lines = (await self.log(bookie.number)).splitlines()[-_ERROR_LINES:]
            message = "\n".join([str(error), f"The log of bookie {bookie.number} ends with:", *lines])
            raise BookieStartError(message, error.exit_code) from None
        self._ready.add(bookie)


def _read_end(path: Path) -> str:
    with path.open("rb") as file:
        file.seek(max(0, file.seek(0, os.SEEK_END) - _LOG_BYTES_MAX))
        return file.read(_LOG_BYTES_MAX).decode(errors="replace")
