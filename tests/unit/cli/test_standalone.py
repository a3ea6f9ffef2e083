"""Which bookie `bkctl bookie start` runs, and what it does to the contexts. No bookie is started."""

import shlex
import shutil
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from bkctl.config.bookie import BookieSettings
from bkctl.config.contexts import read_contexts
from bkctl.errors import BookieExitCode
from tests.unit.cli.conftest import Bkctl

pytestmark = pytest.mark.slow

Started = list[BookieSettings]


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The directory of the standalone bookie."""
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "my dätä"))
    return tmp_path / "my dätä/bkctl/standalone"


@pytest.fixture
def started(home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Started:
    """The settings of each start. The default ledger directory is `bk-data` in `tmp_path`."""
    found: Started = []

    def run_bookie(settings: BookieSettings, _replaying: object, on_ready: Callable[[], None] | None) -> int:
        found.append(settings)
        if on_ready is not None:
            on_ready()
        return 0

    defaults = partial(
        BookieSettings,
        journal_directories=(str(tmp_path / "bk-txn"),),
        ledger_directories=(str(tmp_path / "bk-data"),),
    )
    monkeypatch.setattr("bkctl.daemon.run_bookie", run_bookie)
    monkeypatch.setattr("bkctl.cli.commands.bookie.standalone.BookieSettings", defaults)
    return found


def test_without_arguments_it_is_standalone_and_keeps_its_edited_settings(
    bkctl: Bkctl, home: Path, started: Started
) -> None:
    result = bkctl("bookie", "start")
    assert (result.code, str(home) in result.err, "ledger write -C standalone\n" in result.err) == (
        0,
        True,
        True,
    )
    assert started[0].ledger_directories == (str(home / "ledgers"),)
    assert (started[0].advertised_address, started[0].warnings) == ("127.0.0.1", ())
    assert (read_contexts().current, bkctl("ledger", "list").code) == ("standalone", 0)
    with (home / "bookie.conf").open("a") as conf:
        conf.write("bookiePort=4181\n")
    assert bkctl("bookie", "start").code == 0
    assert (started[1].metadata_uri, started[1].port) == (f"sqlite://{home}/metadata.db", 4181)


@pytest.mark.parametrize("how", ["option", "variable", "context", "set", "file"])
def test_a_specified_cluster_is_joined(
    bkctl: Bkctl, uri: str, home: Path, started: Started, monkeypatch: pytest.MonkeyPatch, how: str
) -> None:
    conf = home.parents[2] / "bk_server.conf"
    conf.write_text(f"metadataServiceUri={uri}\n")
    if how == "variable":
        monkeypatch.setenv("BKCTL_METADATA_URI", uri)
    if how == "context":
        assert bkctl("context", "add", "prod", uri).code == bkctl("context", "use", "prod").code == 0
    words = {"option": ["-u", uri], "set": ["--set", f"metadataServiceUri={uri}"], "file": ["-c", str(conf)]}
    result = bkctl("bookie", "start", *words.get(how, []))
    assert (result.code, started[0].metadata_uri) == (0, uri)
    assert (started[0].ledger_directories, home.exists()) == (("/tmp/bk-data",), False)


@pytest.mark.parametrize(
    "words",
    ["-l d", "--bookie-id b1", "--set journalDirectory=d", "--standalone -j d", "--standalone -u zk://h/l"],
)
def test_a_specified_bookie_is_never_replaced(bkctl: Bkctl, home: Path, started: Started, words: str) -> None:
    result = bkctl("bookie", "start", *words.split())
    assert (result.code, started, home.exists()) == (BookieExitCode.CONFIGURATION, [], False)


def test_the_bookie_of_the_environment_is_not_replaced(
    bkctl: Bkctl, started: Started, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("BOOKIE_CONF", "bk_server.conf")
    result = bkctl("bookie", "start")
    assert (result.code, "BOOKIE_CONF" in result.err, started) == (BookieExitCode.CONFIGURATION, True, [])


def test_data_in_the_default_directories_is_not_orphaned(
    bkctl: Bkctl, tmp_path: Path, started: Started
) -> None:
    (tmp_path / "bk-data/current").mkdir(parents=True)
    (tmp_path / "bk-data/current/VERSION").touch()
    result = bkctl("bookie", "start")
    assert (result.code, started) == (BookieExitCode.CONFIGURATION, [])
    assert f"{tmp_path}/bk-data holds the data of a bookie" in result.err
    assert bkctl("bookie", "start", "--standalone").code == bkctl("bookie", "start").code == 0
    assert [settings.bookie_id for settings in started] == ["standalone", "standalone"]


def test_a_selected_context_stays_selected(bkctl: Bkctl, uri: str, started: Started) -> None:
    assert bkctl("context", "add", "prod", uri).code == bkctl("context", "use", "prod").code == 0
    assert "ledger write -C standalone\n" in bkctl("bookie", "start", "--standalone").err
    assert (read_contexts().current, started[0].bookie_id) == ("prod", "standalone")


def test_another_clusters_context_is_not_overwritten(bkctl: Bkctl, uri: str, started: Started) -> None:
    assert bkctl("context", "add", "standalone", uri).code == 0
    result = bkctl("bookie", "start", "--standalone")
    assert f"ledger write -u {shlex.quote(started[0].metadata_uri)}\n" in result.err
    assert read_contexts().get("standalone").metadata_uri == uri


def test_a_lost_metadata_store_is_not_replaced_by_an_empty_one(
    bkctl: Bkctl, home: Path, started: Started
) -> None:
    assert bkctl("bookie", "start").code == 0
    for path in home.glob("metadata.db*"):
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    (home / "ledgers").mkdir()
    (home / "ledgers/0.log").touch()
    bkctl("bookie", "start")
    assert (len(started), (home / "metadata.db").exists()) == (2, False)


def test_a_data_directory_that_settings_cannot_name_is_rejected(
    bkctl: Bkctl, tmp_path: Path, started: Started, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "a,b"))
    result = bkctl("bookie", "start")
    assert (result.code, "XDG_DATA_HOME" in result.err, started) == (BookieExitCode.CONFIGURATION, True, [])
