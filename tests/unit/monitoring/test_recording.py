"""Snapshots on disk and back, and files that are no recordings."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from bkctl.errors import BadInputError, CorruptDataError
from bkctl.monitoring.recording import Recorder, Recording
from bkctl.monitoring.serialization import from_document, to_document
from bkctl.monitoring.snapshot import Snapshot
from tests.unit.monitoring.full_snapshot import snapshot

__all__ = ["snapshot"]  # fixtures


def _record(directory: Path, *snapshots: Snapshot) -> Path:
    path = directory / "r.jsonl"
    recorder = Recorder(path)
    for each in snapshots:
        recorder.record(each)
    recorder.close()
    return path


def test_a_snapshot_survives_json(snapshot: Snapshot) -> None:
    assert from_document(Snapshot, json.loads(json.dumps(to_document(snapshot)))) == snapshot


def test_snapshots_come_back_in_any_order(snapshot: Snapshot, tmp_path: Path) -> None:
    taken = [replace(snapshot, taken_ms=snapshot.taken_ms + n) for n in range(5)]
    recording = Recording(_record(tmp_path, *taken))
    assert len(recording) == 5
    assert [recording.snapshot(n) for n in (4, 0, 2)] == [taken[4], taken[0], taken[2]]
    recording.close()


def test_a_recording_is_never_overwritten(snapshot: Snapshot, tmp_path: Path) -> None:
    path = _record(tmp_path)
    with pytest.raises(BadInputError, match="exists"):
        Recorder(path)


def test_a_last_line_that_was_cut_off_is_ignored(snapshot: Snapshot, tmp_path: Path) -> None:
    path = _record(tmp_path, snapshot, snapshot)
    path.write_bytes(path.read_bytes()[:-20])
    recording = Recording(path)
    assert len(recording) == 1
    recording.close()


def _saved_by_an_editor(text: str) -> list[bytes]:
    return [
        (text + "\n\n").encode(),
        text.rstrip().encode(),
        text.replace("\n", "\r\n").encode() + b"\r\n  \r\n",
        text.encode("utf-8-sig"),
        text.encode("utf-16"),
    ]


def test_a_recording_that_an_editor_saved_reads_the_same(snapshot: Snapshot, tmp_path: Path) -> None:
    path = _record(tmp_path, snapshot)
    for content in _saved_by_an_editor(path.read_text()):
        path.write_bytes(content)
        recording = Recording(path)
        assert len(recording) == 1
        assert recording.snapshot(0) == snapshot
        recording.close()


@pytest.mark.parametrize(
    "content",
    [
        b"",
        b"\n",
        b"{}\n",
        b"[]\n",
        b"7\n",
        b"\xff\xfe\n",
        b'{"kind":"Other"}\n',
        b'{"kind":"TopRecording"}\n',
    ],
)
def test_a_file_that_is_not_a_recording_is_rejected(content: bytes, tmp_path: Path) -> None:
    path = tmp_path / "r.jsonl"
    path.write_bytes(content)
    with pytest.raises(BadInputError, match=r"r\.jsonl"):
        Recording(path)


@pytest.mark.parametrize(
    "line", [b"nonsense", b"7", b"{}", b'{"taken_ms":"x","refresh_ms":1}', b"[" * 100_000, b"\xff"]
)
def test_a_corrupt_line_is_named(line: bytes, snapshot: Snapshot, tmp_path: Path) -> None:
    path = _record(tmp_path, snapshot)
    path.write_bytes(path.read_bytes() + line + b"\n")
    recording = Recording(path)
    assert recording.snapshot(0) == snapshot
    with pytest.raises(CorruptDataError, match="snapshot 2"):
        recording.snapshot(1)
    recording.close()


def test_keys_of_a_newer_version_are_ignored_and_missing_ones_take_their_default() -> None:
    found = from_document(Snapshot, {"taken_ms": 1, "refresh_ms": 2, "novelty": {"a": 1}})
    assert found == Snapshot(1, 2)


@pytest.mark.parametrize(
    "change",
    [
        {"bookies": {}},
        {"refresh_ms": True},
        {"problems": [{"code": "X"}]},
        {"identity": []},
        {"events": None},
    ],
)
def test_what_does_not_fit_its_type_is_refused(change: dict[str, object]) -> None:
    with pytest.raises(CorruptDataError):
        from_document(Snapshot, {"taken_ms": 1, "refresh_ms": 2} | change)
