"""The checks of a configuration agree with the start about a new bookie without directories."""

import json
from pathlib import Path

import pytest

from tests.unit.cli.conftest import Bkctl


@pytest.fixture
def conf(tmp_path: Path, uri: str, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A file without directories, on a machine that has no bookie below /tmp."""
    monkeypatch.setattr("bkctl.config.default_directories.may_have_cookie", lambda _name: False)
    (path := tmp_path / "shared.conf").write_text(f"metadataServiceUri={uri}\n")
    return path


@pytest.mark.parametrize("words", ["doctor conf -c", "bookie config lint -c"])
def test_missing_directories_are_a_problem(bkctl: Bkctl, conf: Path, words: str) -> None:
    result = bkctl(*words.split(), str(conf), "-o", "json")
    subjects = {row["subject"] for row in json.loads(result.out)["items"] if row["state"] == "problem"}
    assert (result.code, subjects) == (10, {"journalDirectories", "ledgerDirectories"})


def test_a_file_that_several_bookies_include_needs_no_directories(bkctl: Bkctl, conf: Path) -> None:
    data = "--data", "/data/1", "--data", "/data/2"
    assert bkctl("generate", "systemd", "-c", str(conf), *data, "--to", str(conf.parent)).code == 0
    assert bkctl("bookie", "config", "lint", "-c", str(conf)).code == 0
