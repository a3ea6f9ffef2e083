"""`bkctl bookie start` accepts the flags of `bookkeeper bookie`."""

from pathlib import Path

import pytest

from bkctl.config.bookie import BookieSettings
from tests.unit.cli.conftest import Bkctl


@pytest.fixture
def started(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> list[BookieSettings]:
    """Collect the settings of bookies instead of running them. The file `conf` is in the directory."""
    found: list[BookieSettings] = []

    def run_bookie(settings: BookieSettings, *_: object) -> int:
        found.append(settings)
        return 0

    monkeypatch.setattr("bkctl.daemon.run_bookie", run_bookie)
    monkeypatch.chdir(tmp_path)
    Path("conf").write_text("zkServers=a.invalid:1,b.invalid:2\nzkLedgersRootPath=/other\n")
    return found


@pytest.mark.parametrize(
    ("flags", "own"),
    [
        ("-withAutoRecovery", "--set autoRecoveryDaemonEnabled=true"),
        ("--withAutoRecovery -r", "--set autoRecoveryDaemonEnabled=true --force-read-only"),
        ("-readOnly", "--force-read-only"),
        ("-bookieport 4000 -hp 4001", "-p 4000 --set httpServerPort=4001"),
        ("--httpport 4001 -journal j", "--set httpServerPort=4001 -j j"),
        ("-ledgerdirs a b -indexdirs c d -p 1", "-l a -l b -i c -i d -p 1"),
        ("-l a b", "-l a -l b"),
    ],
)
def test_a_flag_has_the_effect_of_an_option(
    bkctl: Bkctl, started: list[BookieSettings], flags: str, own: str
) -> None:
    for words in (f"-conf conf {flags}", f"-c conf {own}", "-c conf"):
        assert bkctl("bookie", "start", *words.split()).code == 0
    assert started[0] == started[1] != started[2]


@pytest.mark.parametrize(
    ("flags", "ending"),
    [
        ("-z c.invalid:3,d.invalid:4", "://c.invalid:3;d.invalid:4/ledgers"),
        ("-zkledgerpath /new", "://a.invalid:1;b.invalid:2/new"),
        ("-m /new --zkserver c.invalid:3", "://c.invalid:3/new"),
    ],
)
def test_the_flags_for_zookeeper_replace_the_uri(
    bkctl: Bkctl, started: list[BookieSettings], flags: str, ending: str
) -> None:
    assert bkctl("bookie", "start", "-c", "conf", *flags.split()).code == 0
    assert started[0].metadata_uri.endswith(ending)


def test_the_value_of_an_option_is_not_a_flag(bkctl: Bkctl, started: list[BookieSettings]) -> None:
    assert bkctl("bookie", "start", "-c", "conf", "--bookie-id", "-r").code == 0
    assert (started[0].bookie_id, started[0].force_read_only) == ("-r", False)


@pytest.mark.parametrize(
    ("flags", "reason"), [("-hp", "'-hp' requires an argument"), ("-m /new", "no ZooKeeper servers")]
)
def test_incomplete_flags_are_usage_errors(
    bkctl: Bkctl, started: list[BookieSettings], flags: str, reason: str
) -> None:
    result = bkctl("bookie", "start", *flags.split())
    assert (result.code, reason in result.err, started) == (2, True, [])
