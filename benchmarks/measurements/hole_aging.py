"""Measures how holes fragment a file system that is kept 85 % full while it is overwritten many times.

    unshare --mount python -m benchmarks.measurements.hole_aging

It needs root for its loop device. The logs are only allocated, one flush at a time, so that months of
turnover take seconds. Sixteen topics share each flush, and their ledgers are deleted in random order. With
"copies", the sparsest log is rewritten instead, as a compaction would.

A seek is a pair of consecutive extents of a log that are not adjacent on the device. The read rates follow
from the seeks, for a hard disk with 150 MB/s and 8 ms for each seek, and for a cloud volume with 125 MB/s and
3,000 requests per second.
"""

import argparse
import os
import random
import re
import subprocess
import tempfile
from collections import defaultdict
from itertools import count, pairwise
from pathlib import Path

from bkctl.storage.fs import OsFs, open_file
from bkctl.storage.gc.pieces import hole_of

KIB, MIB = 1 << 10, 1 << 20
_TOPICS = 16
_LOGS_PER_VOLUME = 64
_USAGE = 0.85
_COPIED_LIVE_USAGE = 0.6  # compactions need the rest for their garbage
_FS = OsFs()


class Volume:
    """The logs on one file system, and the (log, start, end) of each ledger's pieces."""

    def __init__(self, mount: Path, piece_bytes: int) -> None:
        self.mount, self.piece_bytes = mount, piece_bytes
        self.total_bytes = _FS.total_bytes(mount)
        self.pieces = defaultdict[int, list[tuple[int, int, int]]](list)
        self.ledgers_in: dict[int, dict[int, int]] = {}  # the number of pieces, by log and ledger
        self._log_ids = count()

    def write_log(self, flushes: list[list[int]]) -> Path:
        """Allocate a log that has a piece of each of these ledgers."""
        log_id, position = next(self._log_ids), KIB
        counts = self.ledgers_in[log_id] = {}
        with open_file(_FS, path := self.mount / f"{log_id}.log", os.O_RDWR | os.O_CREAT) as fd:
            for ledger_ids in flushes:
                _FS.allocate(fd, position, len(ledger_ids) * self.piece_bytes)
                for ledger_id in ledger_ids:
                    self.pieces[ledger_id].append((log_id, position, position := position + self.piece_bytes))
                    counts[ledger_id] = counts.get(ledger_id, 0) + 1
            _FS.fsync(fd)
        return path

    def delete(self, ledger_id: int, *, punches: bool) -> None:
        for log_id, start, end in self.pieces.pop(ledger_id):
            if log_id in self.ledgers_in:
                self.ledgers_in[log_id].pop(ledger_id, None)
                if not self.ledgers_in[log_id]:
                    self._unlink(log_id)
                elif punches:
                    with open_file(_FS, self.mount / f"{log_id}.log", os.O_RDWR) as fd:
                        _FS.punch_hole(fd, *hole_of(start, end))

    def compact(self, log_pieces: int) -> None:
        """Merge the sparsest logs into one."""
        sources, live = [], list[int]()
        for log_id in sorted(self.ledgers_in, key=self._live_share):
            if sources and len(live) + sum(self.ledgers_in[log_id].values()) > log_pieces:
                break
            sources.append(log_id)
            live += [each for each, pieces in self.ledgers_in[log_id].items() for _ in range(pieces)]
        self.write_log([live])
        for log_id in sources:
            self._unlink(log_id)

    def _live_share(self, log_id: int) -> float:
        size_bytes = (self.mount / f"{log_id}.log").stat().st_size
        return sum(self.ledgers_in[log_id].values()) * self.piece_bytes / size_bytes

    def _unlink(self, log_id: int) -> None:
        del self.ledgers_in[log_id]
        (self.mount / f"{log_id}.log").unlink()

    @property
    def usage(self) -> float:
        return 1 - _FS.usable_bytes(self.mount) / self.total_bytes

    @property
    def live_usage(self) -> float:
        return (
            sum(sum(each.values()) for each in self.ledgers_in.values()) * self.piece_bytes / self.total_bytes
        )


def count_seeks(path: Path) -> int:
    listing = subprocess.check_output(["filefrag", "-v", path], text=True)
    extents = re.findall(r"^ *\d+: +\d+\.\. *\d+: +(\d+)\.\. *(\d+):", listing, re.MULTILINE)
    return sum(int(second[0]) != int(first[1]) + 1 for first, second in pairwise(extents))


def mean_free_extent_bytes(mount: Path) -> float:
    """Allocate nearly all free space to one file, and return the mean size of its contiguous parts."""
    size_bytes = int(0.9 * _FS.usable_bytes(mount))
    with open_file(_FS, path := mount / "free", os.O_RDWR | os.O_CREAT) as fd:
        _FS.allocate(fd, 0, size_bytes)
    return size_bytes / (1 + count_seeks(path))


def age(mount: Path, piece_bytes: int, turnovers: int, *, punches: bool) -> str:
    volume, rng = Volume(mount, piece_bytes), random.Random(1)
    flushes = max(1, volume.total_bytes // _LOGS_PER_VOLUME // (_TOPICS * piece_bytes))
    ledger_ids, seeks = count(), []
    writing, logs = [next(ledger_ids) for _ in range(_TOPICS)], turnovers * _LOGS_PER_VOLUME
    for number in range(logs):
        path = volume.write_log([writing] * flushes)
        if number >= logs - 16:
            seeks.append(count_seeks(path) * MIB / path.stat().st_size)
        writing = [next(ledger_ids) if rng.random() < 0.25 else each for each in writing]
        while volume.usage > _USAGE:
            if punches or volume.live_usage > _COPIED_LIVE_USAGE:
                volume.delete(rng.choice([*volume.pieces.keys() - writing]), punches=punches)
            else:
                volume.compact(flushes * _TOPICS)
    per_mib = sum(seeks) / len(seeks)
    disk, cloud = 1 / (1 / 150 + 0.008 * per_mib), min(125, 3000 / (4 + per_mib))
    return (
        f"{per_mib:.1f} | {mean_free_extent_bytes(mount) / KIB:,.0f} KiB | {disk:.0f} MB/s | {cloud:.0f} MB/s"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--volume-mib", type=int, default=1024)
    parser.add_argument("--turnovers", type=int, default=8, help="how many times the volume is written")
    parser.add_argument("--piece-kib", type=int, nargs="+", default=[112, 200, 512])
    options = parser.parse_args()
    print("| File system | Freed by | Seeks per new MiB | Mean free extent | Hard disk | Cloud volume |")
    print("|---|---|---:|---:|---:|---:|")
    for kind in ("ext4", "xfs"):
        for piece_kib, punches in [(max(options.piece_kib), False), *((i, True) for i in options.piece_kib)]:
            with tempfile.TemporaryDirectory() as home:
                image, mount = Path(home, "image"), Path(home, "mount")
                mount.mkdir()
                image.touch()
                os.truncate(image, options.volume_mib * MIB)
                subprocess.run([f"mkfs.{kind}", "-q", image], check=True)
                subprocess.run(["mount", "-o", "loop", image, mount], check=True)
                try:
                    figures = age(mount, piece_kib * KIB + 100, options.turnovers, punches=punches)
                finally:
                    subprocess.run(["umount", mount], check=True)
            print(
                f"| {kind} | {f'Holes of {piece_kib} KiB' if punches else 'Copies'} | {figures} |", flush=True
            )


if __name__ == "__main__":
    main()
