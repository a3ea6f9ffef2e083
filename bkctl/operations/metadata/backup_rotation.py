"""Writes backups with generated names into a directory, and deletes the oldest ones.

Invariants:

1. Nothing is deleted before the new backup is synced and has been read back.
2. A file is deleted only if it is an intact backup of this cluster whose name is the one that its header
   yields. A renamed backup therefore stays. The cluster is identified by its instance id. A restored copy has
   the same id, so a backup from another address must also show the same creation time of that id.
3. Only intact backups count towards the number to keep.
4. Only backups older than the new one count or are deleted, so concurrent runs cannot delete each other's.
5. A new backup is younger than all that exist, whatever the clock shows. If its time is not the latest, its
   header states its position.
6. A store with an older shard gets no backup here, because that would displace a complete one.
"""

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from hashlib import sha256
from pathlib import Path

from bkctl.errors import BadInputError, BkctlError, CorruptDataError, NotFoundError
from bkctl.formats import service_uri
from bkctl.formats.metadata_backup import Head, StoredNode
from bkctl.operations.metadata.backup import BackupSource
from bkctl.operations.metadata.backup_file import (
    BackupResult,
    read_head,
    read_nodes,
    verify_checksum,
    write_backup,
)
from bkctl.operations.progress import ProgressCallback, notify, report_step
from bkctl.runtime.advice import Command
from bkctl.runtime.files import sync_directory
from bkctl.runtime.paths import is_directory, is_regular_file, path_exists
from bkctl.runtime.threads import in_thread

_NAME = re.compile(
    r"metadata-(?P<time>[0-9]{8}T[0-9]{6}\.[0-9]{3}Z)-(?P<cluster>[0-9a-f]{8})\.gz(?P<partial>\.part)?"
)
_EPOCH = datetime.fromtimestamp(0, UTC)
_NODES_PER_STEP = 1000


def backup_name(head: Head) -> str:
    """Return the file name of a backup. The names of one cluster sort by time."""
    return f"metadata-{head.taken.replace('-', '').replace(':', '')}-{_cluster_tag(head)}.gz"


def _cluster_tag(head: Head) -> str:
    return sha256(f"{head.instance_id} {head.metadata_uri}".encode()).hexdigest()[:8]


def _is_same_cluster(head: Head, other: Head) -> bool:
    if head.instance_id != other.instance_id:
        return False
    if head.metadata_uri == other.metadata_uri:
        return True
    return bool(head.created_ms) and _origin(head) == _origin(other)


def _origin(head: Head) -> tuple[object, ...]:
    """Return what distinguishes a cluster from its copies. A copied SQLite file keeps the creation time."""
    try:
        file = service_uri.parse(head.metadata_uri).path
    except BadInputError:
        return (head.metadata_uri,)
    return head.created_ms, head.root, file and Path(file).resolve()


async def rotate_backups(
    source: BackupSource, directory: Path, keep: int | None, progress: ProgressCallback | None
) -> BackupResult:
    """Write and verify a backup, and then delete all but the newest `keep`."""
    _check_directory(directory)
    try:
        directory.mkdir(mode=0o700, exist_ok=True)
        sync_directory(directory.parent)
    except OSError as error:
        raise BadInputError(f"cannot create {directory}: {error.strerror}") from error
    source = _as_newest(source, directory)
    file = directory / backup_name(source.head)
    result = await write_backup(source._replace(nodes=partial(_current_nodes, source)), file, progress)
    try:
        with report_step(progress, "verifying", result.nodes) as update:
            for count, _ in enumerate(read_nodes(file), 1):
                if count % _NODES_PER_STEP == 0:
                    update(count, "")
                    await asyncio.sleep(0)
    except CorruptDataError as error:
        raise CorruptDataError(f"the new backup is corrupt, so no older one was deleted: {error}") from error
    expired = await _expired(source, directory, keep, progress)
    for path in expired:
        try:
            path.unlink(missing_ok=True)
        except OSError as error:
            raise BadInputError(
                f"{file} is complete, but {path} cannot be deleted: {error.strerror}"
            ) from error
    return replace(result, deleted=expired)


async def _current_nodes(source: BackupSource) -> AsyncIterator[StoredNode]:
    """Yield the nodes, and then fail if the store is older, so that the file never gets its name."""
    async for node in source.nodes():
        yield node
    await _require_current_store(source)


async def _require_current_store(source: BackupSource) -> None:
    if source.shards is not None:
        await source.shards.require_current(
            f"no backup is written or deleted ('{Command('metadata backup FILE')}' still saves what is left)"
        )


def _check_directory(directory: Path) -> None:
    if path_exists(directory) and not is_directory(directory):
        raise BadInputError(f"{directory} is not a directory")
    if not is_directory(directory.parent):  # it is not created, because it may be a missing mount
        raise BadInputError(f"cannot create {directory}: there is no directory {directory.parent}")


async def find_expired(
    new: BackupSource, directory: Path, keep: int | None, progress: ProgressCallback | None
) -> tuple[Path, ...]:
    """Return the backups to delete once `new` is written, oldest first."""
    _check_directory(directory)
    await _require_current_store(new)
    return await _expired(_as_newest(new, directory), directory, keep, progress)


async def _expired(
    new: BackupSource, directory: Path, keep: int | None, progress: ProgressCallback | None
) -> tuple[Path, ...]:
    if keep is None or len(older := _older_files(new.head, directory, progress)) < keep:
        return ()
    intact = []
    with report_step(progress, "older backups", len(older)) as update:
        for done, path in enumerate(older):
            update(done, path.name)
            try:
                if await in_thread(_is_replaceable, path, new):
                    intact.append(path)
            except NotFoundError:  # a concurrent run has deleted it
                continue
            except BkctlError as error:
                notify(progress, f"warning: {error}; this file is neither counted nor deleted")
    return tuple(intact[: max(0, len(intact) - keep + 1)])


def _as_newest(source: BackupSource, directory: Path) -> BackupSource:
    """Return `source` with a position after all backups of its cluster in the directory."""
    latest_ms = max((order_ms for order_ms, _ in _ordered_files(source.head, directory)), default=-1)
    if _time_ms(source.head.taken) > latest_ms:
        return source
    return source._replace(head=source.head._replace(order_ms=latest_ms + 1))


def _time_ms(text: str) -> int:
    return (datetime.fromisoformat(text) - _EPOCH) // timedelta(milliseconds=1)


def _ordered_files(head: Head, directory: Path) -> list[tuple[int, Path]]:
    """Return the files that are named like backups of this cluster with their positions, oldest first."""
    found, tag = [], _cluster_tag(head)
    for path in directory.glob("metadata-*"):
        match = _NAME.fullmatch(path.name)
        if match is None or not is_regular_file(path) or path.is_symlink():
            continue
        other = None
        with suppress(BkctlError):  # `_is_replaceable` reports it
            other = None if match["partial"] else read_head(path)
        if match["cluster"] != tag and (other is None or not _is_same_cluster(head, other)):
            continue
        order_ms = None if other is None else other.order_ms
        with suppress(ValueError):  # not a date
            found.append((_time_ms(match["time"]) if order_ms is None else order_ms, path))
    return sorted(found)


def _older_files(head: Head, directory: Path, progress: ProgressCallback | None) -> list[Path]:
    """Return the regular files that are named like older backups of this cluster, oldest first."""
    found = []
    newest = _time_ms(head.taken) if head.order_ms is None else head.order_ms, directory / backup_name(head)
    for order_ms, path in _ordered_files(head, directory):
        if (order_ms, path) >= newest:
            break
        if path.suffix == ".part":
            notify(progress, f"warning: {path} is an unfinished backup; delete it unless it is being written")
        else:
            found.append(path)
    return found


def _is_replaceable(path: Path, new: BackupSource) -> bool:
    """Return whether the file is a backup that `new` succeeds. Raises BkctlError if it needs attention."""
    head = read_head(path)
    if not _is_same_cluster(head, new.head) or backup_name(head) != path.name:
        return False
    unsearched = tuple(f"{node}/" for node in new.unsearched)
    for namespace in head.namespaces or ():
        if f"{namespace}/".startswith(unsearched):
            raise BadInputError(f"{path} has the streams of {namespace}, which can no longer be read")
    verify_checksum(path)
    return True
