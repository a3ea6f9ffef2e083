"""Emptying a bookie's directories."""

import os

import pytest

from bkctl.errors import RefusedError
from bkctl.localcluster.standalone import _is_used
from bkctl.offline.erase import check_erasable, erase, has_content


def create(*paths):
    for path in paths:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()


def test_lost_and_found_is_neither_content_nor_deleted(tmp_path):
    create(tmp_path / "lost+found/#12", tmp_path / "current/0.log")
    assert (has_content(tmp_path), _is_used(tmp_path)) == (True, True)
    erase([tmp_path, tmp_path])
    assert (has_content(tmp_path), _is_used(tmp_path)) == (False, False)
    assert (tmp_path / "lost+found/#12").exists()


def test_a_directory_inside_another_is_emptied_and_links_are_not_followed(tmp_path):
    outer, inner = tmp_path / "outer", tmp_path / "outer/volumes/inner"
    create(outer / "current/0.log", inner / "current/1.txn", tmp_path / "other/file")
    (outer / "link").symlink_to(tmp_path / "other")
    check_erasable([outer, inner])
    erase([outer, inner])
    assert sorted(outer.rglob("*")) == [inner.parent, inner]
    assert (tmp_path / "other/file").exists()


def test_a_file_that_cannot_be_deleted_is_named(tmp_path, monkeypatch):
    create(tmp_path / "current/locations/LOG")
    monkeypatch.setattr(os, "access", lambda path, _mode: path.name != "locations")  # root ignores modes
    with pytest.raises(RefusedError, match="locations/LOG: its directory is not writable"):
        check_erasable([tmp_path])
