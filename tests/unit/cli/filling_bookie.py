"""A real bookie on small disks, which a test fills, and then treats as an operator would."""

import errno
import os
import shlex
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

from bkctl.formats import request_v2 as v2
from bkctl.formats.disk_parts import DiskUse
from bkctl.server.gc.status import GcStatus
from bkctl.types import LedgerId
from tests.support.embedded_bookie import KEY, OWN_DISK, Wire
from tests.support.packing import pack_entries
from tests.support.polling import eventually
from tests.support.small_disks import MIB, SMALL_RESERVES, SmallDisks, Volume, small_disks
from tests.unit.cli.conftest import Bkctl, Result
from tests.unit.cli.results import items
from tests.unit.cli.threaded_bookie import ThreadedBookie
from tests.unit.server.gc_world import DIGESTER, ME, described

OTHER = "bookie-2"
DISK_BYTES = 128 * MIB
ENTRY_BYTES = 4096
UNDER_PRESSURE, FULL = 0.91, 0.96
LIVE, DEAD = 120, 80  # entries, which share one entry log


class FillingBookie:
    """`bookie-1`, whose configuration file has the settings of `start`. Its directories are `volumes`."""

    def __init__(self, bkctl: Bkctl, uri: str, root: Path, fs: SmallDisks, stack: ExitStack) -> None:
        self.bkctl, self.uri, self.root, self.fs, self.stack = bkctl, uri, root, fs, stack
        self.conf = root / "bk_server.conf"
        self.volumes = {name: fs.mount(root / name, DISK_BYTES) for name in ("ledgers", "journal", "second")}
        self.volume = self.volumes["ledgers"]  # the one that the test fills
        self.ledger_ids: list[LedgerId] = []
        self.running: dict[str, ThreadedBookie] = {}
        self._settings: dict[str, Any] = {}
        stack.callback(lambda: [self.stop(name) for name in [*self.running]])

    @property
    def bookie(self) -> ThreadedBookie:
        return self.running[ME]

    def start(self, settings: Mapping[str, str] = {}, **overrides: str) -> None:
        """Start it for the first time. `overrides` are not in the file, and replace those of all tests."""
        self.root.mkdir(exist_ok=True)
        directories = {
            "journalDirectories": self.root / "journal",
            "ledgerDirectories": self.root / "ledgers",
        }
        lines = {"bookieId": ME, "metadataServiceUri": self.uri, **directories, **settings}
        self.conf.write_text("".join(f"{key}={value}\n" for key, value in lines.items()))
        self._settings = {**SMALL_RESERVES, **OWN_DISK, "bkctl.adminPort": "0", **overrides}
        self.restart()

    def restart(self) -> None:
        self.stop()
        self.running[ME] = ThreadedBookie(
            self.uri, self.root, peers=True, fs=self.fs, conf=self.conf, **self._settings
        )

    def start_other(self) -> None:
        settings: dict[str, Any] = {"bookieId": OTHER, "bkctl.adminPort": "0"}
        self.running[OTHER] = ThreadedBookie(self.uri, self.root / "other", peers=True, **settings)

    def stop(self, name: str = ME) -> None:
        if bookie := self.running.pop(name, None):
            bookie.end()

    def run(self, command: str) -> Result:
        return self.bkctl(*shlex.split(command))

    def on_loop(self, function: Callable[[], Any]) -> Any:
        async def call() -> Any:
            return function()

        return self.bookie.call(call())

    @property
    def status(self) -> GcStatus:
        status: GcStatus = self.on_loop(self.bookie.server.collector.status)
        return status

    @property
    def disk(self) -> DiskUse:
        """The disk of the first ledger directory."""
        return next(disk for disk in self.status.disks if str(self.root / "ledgers") in disk.paths)

    def problems(self) -> dict[str, dict[str, Any]]:
        result = self.run("health -o json")
        return {row["code"]: row for row in items(result, result.code)}

    def write(self, count: int, ensemble: Sequence[str] = (ME,)) -> LedgerId:
        """Write a closed ledger to these bookies. The last one is left to the operator to delete."""
        ledgers = self.bookie.server.guard.store.ledgers
        metadata = described(ensemble, last=count - 1, write_quorum=len(ensemble))
        ledger_id: LedgerId = self.bookie.call(ledgers.create(metadata, None, creator_token=7))[0]
        for name in ensemble:
            self.running[name].call(_add(self.running[name], ledger_id, count))
        self.ledger_ids.append(ledger_id)
        return ledger_id

    def flush(self) -> None:
        self.bookie.call(self.bookie.server.flush())

    def write_log(self, ensemble: Sequence[str] = (ME,)) -> None:
        """Leave an entry log with two ledgers, of which the second is 40 %."""
        self.write(LIVE, ensemble)
        self.write(DEAD)
        self.flush()

    def delete_ledger(self) -> None:
        result = self.run(f"ledger delete {self.ledger_ids.pop()} --confirm 1")
        assert result.code == 0, result

    def move_ledger(self) -> None:
        """Write a ledger to both bookies, and remove this one from its ensemble."""
        ledger_id, ledgers = self.write(DEAD, (ME, OTHER)), self.bookie.server.guard.store.ledgers
        version = self.bookie.call(ledgers.read(ledger_id)).version
        self.bookie.call(ledgers.write(ledger_id, described([OTHER], last=DEAD - 1, write_quorum=1), version))
        self.flush()

    def collect(self, options: str = "") -> Result:
        return self.run(f"gc run {ME} --wait {options}")

    def fill(self, usage: float, name: str = "ledgers") -> None:
        """Fill a disk with foreign files, and wait until the bookie has noticed that."""
        self.volume = self.volumes[name]
        self.volume.fill_to(usage)
        self.await_disk_check()

    def await_disk_check(self) -> None:
        policy = self.bookie.server.mode.policy
        for _ in range(2):  # the first one may have begun earlier
            reports = policy.reports
            eventually(lambda reports=reports: policy.reports is not reports, "a disk check")  # type: ignore[misc]

    def reject_writes(self, volume: Volume, number: int = errno.ENOSPC) -> None:
        """Fail the writes to a volume while it has foreign files. The disk checks do not foresee that."""
        self.volume, volume.foreign_bytes = volume, MIB

        def guarded(write: Callable[..., Any]) -> Callable[..., Any]:
            def call(fd: int, *arguments: Any) -> Any:
                if volume.foreign_bytes and Path(os.readlink(f"/proc/self/fd/{fd}")).is_relative_to(
                    volume.root
                ):
                    raise OSError(number, os.strerror(number))
                return write(fd, *arguments)

            return call

        for name in ("write", "write_all", "write_sliced", "write_synced", "allocate"):
            self.stack.enter_context(patch.object(self.fs, name, guarded(getattr(self.fs, name))))


async def _add(bookie: ThreadedBookie, ledger_id: int, count: int) -> None:
    wire = await Wire.to(bookie.server)
    Wire.opened.remove(wire)
    try:
        for entry_id in range(count):
            payload = bytes([ledger_id % 251 + 1]) * ENTRY_BYTES
            (entry,), _ = pack_entries(DIGESTER, ledger_id, entry_id, entry_id - 1, 0, [payload])
            wire.send(v2.AddRequest(0, KEY, entry).encode())
        for _ in range(count):
            await wire.frame()
    finally:
        await wire.close()


@contextmanager
def filling_bookie(bkctl: Bkctl, uri: str, directory: Path) -> Iterator[FillingBookie]:
    """Yield a bookie that has not started yet, in the default cluster of the commands."""
    with small_disks() as fs, patch.dict(os.environ, BKCTL_METADATA_URI=uri), ExitStack() as stack:
        yield FillingBookie(bkctl, uri, directory / "b1", fs, stack)
