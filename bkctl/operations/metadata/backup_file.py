"""Reads and writes backup files: the lines of `formats.metadata_backup`, with or without gzip."""

import gzip
import os
import time
import zlib
from collections import Counter
from collections.abc import AsyncIterator, Generator, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import BinaryIO

from bkctl.errors import BadInputError, ConflictError, CorruptDataError, NotFoundError
from bkctl.formats.ledger_path import ManagerType
from bkctl.formats.metadata_backup import (
    LINE_BYTES_MAX,
    End,
    Head,
    StoredNode,
    end_line,
    head_line,
    in_namespace,
    node_line,
    order,
    parse_head,
    parse_line,
)
from bkctl.formats.service_uri import ServiceUri
from bkctl.metadata.api import MetadataTree
from bkctl.metadata.drivers.validation import check_write
from bkctl.operations.files import FilePath, path_or_stream
from bkctl.operations.metadata.backup import BackupSource, SegmentCheck, read_live_backup
from bkctl.operations.metadata.nodes import classify_node, stream_home_of
from bkctl.operations.progress import ProgressCallback, notify, report_step
from bkctl.runtime.advice import Command
from bkctl.runtime.files import sync_directory
from bkctl.runtime.paths import path_exists

_LEVEL = 6
_BUFFER_BYTES = 64 << 10
_PROGRESS_NODES = 100  # between two progress events
_WARNINGS_MAX = 10
_GZIP_MAGIC = b"\x1f\x8b"
_EXPANSION_MAX, _EXPANDED_FREELY_BYTES = 200, 64 << 20  # ordinary backups expand 10 to 30 times


@dataclass(frozen=True, slots=True)
class BackupResult:
    """Summarizes a metadata backup that was written.

    Attributes:
        instance_id: The instance id of the cluster, or None if it has none.
        nodes: The number of saved nodes of all kinds.
        ledgers: The number of saved ledgers.
        cookies: The number of saved bookie cookies.
        streams: The number of saved streams.
        size_bytes: The size of the file, or 0 if the backup was written to a stream.
        seconds: The duration of the backup.
        missing_ledgers: A description of each stream segment whose ledger does not exist.
        unreadable_paths: The nodes that could not be searched for streams, for lack of permission.
        file: The new file, or None if the backup was written to a stream.
        deleted: The older backups that `rotate_backups` deleted.
        omissions: Why the backup may lack metadata of the cluster. It is empty if the backup is complete.
    """

    instance_id: str | None
    nodes: int
    ledgers: int
    cookies: int
    streams: int
    size_bytes: int
    seconds: float
    missing_ledgers: tuple[str, ...]
    unreadable_paths: tuple[str, ...]
    file: Path | None = None
    deleted: tuple[Path, ...] = ()
    omissions: tuple[str, ...] = ()


class BackupWriter:
    """Writes a backup to a stream, or to a private file that gets its name once it is complete and synced."""

    def __init__(self, destination: FilePath | BinaryIO, head: Head) -> None:
        """Start the backup, replacing an earlier partial file. Raises ConflictError or BadInputError."""
        target = path_or_stream(destination)
        self._path = target if isinstance(target, Path) else None
        self._new = None if self._path is None else self._path.with_name(f"{self._path.name}.part")
        self._raw = self._open(target) if isinstance(target, Path) else target
        self._zipped = gzip.GzipFile(filename="", mode="wb", compresslevel=_LEVEL, fileobj=self._raw, mtime=0)
        self._digest = sha256()
        self._lines = bytearray()
        self.nodes = 0
        self._write(head_line(head))

    def _open(self, path: Path) -> BinaryIO:
        assert self._new is not None
        if path_exists(path):
            raise ConflictError(f"{path} exists; name a new file")
        try:
            return open(os.open(self._new, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb")
        except OSError as error:
            raise BadInputError(f"cannot write {path}: {error.strerror}") from error

    def add(self, node: StoredNode, kind: str, name: str) -> None:
        self._write(node_line(node, kind, name))
        self.nodes += 1

    def _write(self, line: bytes) -> None:
        self._lines += line
        if len(self._lines) >= _BUFFER_BYTES:
            self._compress()

    def _compress(self) -> None:
        self._digest.update(self._lines)
        self._zipped.write(self._lines)
        self._lines = bytearray()

    def finish(self) -> int:
        """Complete the backup, and return the size of the file, or 0 for a stream."""
        self._compress()
        self._zipped.write(end_line(End(self.nodes, self._digest.hexdigest())))
        self._zipped.close()
        self._raw.flush()
        if self._path is None or self._new is None:
            return 0
        os.fsync(self._raw.fileno())
        size = os.fstat(self._raw.fileno()).st_size
        self._raw.close()
        os.replace(self._new, self._path)
        sync_directory(self._path.parent)
        return size

    def abandon(self) -> None:
        """Delete the partial file. Repeated calls have no effect."""
        if self._new is not None:
            for file in self._zipped, self._raw:
                with suppress(OSError):
                    file.close()
            self._new.unlink(missing_ok=True)


async def save_backup(
    tree: MetadataTree,
    uri: ServiceUri,
    manager: ManagerType,
    destination: FilePath | BinaryIO,
    progress: ProgressCallback | None = None,
) -> BackupResult:
    """Write a backup of the cluster in `tree`. Raises ConflictError if the file exists."""
    return await write_backup(await read_live_backup(tree, uri, manager), destination, progress)


async def write_backup(
    source: BackupSource, destination: FilePath | BinaryIO, progress: ProgressCallback | None
) -> BackupResult:
    """Write the nodes of `source`. Raises ConflictError if the file exists."""
    start_s, kinds = time.monotonic(), Counter[str]()
    root, manager, target = source.head.root, source.head.manager, path_or_stream(destination)
    segments, problems, streams = SegmentCheck(source.head, source.stream_ledgers), list[str](), 0
    omissions = [
        f"no permission to read {path}, so any streams below it are not in the backup"
        for path in source.unsearched
        if not source.skips_unsearched
    ]
    writer = BackupWriter(destination, source.head)
    try:
        with report_step(progress, "nodes", None) as update:
            async for node in source.nodes():
                subject = classify_node(root, manager, node.path)
                kinds[subject.kind] += 1
                streams += node.path == stream_home_of(root, node.path)
                if problem := segments.problem(subject, node):
                    problems.append(problem)
                writer.add(node, *subject)
                if writer.nodes % _PROGRESS_NODES == 1:
                    update(writer.nodes, f"{writer.nodes:,} saved")
            update(writer.nodes, f"{writer.nodes:,} saved")
        if source.shards is not None and (older := await source.shards.problem()):
            omissions.append(f"{older} from this backup; keep the earlier backups")
        size = writer.finish()
    except BaseException:
        writer.abandon()
        raise
    warn_of_missing_ledgers(progress, problems)
    return BackupResult(
        instance_id=source.head.instance_id,
        nodes=writer.nodes,
        ledgers=kinds["ledger"],
        cookies=kinds["cookie"],
        streams=streams,
        size_bytes=size,
        seconds=time.monotonic() - start_s,
        missing_ledgers=tuple(problems),
        unreadable_paths=source.unsearched,
        file=target if isinstance(target, Path) else None,
        omissions=tuple(omissions),
    )


def warn_of_missing_ledgers(progress: ProgressCallback | None, problems: Sequence[str]) -> None:
    """Report the first few stream segments whose ledger is missing, and count the others."""
    for problem in problems[:_WARNINGS_MAX]:
        notify(progress, f"warning: {problem}, so the stream cannot be read past that segment")
    if (more := len(problems) - _WARNINGS_MAX) > 0:
        notify(progress, f"warning: {more:,} more are missing; see '{Command('metadata verify')}'")


def open_backup(path: Path) -> BackupSource:
    """Read the header and return the backup. Raises NotFoundError, BadInputError or CorruptDataError."""

    async def nodes() -> AsyncIterator[StoredNode]:
        for node in read_nodes(path):
            yield node

    return BackupSource(read_head(path), nodes)


def read_head(path: Path) -> Head:
    """Read the first line of a backup. Raises NotFoundError, BadInputError or CorruptDataError."""
    with _errors_naming(path), closing(_lines(path)) as lines:
        return parse_head(next(lines, b""))


def read_nodes(path: Path) -> Iterator[StoredNode]:
    """Yield the nodes in order.

    The checksum is at the end of the file, so CorruptDataError may follow the last node. Callers must not
    write any node before they have read all of them.
    """
    with _errors_naming(path), closing(_lines(path)) as lines:
        line = next(lines, b"")
        head, digest = parse_head(line), sha256(line)
        before = -1, [""]
        namespaces = tuple(f"{namespace}/" for namespace in head.namespaces or ())
        for count, line in enumerate(lines):
            found = parse_line(line)
            if isinstance(found, End):
                if found != End(count, digest.hexdigest()):
                    raise CorruptDataError("checksum mismatch")
                return
            digest.update(line)
            try:
                check_write(found.path, found.data)
            except BadInputError as error:
                raise CorruptDataError(str(error)[:300]) from None
            place = order(head.root, found.path)
            foreign = in_namespace(head.root, found.path) and not f"{found.path}/".startswith(namespaces)
            if place <= before or foreign:
                raise CorruptDataError(f"{found.path[:200]} is out of order")
            before = place
            yield found
        raise CorruptDataError("the backup is incomplete: its last line is missing")


def verify_checksum(path: Path) -> None:
    """Check that a backup is complete and unchanged, without parsing its nodes. Raises as `read_head`."""
    with _errors_naming(path), closing(_lines(path)) as lines:
        last, digest, nodes = next(lines, b""), sha256(), -1
        for line in lines:
            digest.update(last)
            last, nodes = line, nodes + 1
        if parse_line(last) != End(nodes, digest.hexdigest()):
            raise CorruptDataError("it is incomplete, or its checksum is wrong")


def _lines(path: Path) -> Generator[bytes]:
    """Yield the lines of a backup, whether it is compressed or not."""
    with path.open("rb") as raw:
        zipped = raw.peek(len(_GZIP_MAGIC)).startswith(_GZIP_MAGIC)
        file, size = gzip.GzipFile(fileobj=raw) if zipped else raw, 0
        while line := file.readline(LINE_BYTES_MAX):
            size += len(line)
            if size > _EXPANDED_FREELY_BYTES and size > _EXPANSION_MAX * raw.tell():
                raise CorruptDataError(
                    f"it expands more than {_EXPANSION_MAX} times; if you trust it, gunzip it first"
                )
            yield line


@contextmanager
def _errors_naming(path: Path) -> Iterator[None]:
    """Convert read errors into bkctl errors that name the file."""
    try:
        yield
    except FileNotFoundError:
        raise NotFoundError(f"there is no file {path}") from None
    except (gzip.BadGzipFile, zlib.error, EOFError) as error:
        raise CorruptDataError(f"{path} is a corrupt gzip file: {error}") from error
    except OSError as error:
        raise BadInputError(f"cannot read {path}: {error.strerror}") from error
    except CorruptDataError as error:
        raise CorruptDataError(f"{path}: {error}") from error
