"""A bookie with relative directories, operated from other working directories and through its launcher."""

import json
import shutil
from pathlib import Path

import pytest

from bkctl.errors import NotFoundError
from bkctl.operations import BlockingBookKeeperAdmin
from tests.support.installation import BKCTL, DIRECTORIES, Installation, run_in
from tests.support.ports import free_port

_FORMAT = ("shell", "bookieformat", "-nonInteractive", "-force", "-deleteCookie")


@pytest.fixture
def site(tmp_path: Path) -> Installation:
    found = Installation(tmp_path, f"sqlite://{tmp_path}/metadata.db")
    assert run_in(tmp_path, *BKCTL, "cluster", "init", "-u", found.uri).returncode == 0
    found.generate_launcher()
    return found


@pytest.fixture
def used(site: Installation) -> Installation:
    """Return an installation whose bookie has run once, started as the daemon script does."""
    with site.serving(site.elsewhere, site.launcher, "bookie", ""):
        pass
    assert all((site.home / name / "current/VERSION").exists() for name in DIRECTORIES)
    return site


def has_cookie(site: Installation) -> bool:
    return run_in(site.home, *BKCTL, "cookie", "show", site.bookie_id, "-u", site.uri).returncode == 0


def doctor(site: Installation, directory: Path, *areas: str) -> dict[str, dict[str, str]]:
    done = run_in(directory, *BKCTL, "doctor", *areas, "-c", site.conf, "-o", "jsonl", "-q")
    rows = [json.loads(line) for line in done.stdout.splitlines() if line.startswith("{")]
    return {row["check"]: row for row in rows}


def test_commands_beside_the_configuration_name_the_data_and_change_nothing(used: Installation) -> None:
    here = used.conf.parent
    for words in (
        "bookie start", "bookie start --accept-empty", "bookie start --accept-missing", "bookie init",
        "cookie diff", "index verify", "bookie expand", f"cookie rename {used.bookie_id} other",
        "doctor disk", "doctor cookie",
        f"bookie format --delete-cookie --accept-loss --confirm {used.bookie_id}",
        f"bookie layout rollback --confirm {used.bookie_id}",
    ):  # fmt: skip
        done = run_in(here, *BKCTL, *words.split(), "-c", used.conf.name)
        assert done.returncode != 0, words
        assert f"no bookie data in {here / DIRECTORIES[0]}" in done.stdout, words
        assert f"the data is in {used.home / DIRECTORIES[0]}" in done.stdout, words
        assert "--accept-empty" not in done.stdout, words
        assert "not in use yet" not in done.stdout, words
    assert [*here.iterdir()] == [used.conf]
    assert has_cookie(used)


def test_the_library_names_the_data_before_a_rename(used: Installation, monkeypatch) -> None:
    monkeypatch.chdir(used.elsewhere)
    with BlockingBookKeeperAdmin(used.uri) as admin, pytest.raises(NotFoundError, match="the data is in"):
        admin.plan_rename(used.bookie_id, "other", used.conf)


def test_empty_directories_from_an_earlier_mistake_do_not_count_as_the_data(used: Installation) -> None:
    for name in DIRECTORIES:
        (used.elsewhere / name / "current").mkdir(parents=True)
    for words in (_FORMAT[1:], ("updatecookie", "-d", "force"), ("listfilesondisc", "-txn")):
        done = run_in(used.elsewhere, *BKCTL, "shell", "-conf", used.conf, *words)
        assert done.returncode != 0, words
        assert f"run the command in {used.home}" in done.stdout
    assert has_cookie(used)


def test_doctor_recognizes_the_running_bookie_from_another_directory(site: Installation) -> None:
    assert doctor(site, site.home, "disk")["working_directory"]["state"] == "info"
    with site.serving(site.home, *BKCTL, "bookie", "start", "-c", site.conf):
        found = doctor(site, site.elsewhere, "net", "disk")
        assert (found["port"]["state"], found["working_directory"]["state"]) == ("ok", "problem")
        second = run_in(site.elsewhere, *BKCTL, "bookie", "start", "-c", site.conf)
        assert f"run the command in {site.home}" in second.stdout
    assert "working_directory" not in doctor(site, site.home, "disk")


def test_data_far_from_the_configuration_is_not_given_up_either(used: Installation, tmp_path: Path) -> None:
    (tmp_path / "etc/bookkeeper").mkdir(parents=True)
    used.conf = used.conf.rename(tmp_path / "etc/bookkeeper/bookkeeper.conf")
    for words in ("bookie start", "cookie diff"):
        text = run_in(used.elsewhere, *BKCTL, *words.split(), "-c", used.conf).stdout
        assert text.index(str(used.elsewhere / DIRECTORIES[0])) < text.index("--accept-empty")
        assert text.index("working directory") < text.index("--accept-empty")
    assert doctor(used, used.elsewhere, "disk")["working_directory"]["state"] == "problem"
    done = run_in(used.elsewhere, *BKCTL, "shell", "-conf", used.conf, *_FORMAT[1:])
    assert done.returncode != 0
    assert "BK_HOME=." in done.stdout
    assert (has_cookie(used), [*used.elsewhere.iterdir()]) == (True, [])
    for name in DIRECTORIES:
        (used.elsewhere / name).mkdir(parents=True)
    for words in (
        ("shell", "-conf", used.conf, *_FORMAT[1:]),
        ("shell", "-conf", used.conf, "updatecookie", "-d", "force"),
        ("bookie", "format", "-c", used.conf, "--confirm", used.bookie_id),
        ("bookie", "format", "-c", used.conf, "--delete-cookie", "--confirm", used.bookie_id),
        ("index", "verify", "-c", used.conf),
    ):
        done = run_in(used.elsewhere, *BKCTL, *words)
        assert (done.returncode != 0, "found no bookie data" in done.stdout) == (True, True), words
    assert has_cookie(used)
    confirmed = run_in(used.elsewhere, "env", "BK_HOME=.", *BKCTL, "shell", "-conf", used.conf, *_FORMAT[1:])
    assert (confirmed.returncode, has_cookie(used)) == (0, False)


def test_a_replaced_disk_is_still_accepted_and_formatted(used: Installation) -> None:
    start = (*BKCTL, "bookie", "start", "-c", "conf/bookkeeper.conf")
    shutil.rmtree(used.home / "data")
    assert "--accept-empty" in run_in(used.home, *start).stdout
    assert not (used.home / "data").exists()
    with used.serving(used.home, *start, "--accept-empty"):
        pass
    shutil.rmtree(used.home / "data")
    assert run_in(used.elsewhere, used.launcher, *_FORMAT).returncode == 0
    assert not has_cookie(used)


def test_another_bookie_may_share_the_configuration_from_its_own_directory(used: Installation) -> None:
    with used.serving(used.elsewhere, *BKCTL, "bookie", "start", "-c", used.conf, "-p", free_port()):
        assert (used.elsewhere / DIRECTORIES[1] / "current/VERSION").exists()


@pytest.mark.parametrize("conf_directory", ["the installation/conf", "etc/bookkeeper"])
def test_a_format_in_the_directory_of_another_bookie_deletes_nothing(
    used: Installation, tmp_path: Path, conf_directory: str
) -> None:
    (tmp_path / conf_directory).mkdir(parents=True, exist_ok=True)
    conf, port = used.conf.rename(tmp_path / conf_directory / used.conf.name), free_port()
    with used.serving(used.elsewhere, *BKCTL, "bookie", "start", "-c", conf, "-p", port):
        pass
    for words in (_FORMAT[1:], ("updatecookie", "-d", "force")):
        done = run_in(used.elsewhere, *BKCTL, "shell", "-conf", conf, *words)
        assert done.returncode != 0, words
        assert f"found the data of 127.0.0.1:{port} in {used.elsewhere}" in done.stdout
    assert all((used.elsewhere / name / "current/VERSION").exists() for name in DIRECTORIES)
    assert has_cookie(used)


@pytest.mark.parametrize("is_linked", [False, True])
def test_the_launcher_formats_the_installation_from_any_directory(
    used: Installation, is_linked: bool
) -> None:
    (link := used.elsewhere / "bookkeeper").symlink_to(used.launcher)
    assert run_in(used.elsewhere, link if is_linked else used.launcher, *_FORMAT).returncode == 0
    assert [path for name in DIRECTORIES for path in (used.home / name).iterdir()] == []
    assert not has_cookie(used)


def test_the_launcher_reads_bkenv_and_splits_joined_arguments(site: Installation) -> None:
    site.conf.rename(site.conf.with_name("other.conf"))
    (site.home / "conf/bkenv.sh").write_text(
        "set -u\n"
        '[[ $BK_CONFDIR =~ (.*) ]] && BOOKIE_CONF="${BASH_REMATCH[1]}/other.conf"\n'  # Pulsar's needs bash
        'BOOKIE_EXTRA_OPTS="-Dorg.apache.bookkeeper.conf.readsystemproperties=true -DbookieId=from-bkenv"\n'
    )
    port = free_port()
    with site.serving(site.elsewhere, site.launcher, "bookie", f" -bookieport {port} -readOnly") as output:
        assert f"ready from-bkenv at 127.0.0.1:{port}" in output
        assert "from-bkenv" in run_in(site.elsewhere, site.launcher, "shell", "listbookies -ro", "").stdout


def test_the_launcher_follows_the_installations_product(site: Installation) -> None:
    assert "[main]" in run_in(site.elsewhere, site.launcher, "shell", "whatisinstanceid").stdout
    site.conf.rename(site.conf.with_name("bk_server.conf"))
    done = run_in(site.elsewhere, site.launcher, "shell", "whatisinstanceid")
    assert (done.returncode, "[main]" in done.stdout) == (0, False)


def test_the_launcher_leaves_other_commands_to_the_original(site: Installation) -> None:
    original = site.launcher.with_name("bookkeeper.apache")
    shutil.copy(site.launcher, original)  # after a repeated rename, which must not cause a loop
    assert "has no command 'zookeeper'" in run_in(site.elsewhere, site.launcher, "zookeeper").stdout
    original.write_text('#!/bin/sh\necho "original: $*"\n')
    assert run_in(site.elsewhere, site.launcher, "zookeeper", "x").stdout == "original: zookeeper x\n"
