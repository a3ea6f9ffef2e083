"""The one way in which tests start real bookie processes, optionally under the conditions of production."""

import functools
import json
from collections.abc import Sequence
from contextlib import AbstractContextManager, ExitStack
from pathlib import Path
from typing import Any, Self

from tests.support.bookie_process import BookieProcess, bkctl
from tests.support.cgroups import ChildGroup
from tests.support.cpu_quota import CpuQuota
from tests.support.disks import Disks, Speed, Volume
from tests.support.link import Link
from tests.support.memory_limit import MemoryLimit


class Cluster(Sequence[BookieProcess]):
    """The bookies of one metadata store, by position or by name.

    A `with` block initializes the store and starts `count` bookies. Its end kills all bookies that still run,
    and then removes their conditions.

    Args:
        directory: The parent of the bookies' directories.
        settings: The `KEY=VALUE` settings of all bookies, including those that are added later.
        uri: The metadata store. The default is a SQLite file in `directory`.
        initialize: False if the test initializes the store itself.
    """

    def __init__(
        self,
        directory: Path,
        count: int = 0,
        settings: Sequence[str] = (),
        *,
        uri: str | None = None,
        initialize: bool = True,
    ) -> None:
        self.directory = directory
        self.uri = uri or f"sqlite://{directory}/metadata.db"
        self._settings, self._initializes = settings, initialize
        self._bookies: list[Any] = []
        self._groups: dict[str, ChildGroup] = {}  # of the latest limit, by bookie
        self._resources = ExitStack()
        for _ in range(count):
            self.add()

    def __enter__(self) -> Self:
        with ExitStack() as on_failure:
            on_failure.push(self)
            self.directory.mkdir(parents=True, exist_ok=True)
            if self._initializes:
                self.run("cluster", "init")
            self.start()
            on_failure.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        with self._resources:
            for bookie in self:
                if bookie.process is not None:
                    self._resources.callback(bookie.kill)  # so that one failure does not spare the others

    def __len__(self) -> int:
        return len(self._bookies)

    def __getitem__(self, key: int | slice | str) -> Any:
        if isinstance(key, str):
            return {bookie.name: bookie for bookie in self._bookies}[key]
        return self._bookies[key]

    def add(
        self,
        name: str | None = None,
        settings: Sequence[str] = (),
        *,
        directory: Path | None = None,
        conf: Path | None = None,
        **options: Any,
    ) -> BookieProcess:
        """Add a bookie without starting it.

        Args:
            name: Its id. The defaults are `bookie-1`, `bookie-2` and so on.
            conf: A configuration file that replaces all of its arguments and settings.
            options: Those of `BookieProcess`.
        """
        name = name or f"bookie-{len(self) + 1}"
        directory = directory or self.directory / name
        bookie = BookieProcess(self.uri, directory, name, [*self._settings, *settings], **options)
        if conf is not None:
            bookie.arguments = ["-c", str(conf)]
        return self.adopt(bookie)

    def adopt[T](self, bookie: T) -> T:
        """Add another kind of process with the methods of a `BookieProcess`, such as a `JavaBookie`."""
        self._bookies.append(bookie)
        return bookie

    def start(self, *names: str) -> None:
        """Start these bookies concurrently, or else all stopped ones, and wait until they are ready."""
        bookies = [self[name] for name in names] or [bookie for bookie in self if bookie.process is None]
        for bookie in bookies:
            bookie.start(wait=False)
        for bookie in bookies:
            bookie.wait_ready()

    def stop(self, *names: str) -> None:
        """Stop these bookies, or else all of them, if they are running. They must exit with 0."""
        for bookie in [self[name] for name in names] or self:
            if bookie.process is not None:
                assert bookie.stop() == 0, bookie.log.read_text()[-2000:]

    def run(self, *words: str, stdin: bytes = b"") -> bytes:
        """Run a command on this cluster, require that it succeeds, and return its output."""
        done = bkctl(*words, "-u", self.uri, stdin=stdin)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def items(self, *words: str, stdin: bytes = b"") -> list[dict[str, Any]]:
        """Run a command like `run`, and return its rows."""
        return json.loads(self.run(*words, "-o", "json", stdin=stdin))["items"]

    def keep[T](self, resource: AbstractContextManager[T]) -> T:
        """Enter a context that must outlast the bookies, such as a mount."""
        return self._resources.enter_context(resource)

    @functools.cached_property
    def disks(self) -> Disks:
        """The faults and volumes below `directory`, for the processes that start with their `prefix`."""
        return Disks(self.directory)

    def volume(self, bookie: BookieProcess, speed: Speed, *directories: str) -> Volume:
        """Put a stopped bookie's directories, such as `journal`, on a new volume. The default is all."""
        _wrap(bookie, self.disks.prefix)
        return self.disks.volume(speed, *(bookie.directory / name for name in directories or ["."]))

    def limit_memory(self, bookie: BookieProcess, mib: int) -> MemoryLimit:
        """Limit a stopped bookie together with its index processes. Raises NoCgroupError."""
        return self._confine(bookie, MemoryLimit(mib, beside=self._groups.get(bookie.name)))

    def limit_cpu(self, bookie: BookieProcess, cpus: float) -> CpuQuota:
        """Give a stopped bookie and its index processes a CPU quota. Raises NoCgroupError."""
        return self._confine(bookie, CpuQuota(cpus, beside=self._groups.get(bookie.name)))

    def _confine[Group: ChildGroup](self, bookie: BookieProcess, group: Group) -> Group:
        self._groups[bookie.name] = self.keep(group)
        _wrap(bookie, group.prefix)
        return group

    def link(self, rtt_ms: float = 0, mbit_per_s: float = 0) -> tuple[Link, str]:
        """Return a new link to a cluster on ZooKeeper, and the metadata URI for the clients behind it."""
        link = self.keep(Link(rtt_ms, mbit_per_s))
        return link, link.reach(self.uri)


def _wrap(bookie: BookieProcess, prefix: Sequence[str]) -> None:
    assert bookie.process is None, f"{bookie.name} is running, but it needs its conditions before it starts"
    if not set(prefix) <= set(bookie.prefix):
        bookie.prefix = [*bookie.prefix, *prefix]
