"""Checks that commands record every change to the metadata store in the undo log."""

import contextlib
import re
import threading
from collections.abc import Iterator
from typing import Any

import click
import pytest

from bkctl.errors import NoNodeError
from bkctl.formats.metadata_backup import StoredNode
from bkctl.metadata.api import DeleteOp, SetOp
from bkctl.metadata.drivers.sqlite import SqliteTree
from bkctl.metadata.recording_tree import NodeChange, RecordingTree
from bkctl.operations.metadata.backup_file import BackupWriter

# Counters are exempt, because restoring an older value would harm a stream's writer or the protection against
# outdated metadata. The progress of an import ends with that import.
_COUNTERS = re.compile(
    r".*/<default>/(allocation|maxtxid|ledgers(/inprogress_\d+)?)|.*/bkctl/(versions|timeline|imports)/.*"
)


def _is_consumer_commit(path: str) -> bool:
    """A consumer commits every second, and its records would displace those of real changes."""
    context = click.get_current_context(silent=True)
    return "/<default>/subscribers/" in path and context is not None and "subscriber" in context.params


@contextlib.contextmanager
def all_changes_kept() -> Iterator[None]:
    """Fail if the block changes an existing, non-empty SQLite node without recording its old data.

    Only the calling thread is watched, because a test's fake bookies change the store from other threads.
    """
    thread = threading.get_ident()
    kept, made, lost = set[str](), set[str](), list[str]()
    create, set_, delete, multi = SqliteTree.create, SqliteTree.set, SqliteTree.delete, SqliteTree.multi
    start, save = RecordingTree.__init__, BackupWriter.add

    def recording(tree: RecordingTree, inner: Any, record: Any, *root: str) -> None:
        async def noting(change: NodeChange) -> None:
            await record(change)
            kept.add(change.path)

        start(tree, inner, noting, *root)

    def saving(writer: BackupWriter, node: StoredNode, kind: str, name: str) -> None:
        save(writer, node, kind, name)
        kept.add(node.path)

    async def look(tree: SqliteTree, path: str, new: bytes | None) -> None:
        if threading.get_ident() != thread or _COUNTERS.fullmatch(path) or _is_consumer_commit(path):
            return
        with contextlib.suppress(NoNodeError):
            data, stat = await tree.get(path)
            if data and data != new and not stat.owner and path not in kept | made:
                lost.append(path)

    async def created(tree: SqliteTree, path: str, *data: Any, **how: Any) -> str:
        at = await create(tree, path, *data, **how)
        made.add(at)
        return at

    async def changed(tree: SqliteTree, path: str, data: bytes, version: int) -> Any:
        await look(tree, path, data)
        return await set_(tree, path, data, version)

    async def deleted(tree: SqliteTree, path: str, version: int) -> None:
        await look(tree, path, None)
        await delete(tree, path, version)

    async def together(tree: SqliteTree, ops: Any) -> None:
        seen = set[str]()
        for op in ops:
            if isinstance(op, SetOp | DeleteOp) and op.path not in seen:
                await look(tree, op.path, op.data if isinstance(op, SetOp) else None)
            seen.add(op.path)
        await multi(tree, ops)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(RecordingTree, "__init__", recording)
        patch.setattr(BackupWriter, "add", saving)
        for name, method in (("create", created), ("set", changed), ("delete", deleted), ("multi", together)):
            patch.setattr(SqliteTree, name, method)
        yield
    assert lost == [], f"changed without a record: {lost}; open the store with bkctl.cli.context"
