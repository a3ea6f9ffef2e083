"""The synchronous form of a temporary cluster."""

from pathlib import Path
from typing import Self

from bkctl.client.loop_thread import LoopThread
from bkctl.client.wrappers import Forwarded, Wrapper, waiting
from bkctl.testing.cluster import TemporaryCluster


class BlockingTemporaryCluster(Wrapper[TemporaryCluster]):
    """The synchronous counterpart of `TemporaryCluster`.

    The constructor starts the cluster. Use it as a context manager, or call `close`.

    Args:
        bookies: The number of bookies, from 1 to 100.

    Raises:
        BadInputError: `bookies` is invalid, or the temporary directory is unusable or too full.
        BookieStartError: A bookie did not start. The message ends with its log.
    """

    def __init__(self, bookies: int = 3) -> None:
        cluster = TemporaryCluster(bookies)
        loop = LoopThread()
        super().__init__(loop, loop.open(cluster.__aenter__()))

    uri: Forwarded[str] = Forwarded(TemporaryCluster.uri)
    directory: Forwarded[Path] = Forwarded(TemporaryCluster.directory)
    bookie_ids: Forwarded[list[str]] = Forwarded(TemporaryCluster.bookie_ids)
    running: Forwarded[list[str]] = Forwarded(TemporaryCluster.running)

    kill = waiting(TemporaryCluster.kill)
    stop = waiting(TemporaryCluster.stop)
    start = waiting(TemporaryCluster.start)
    restart = waiting(TemporaryCluster.restart)
    log = waiting(TemporaryCluster.log)

    def close(self) -> None:
        """Kill the bookies, and delete all data. This is idempotent."""
        self._loop.close(self._wrapped.close())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
