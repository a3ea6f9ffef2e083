"""The undo log keeps its newest records, in their order, whatever the clock shows."""

import os

import pytest

from bkctl.metadata.drivers.memory import MemoryStore, MemoryTree
from bkctl.metadata.recording_tree import NodeChange
from bkctl.operations.metadata import undo_log
from bkctl.operations.metadata.undo_records import list_undo_records


@pytest.mark.fault("F74")
@pytest.mark.parametrize("days", [(1, 2, -30, -29, 5), (1, 9000, 9001, 4, 5), (1, 1, 1, 1, 1)])
async def test_the_newest_records_stay(tmp_path, monkeypatch, days):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setattr(undo_log, "FILES_MAX", 2)
    tree, commands = MemoryTree(MemoryStore()), []
    await tree.open()
    for number, day in enumerate(days):
        time_s = 1_800_000_000 + day * 86_400
        monkeypatch.setattr(undo_log, "now_ms", lambda time_s=time_s: time_s * 1000)
        commands.append(f"command {number}")
        writer = undo_log.UndoLogWriter("memory://", tree, "/ledgers", command=commands[-1])
        await writer.keep(NodeChange("/node", b"before", 0, None))
        writer.close()
        os.utime(undo_log.undo_directory() / f"{writer.name}.1.jsonl", (time_s, time_s))
        assert [record.command for record in list_undo_records()] == commands[-2:]
    await tree.close()
