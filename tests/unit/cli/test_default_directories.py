"""A new bookie stores nothing below /tmp unless it is told to."""

from pathlib import Path

import pytest

from bkctl.config.bookie import BookieSettings, load_bookie_settings
from bkctl.config.default_directories import missing_directory_keys
from bkctl.errors import BookieExitCode
from tests.unit.cli.conftest import Bkctl

_KEYS = ["journalDirectories", "ledgerDirectories"]
_REJECTED = [
    "bookie init -c {conf}",
    "bookie format -c {conf} --delete-cookie --dry-run",
    "shell -conf {conf} initbookie",
    "bookie expand -c {conf} --dry-run",
    "cookie diff -c {conf}",
    "generate systemd -c {conf}",
]


@pytest.fixture
def conf(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A file without directories, on a machine that has no bookie below /tmp. Its store does not exist."""
    monkeypatch.setattr("bkctl.config.default_directories.may_have_cookie", lambda _name: False)
    path = tmp_path / "bookie.conf"
    path.write_text(f"metadataServiceUri=sqlite://{tmp_path}/none.db\nbookieId=b1\n")
    return path


@pytest.mark.parametrize("cookie", ["current/VERSION", "VERSION"])
def test_a_default_directory_applies_once_it_has_a_cookie(tmp_path: Path, cookie: str) -> None:
    directories = [tmp_path / "bk-txn", tmp_path / "bk-data"]
    defaults = BookieSettings(
        journal_directories=(str(directories[0]),), ledger_directories=(str(directories[1]),)
    )
    for number, directory in enumerate(directories):
        (directory / "current").mkdir(parents=True)
        assert missing_directory_keys(defaults) == _KEYS[number:]
        (directory / cookie).touch()
    assert missing_directory_keys(defaults) == []


@pytest.mark.parametrize(
    ("lines", "missing"),
    [
        ("journalDirectory=/tmp/bk-txn\nledgerDirectories=/tmp/bk-data", []),
        ("ledgerDirectories=/data", _KEYS[:1]),
        ("journalDirectories=/data\nindexDirectories=/index", _KEYS[1:]),
        ("journalDirectories=\nledgerDirectories=", _KEYS),
    ],
)
def test_a_directory_that_is_named_needs_no_cookie(conf: Path, lines: str, missing: list[str]) -> None:
    conf.write_text(lines)
    assert missing_directory_keys(load_bookie_settings(conf, {})) == missing


def test_a_start_in_the_selected_cluster_names_the_keys_and_the_standalone_bookie(
    bkctl: Bkctl, conf: Path
) -> None:
    result = bkctl("bookie", "start", "-u", f"sqlite://{conf.parent}/none.db")
    assert result.code == BookieExitCode.CONFIGURATION
    assert "set journalDirectories and ledgerDirectories" in result.err
    assert "bkctl bookie start --standalone" in result.err


@pytest.mark.parametrize("words", _REJECTED)
def test_other_commands_do_not_use_the_defaults_either(bkctl: Bkctl, conf: Path, words: str) -> None:
    result = bkctl(*words.format(conf=conf).split())
    assert (result.code, "set journalDirectories and ledgerDirectories" in result.err) == (2, True)


@pytest.mark.parametrize("words", [["autorecovery.service"], ["--data", "/data/1", "--data", "/data/2"]])
def test_units_that_need_no_directories_of_the_file_are_generated(
    bkctl: Bkctl, conf: Path, words: list[str]
) -> None:
    conf.write_text("zkServers=zk1\n")
    assert bkctl("generate", "systemd", "-c", str(conf), *words).code == 0


@pytest.mark.parametrize("name", ["~/data", '"data"', "data # ssd", "data/1 /data/2"])
def test_a_new_directory_with_shell_syntax_is_rejected(
    bkctl: Bkctl, uri: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    monkeypatch.chdir(tmp_path)
    path = tmp_path / "bookie.conf"
    path.write_text(
        f"metadataServiceUri={uri}\nbookieId=b1\njournalDirectories=j\nledgerDirectories={name}\n"
    )
    result = bkctl("bookie", "init", "-c", str(path))
    assert (result.code, "create the directory first" in result.err) == (2, True)
    Path(name).mkdir(parents=True)
    assert bkctl("bookie", "init", "-c", str(path)).code == 0
