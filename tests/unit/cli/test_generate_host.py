"""`bkctl generate systemd --data`: several bookies of one host share nothing but their settings."""

import socket
from pathlib import Path

import pytest

from bkctl.config.bookie import load_bookie_settings
from tests.unit.cli.conftest import Bkctl

TWO = ("--data", "/data/1", "--data", "/data/2")


def shared_file(directory: Path, *lines: str) -> str:
    (directory / "shared.conf").write_text("".join(f"{line}\n" for line in lines))
    return str(directory / "shared.conf")


def test_each_bookie_gets_its_own_ports_directories_and_unit(bkctl: Bkctl, tmp_path: Path) -> None:
    conf = shared_file(tmp_path, "bookiePort=4000", "prometheusStatsHttpPort=9000", "flushInterval=77")
    made = bkctl("generate", "systemd", "-c", conf, *TWO, "--to", str(tmp_path))
    assert made.code == 0
    assert not (tmp_path / "bookie.service").exists()
    assert f"autorecovery start -c {conf}\n" in (tmp_path / "autorecovery.service").read_text()
    for number in (0, 1):
        own, data = tmp_path / f"bookie-{4000 + number}.conf", f"/data/{number + 1}"
        settings = load_bookie_settings(own, {})
        ports = settings.port, settings.http_port, settings.prometheus_port, settings.admin_port
        assert ports == (4000 + number, 8080 + number, 9000 + number, 0)
        assert settings.journal_directories == (f"{data}/journal",)
        assert settings.ledger_directories == (f"{data}/ledgers",)
        assert (settings.flush_interval_ms, settings.warnings) == (77, ())
        unit = own.with_suffix(".service").read_text()
        assert f"bookie start -c {own}\n" in unit
        assert f"RequiresMountsFor={data}/journal {data}/ledgers\n" in unit


@pytest.mark.parametrize(
    ("lines", "host"),
    [
        ([], socket.gethostname()),
        (["advertisedAddress=b1"], "b1"),
        (["advertisedAddress=b", "bkctl.host=m"], "m"),
    ],
)
def test_the_bookies_declare_their_host(bkctl: Bkctl, tmp_path: Path, lines: list[str], host: str) -> None:
    conf = shared_file(tmp_path, *lines)
    made = bkctl(
        "generate", "systemd", "bookie-3182.conf", "-c", conf, *TWO, "--journal=/j1", "--journal=/j2"
    )
    assert {f"bkctl.host={host}", "journalDirectories=/j2/journal"} <= set(made.out.splitlines())


def test_files_in_another_directory_come_with_a_note(bkctl: Bkctl, tmp_path: Path) -> None:
    made = bkctl("generate", "systemd", "-c", shared_file(tmp_path), *TWO, "--to", str(tmp_path / "staged"))
    assert f"install the .conf files in {tmp_path}," in made.err


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "arguments", "message"),
    [
        ("bookieId=one", TWO, "shared.conf:1: several bookies cannot share bookieId"),
        ("journalDirectory=/j", TWO, "cannot share journalDirectories"),
        ("indexDirectories=/i", TWO, "cannot share indexDirectories"),
        ("bookiePort=0", TWO, "set the first bookie's port"),
        ("bookiePort=65535", TWO, "leaves no ports for 2 bookies"),
        ("bkctl.adminPort=3182", TWO, "set bookiePort and bkctl.adminPort at least 2 apart"),
        ("bkctl.host=a b", TWO, "is not a host name"),
        ("", (*TWO, "--journal", "/j"), "as often as --data"),
        ("", ("--journal", "/j"), "--journal needs --data"),
        ("", (*TWO, "--data", "/data/2/../1"), "overlap"),
        ("", (*TWO, "--data", "/data/1/ledgers/x"), "overlap"),
        ("", ("--data", "/a,b"), "cannot use the directory"),
    ],
)
def test_bookies_that_would_collide_are_rejected(
    bkctl: Bkctl, tmp_path: Path, line: str, arguments: tuple[str, ...], message: str
) -> None:
    conf = shared_file(tmp_path, line)
    made = bkctl("generate", "systemd", "-c", conf, *arguments, "--to", str(tmp_path / "units"))
    assert made.code == 2
    assert message in " ".join(made.err.split())
    assert not (tmp_path / "units").exists()
