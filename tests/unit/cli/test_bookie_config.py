"""`bkctl bookie config`: what is not changed stays, and no bookie is left with a file that it cannot read."""

import os
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
import yaml

from bkctl.admin.rpc.service import AdminService
from bkctl.config.bookie import load_bookie_settings
from bkctl.errors import BadInputError, RefusedError
from bkctl.formats.properties import with_value
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.json_output import items
from tests.unit.cli.threaded_bookie import ThreadedBookie

pytestmark = pytest.mark.slow

FILE = """# the cluster
metadataServiceUri = zk://b1:2181/ledgers
journalDirectories=/data/journal
ledgerDirectories=/data/a,\\
  # a comment in between
  /data/b
gcWaitTime: 900000"""


@pytest.fixture
def conf(tmp_path: Path) -> Path:
    file = tmp_path / "bk_server.conf"
    file.write_text(FILE)
    return file


def run(bkctl: Bkctl, code: int, *words: str) -> list[dict[str, Any]]:
    return items(bkctl, "bookie", "config", *words, code=code)


# -- the format ----------------------------------------------------------------------------------


def test_only_the_line_of_the_key_changes() -> None:
    assert with_value(FILE, "gcWaitTime", "5") == FILE.replace("gcWaitTime: 900000", "gcWaitTime=5")
    assert with_value(FILE, "bookiePort", "1") == FILE + "\nbookiePort=1\n"
    assert with_value("a=1\r\nb=2\r\n", "a", "3") == "a=3\r\nb=2\r\n"
    assert with_value("a=1\r\n", "b", "3") == "a=1\r\nb=3\r\n"


def test_a_value_of_several_lines_is_replaced_whole() -> None:
    expected = FILE.partition("ledgerDirectories")[0] + "ledgerDirectories=/data/c\ngcWaitTime: 900000"
    assert with_value(FILE, "ledgerDirectories", "/data/c") == expected


def test_a_value_is_read_as_it_was_given(tmp_path: Path) -> None:
    file = tmp_path / "conf"
    file.write_text(with_value("", "bookieId", r"a\tb") + with_value("", "advertisedAddress", "=x y"))
    settings = load_bookie_settings(file, {})
    assert (settings.bookie_id, settings.advertised_address) == (r"a\tb", "=x y")


@pytest.mark.parametrize(("text", "value"), [("a=1\na=2\n", "3"), ("a=1\n", "3\nb=4")])
def test_what_would_be_ambiguous_is_refused(text: str, value: str) -> None:
    with pytest.raises(BadInputError):
        with_value(text, "a", value)


# -- the commands --------------------------------------------------------------------------------


def test_get_says_where_a_value_comes_from(bkctl: Bkctl, conf: Path) -> None:
    found = run(bkctl, 0, "get", "gcWaitTime", "logSizeLimit", "-c", str(conf))
    assert [(item["value"], item["origin"]) for item in found] == [
        ("900000", f"{conf}:7"),
        ("1073741824", "default"),
    ]
    assert found[0]["effect"].startswith("The interval in ms between garbage collections.")
    wrong = bkctl("bookie", "config", "get", "gcWaitTme")
    assert (wrong.code, "did you mean gcWaitTime?" in wrong.err) == (3, True)


def test_diff_shows_what_differs_and_exits_with_10(bkctl: Bkctl, conf: Path, tmp_path: Path) -> None:
    other = tmp_path / "other"
    other.write_text(FILE.replace("900000", "600000"))
    (item,) = run(bkctl, 10, "diff", "-c", str(conf), "--against", str(other))
    assert (item["key"], item["value"], item["other"]) == ("gcWaitTime", "900000", "600000")
    assert run(bkctl, 0, "diff", "-c", str(conf), "--against", str(conf)) == []


@pytest.mark.parametrize(
    ("line", "code", "check"),
    [
        ("bookiePort=3182", 0, "settings"),
        ("gcWaitTime=1000", 11, "twice"),
        ("gcWaitTme=5", 11, "no_effect"),
        ("journalSyncData=false", 11, "danger"),
        ("tlsProviderFactoryClass=x", 10, "refused"),
        ("bookiePort=x", 10, "settings"),
    ],
)
def test_lint_finds_what_is_wrong(bkctl: Bkctl, conf: Path, line: str, code: int, check: str) -> None:
    conf.write_text(f"{FILE}\n{line}\n")
    assert check in [item["check"] for item in run(bkctl, code, "lint", "-c", str(conf))]


def test_set_changes_a_file_and_keeps_its_mode_and_encoding(bkctl: Bkctl, conf: Path) -> None:
    conf.write_bytes("\ufeff# für alle\r\ngcWaitTime=900000\r\n".encode("utf-16-le"))
    conf.chmod(0o640)
    (item,) = run(bkctl, 0, "set", "gcWaitTime=800000", "-c", str(conf))
    assert item == {
        "key": "gcWaitTime",
        "before": "900000",
        "value": "800000",
        "automatic": False,
        "before_automatic": False,
    }
    assert conf.read_bytes().decode("utf-16") == "# für alle\r\ngcWaitTime=800000\r\n"
    assert conf.stat().st_mode & 0o777 == 0o640


@pytest.mark.parametrize(
    ("pair", "code", "said"),
    [
        ("gcWaitTime=soon", 2, "stays as it is"),
        ("gcWaitTme=5", 2, "did you mean gcWaitTime?"),
        ("journalSyncData=false", 4, "loses adds that were acknowledged"),
        ("journalDirectories=/other", 4, "a bookie's identity"),
        ("gcWaitTime", 2, "write KEY=VALUE"),
    ],
)
def test_set_leaves_the_file_as_it_is(bkctl: Bkctl, conf: Path, pair: str, code: int, said: str) -> None:
    result = bkctl("bookie", "config", "set", pair, "-c", str(conf), "--no-input")
    assert (result.code, said in result.err) == (code, True), result.err
    assert conf.read_text() == FILE
    assert [path.name for path in conf.parent.iterdir() if path.name.startswith(".")] == []


def test_set_repairs_a_broken_file(bkctl: Bkctl, conf: Path) -> None:
    conf.write_text(FILE.replace("900000", "soon"))
    assert run(bkctl, 0, "set", "gcWaitTime=700000", "-c", str(conf))[0]["value"] == "700000"


def test_set_does_not_touch_what_another_file_says(bkctl: Bkctl, conf: Path) -> None:
    (conf.parent / "more.conf").write_text("bookiePort=3182\n")
    conf.write_text(f"include=more.conf\n{FILE}\n")
    result = bkctl("bookie", "config", "set", "bookiePort=3183", "-c", str(conf))
    assert (result.code, "more.conf:1, which" in result.err) == (2, True), result.err


def test_get_warns_about_a_comment_in_a_value(bkctl: Bkctl, conf: Path) -> None:
    conf.write_text("ledgerDirectories=/data/1   # the new SSD")
    assert "the comment is part of the value" in bkctl("bookie", "config", "get", "-c", str(conf)).err


def test_lint_accepts_the_generated_file_of_a_pod(bkctl, conf, monkeypatch) -> None:
    documents = yaml.safe_load_all(bkctl("generate", "k8s").out)
    data = next(each["data"] for each in documents if each["kind"] == "ConfigMap")
    conf.write_text(data["bk_server.conf"])
    monkeypatch.setenv("POD_NAME", "bookie-0")
    monkeypatch.setenv("POD_NAMESPACE", "default")
    monkeypatch.setenv("BKCTL_METADATA_URI", data["metadata-uri"])
    assert [row["state"] for row in run(bkctl, 0, "lint", "-c", str(conf))] == ["ok"]


def test_a_port_conflict_needs_confirmation_and_fails_lint(bkctl: Bkctl, conf: Path) -> None:
    assert bkctl("bookie", "config", "set", "bkctl.adminPort=3181", "-c", str(conf)).code == 4
    run(bkctl, 0, "set", "bkctl.adminPort=3181", "-c", str(conf), "--yes")
    assert [row["subject"] for row in run(bkctl, 10, "lint", "-c", str(conf))] == ["bkctl.adminPort"]


def test_set_names_the_user_who_can_replace_the_file(bkctl, conf, monkeypatch):
    monkeypatch.setattr("os.access", lambda path, *_, **__: path != conf.parent)  # the tests may run as root
    refused = bkctl("bookie", "config", "set", "gcWaitTime=800000", "-c", str(conf))
    assert (refused.code, "as its owner, or as root" in refused.err) == (2, True)


def test_auto_leaves_a_file_that_apache_bookkeeper_can_read(bkctl: Bkctl, conf: Path) -> None:
    rows = run(bkctl, 0, "set", "gcWaitTime=auto", "compactionRate=auto", "-c", str(conf))
    assert [(row["before"], row["value"]) for row in rows] == [("900000", "auto"), ("auto", "auto")]
    assert conf.read_text() == FILE.replace("gcWaitTime", "# gcWaitTime")


@pytest.mark.slow
def test_scripts_get_the_number_of_an_automatic_setting(bkctl: Bkctl, conf: Path) -> None:
    key = "dbStorage_readAheadCacheMaxSizeMb"
    (row,) = run(bkctl, 0, "get", key)
    assert (row["value"], row["default"], row["automatic"]) == ("64", "64", True)
    assert bkctl("bookie", "config", "get", key, "--no-headers").out.split() == [key, "64", "default"]
    with patch("sys.stdout.isatty", return_value=True):
        assert "auto" in bkctl("bookie", "config", "get", key).out
    (row,) = run(bkctl, 0, "set", f"{key}=32", "-c", str(conf))
    assert (row["before"], row["before_automatic"], row["automatic"]) == ("64", True, False)
    (row,) = run(bkctl, 10, "diff", "-c", str(conf), "--filter", f"key={key}")
    assert (row["value"], row["other"], row["other_automatic"]) == ("32", "64", True)


def test_the_value_from_which_auto_starts_is_a_difference(bkctl: Bkctl, conf: Path) -> None:
    conf.write_text("compactionRate=1000\ngcWaitTime=Auto\n")
    (row,) = run(bkctl, 10, "diff", "-c", str(conf))
    assert (row["key"], row["value"], row["other"]) == ("compactionRate", "1000", "auto")


@pytest.mark.system
def test_an_earlier_release_is_described_correctly_and_needs_a_restart(bkctl, uri, tmp_path, monkeypatch):
    describe = AdminService.describe

    async def describe_as_before(service, request):
        description = await describe(service, request)
        description.version = "0.6.0"
        for setting in description.settings:
            setting.ClearField("automatic")
        return description

    async def reject(_service, _request):
        raise RefusedError("the service does not support this request")

    monkeypatch.setattr(AdminService, "describe", describe_as_before)
    monkeypatch.setattr(AdminService, "reload_config", reject)
    with ThreadedBookie(uri, tmp_path):
        keys = "compactionRate", "gcWaitTime", "dbStorage_readAheadCacheMaxSizeMb"
        rows = run(bkctl, 0, "get", *keys, "--bookie", "bookie-1", "-u", uri)
        assert [row["value"] for row in rows] == ["auto", "600000", "64"]
        (row,) = run(bkctl, 0, "get", "majorCompactionThreshold", "--bookie", "bookie-1", "-u", uri)
        assert (row["value"], row["automatic"]) == ("0.8", True)
        assert (
            "0.6.0, which reads its settings only"
            in bkctl("bookie", "config", "reload", "--all", "-u", uri).err
        )


def test_set_changes_only_a_line_that_overrides_the_included_one(bkctl: Bkctl, conf: Path) -> None:
    conf.with_name("shared").write_text("gcWaitTime=700000\nledgerDirectories=/c\nflushInterval=5000\n")
    conf.write_text(f"{FILE}\ninclude=shared\nflushInterval=6000\n")
    for value in ("800000", "auto"):
        assert run(bkctl, 0, "set", f"gcWaitTime={value}", "-c", str(conf))[0]["value"] == value
    for pair in ("ledgerDirectories=/d", "flushInterval=7000"):
        assert "name that file" in bkctl("bookie", "config", "set", pair, "-c", str(conf)).err


def test_a_reload_by_process_id_does_not_ignore_a_named_context(bkctl: Bkctl, tmp_path: Path) -> None:
    bkctl("context", "add", "prod", f"sqlite://{tmp_path}/metadata.db", "--read-only")
    result = bkctl("bookie", "config", "reload", "--pid", str(os.getpid()), "--context", "prod")
    assert (result.code, "--pid selects the process" in result.err) == (2, True)


@pytest.mark.parametrize(("line", "option"), [("", "-c"), ("bkctl.rightsFile={rights}", "--pid")])
def test_set_suggests_a_reload_that_the_permissions_allow(bkctl, conf, line, option):
    (rights := conf.with_name("rights")).write_text("role bookie: read, recover\n")
    conf.write_text(f"{FILE}\n{line.format(rights=rights)}\n")
    result = bkctl("bookie", "config", "set", "diskCheckInterval=5000", "-c", str(conf), "--yes")
    assert f"bookie config reload {option} " in result.err
