"""`bkctl disk`, and what other commands report about an offline directory."""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from bkctl.formats.small_files import LogMark
from tests.support.polling import eventually
from tests.unit.cli.conftest import Bkctl, Result
from tests.unit.cli.threaded_bookie import ThreadedBookie
from tests.unit.operations.sqlite_cluster import uri_in, write_ledger

pytestmark = pytest.mark.slow


class Site:
    """A cluster whose only bookie has two ledger directories. Ledger 0 is in the first."""

    def __init__(self, bkctl: Bkctl, root: Path) -> None:
        self.uri, self._bkctl = uri_in(root), bkctl
        self.first, self.second = (str(root / name) for name in ("first", "second"))
        assert self("cluster", "init").code == 0
        self.bookie = ThreadedBookie(self.uri, root, ledgerDirectories=f"{self.first},{self.second}")
        self.conf = root / "bookie.conf"
        self.conf.write_text(
            f"journalDirectories={root}/journal\nledgerDirectories={self.first},{self.second}\n"
        )
        assert self.bookie.call(write_ledger(self.uri, [b"entry"])) == 0

    def __call__(self, *arguments: str) -> Result:
        return self._bkctl(*arguments, "-u", self.uri)

    def directories(self) -> list[dict[str, Any]]:
        items: list[dict[str, Any]] = json.loads(self("disk", "list", "-o", "json").out)["items"]
        return items

    def states(self) -> list[str]:
        return [directory["state"] for directory in self.directories()]

    def take_first_offline(self) -> None:
        result = self("disk", "offline", "bookie-1", self.first, "--force", "--yes", "--reason", "it\nclicks")
        assert result.code == 0, result.err
        eventually(lambda: self.directories()[0]["released"])


@pytest.fixture
def site(bkctl: Bkctl, tmp_path: Path) -> Iterator[Site]:
    made = Site(bkctl, tmp_path)
    yield made
    made.bookie.end()


def test_offline_protects_the_last_replica_and_needs_confirmation(site: Site) -> None:
    result = site("disk", "offline", "bookie-1", site.first, "--yes")
    assert result.code == 4
    assert "entries would have no replica left (1)" in result.err
    assert "for example ledger 0" in result.err
    assert "no replica left" not in site("disk", "offline", "bookie-1", site.second, "--yes").err
    assert site("disk", "offline", "bookie-1", site.first, "--force").code == 4
    assert site("disk", "offline", "bookie-1", site.first, "--force", "--dry-run").out.startswith("dry run")
    result = site("disk", "offline", "bookie-1", "/elsewhere", "--force", "--dry-run")
    assert (result.code, site.first in result.err) == (2, True)
    assert site.states() == ["online", "online"]


def test_a_disk_is_replaced_and_health_follows(site: Site) -> None:
    def problem(code: str) -> Any:
        report = json.loads(site("health", "-o", "json").out)["items"]
        return next((each for each in report if each["code"] == code), None)

    site.take_first_offline()
    assert site.directories()[0]["reason"].startswith("an operator took it offline: it")
    found = eventually(
        lambda: (each := problem("DIRECTORY_OFFLINE")) and each["severity"] == "error" and each
    )
    assert "autorecovery is not running" in json.dumps(found)
    assert "bkctl autorecovery start" in json.dumps(found)
    assert "last ledger directory" in site("disk", "offline", "bookie-1", site.second, "--force", "--yes").err
    assert site("disk", "online", "bookie-1", site.first).code == 4
    shutil.rmtree(Path(site.first, "current"))
    assert site("disk", "online", "bookie-1", site.first, "--dry-run").out.startswith("dry run")
    assert site.states() == ["offline", "online"]
    assert site("disk", "online", "bookie-1", site.first).code == 0
    assert site.states() == ["restoring", "online"]
    eventually(lambda: problem("DIRECTORY_RESTORING") and not problem("DIRECTORY_OFFLINE"))
    assert "is not offline" in site("disk", "online", "bookie-1", site.first).err


def test_offline_tools_do_not_use_a_stale_directory(site: Site, bkctl: Bkctl) -> None:
    site.take_first_offline()
    site.bookie.call(site.bookie.server.stop())
    result = bkctl("journal", "replay", "-c", str(site.conf), "--yes")
    assert (result.code, "is offline" in result.err) == (4, True)
    assert "number 0 is offline" in bkctl("entrylog", "list", "-c", str(site.conf)).err
    assert bkctl("journal", "list", "-c", str(site.conf)).code == 0
    shutil.rmtree(site.first)
    checks = json.loads(bkctl("doctor", "disk", "-c", str(site.conf), "-o", "json").out)["items"]
    assert [each["check"] for each in checks if site.first in each["subject"]] == ["state"]


def test_health_reports_retained_journal_files_until_they_are_released(site: Site) -> None:
    server = site.bookie.server
    site.take_first_offline()
    site.bookie.call(server.directories.retention.retain(0, [LogMark(0, 0)]))
    assert site.bookie.call(server.directories.retention.release(server.deletions))
    assert f" for {site.first}" in site("health", "--filter", "code=JOURNAL_FILES_RETAINED", "-o", "json").out
    assert site("ledger", "delete", "0", "--confirm", "1").code == 0
    assert not site.bookie.call(server.directories.retention.release(server.deletions))
    assert "JOURNAL_FILES_RETAINED" not in site("health", "-o", "json").out


def test_online_names_the_next_steps_but_not_the_old_error(site: Site) -> None:
    site.take_first_offline()
    result = site("disk", "online", "bookie-1", site.first, "--keep-data")
    assert ("restoring" in result.out, "operator" in result.out) == (True, False)
    assert "bkctl gc release bookie-1" in result.err
    assert "--code DIRECTORY_RESTORING" in result.err
