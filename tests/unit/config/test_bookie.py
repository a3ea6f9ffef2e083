"""Configuration files are read as Apache BookKeeper reads them, and every bad value gives a clear error."""

import os
import pwd
from dataclasses import fields
from pathlib import Path
from types import SimpleNamespace

import pytest

from bkctl.config import upstream_keys
from bkctl.config.bookie import MIB, BookieSettings, load_bookie_settings
from bkctl.config.fields import nominal
from bkctl.errors import BadInputError
from bkctl.formats.cookie import encode, make_cookie
from tests.support.oxia_cluster import FROZEN_FAILOVER_S
from tests.unit.configuration_files import INCLUDED, READ_ALIKE

_FIELDS = {each.metadata["key"]: each.name for each in fields(BookieSettings) if each.metadata}


@pytest.mark.slow
@pytest.mark.parametrize("name", READ_ALIKE)
def test_a_file_is_read_as_java_reads_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    monkeypatch.setenv("BASE", "/elsewhere")
    content, expected = READ_ALIKE[name]
    (tmp_path / "extra.inc").write_text(INCLUDED)
    conf = tmp_path / "bk_server.conf"
    conf.write_bytes(content)
    settings, default = load_bookie_settings(conf, {}), BookieSettings()
    told = {key: getattr(settings, name) for key, name in _FIELDS.items()}
    changed = {
        key: list(value) if isinstance(value, tuple) else value
        for key, value in told.items()
        if value != getattr(default, _FIELDS[key])
    }
    changed.pop("dbStorage_writeCacheMaxSizeMb", None)  # grows with the directories
    assert changed == expected
    assert len(settings.warnings) == sum(
        mark in str(value) for value in expected.values() for mark in (" #", '"')
    )


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-32", "latin-1"])
def test_the_encoding_of_a_file_does_not_matter(tmp_path: Path, encoding: str) -> None:
    conf = tmp_path / "bk_server.conf"
    mark = "\ufeff" if encoding == "utf-16-be" else ""
    conf.write_bytes(f"{mark}bookiePort=4181\n# größer\nledgerDirectories=/größe\n".encode(encoding))
    settings = load_bookie_settings(conf, {})
    assert (settings.port, settings.ledger_directories, settings.warnings) == (4181, ("/größe",), ())


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("journalDirectories=${base}/j", r":2: '\$\{base\}' names no key that is set"),
        ("journalDirectories=${env:NO_SUCH_VARIABLE}/j", ":2: .*names no variable"),
        ("journalDirectories=${sys:user.home}/j", ":2: .*write the value itself"),
        ("journalDirectories=$${x}/j", ":2: .*cannot be escaped"),
        ("journalDirectories=${x/j", ":2: .*not closed"),
        ("x=${y}\ny=${x}\njournalDirectories=${x}/j", "are circular"),
        ("include=nowhere.inc", ":2: .*nowhere.inc: No such file"),
        ("include=bk_server.conf", "include each other"),
        ("bookieId=\\u12", ": line 2: malformed"),
    ],
)
def test_what_could_put_data_in_the_wrong_place_is_refused(tmp_path: Path, text: str, message: str) -> None:
    conf = tmp_path / "bk_server.conf"
    conf.write_text(f"\n{text}\n")
    with pytest.raises(BadInputError, match=message) as caught:
        load_bookie_settings(conf, {})
    assert "\n" not in str(caught.value)


def test_references_of_keys_that_say_nothing_here_are_left_alone(tmp_path: Path) -> None:
    conf = tmp_path / "bk_server.conf"
    conf.write_text("storage.range.store.dirs=${nowhere}/x\n")
    assert load_bookie_settings(conf, {}).warnings == ()


def test_a_file_then_overrides(tmp_path: Path) -> None:
    conf = tmp_path / "bk_server.conf"
    conf.write_text("bookiePort=4000\njournalDirectory=/j\nledgerDirectories=/l1,/l2\n")
    settings = load_bookie_settings(conf, {"bookiePort": "5000"})
    assert settings.port == 5000
    assert settings.journal_directories == ("/j",)
    assert settings.ledger_directories == ("/l1", "/l2")
    assert settings.warnings == ()


def test_defaults_match_the_java_ones() -> None:
    settings = BookieSettings()
    assert (settings.port, settings.frame_bytes_max, settings.journal_backups_max) == (3181, 5 << 20, 5)


@pytest.mark.parametrize(
    ("overrides", "mib"),
    [
        ({}, 24),
        ({"ledgerDirectories": "/a,/b,/c"}, 72),
        ({"nettyMaxFrameSizeBytes": str(20 * MIB)}, 80),
        ({"ledgerDirectories": "/a,/b,/c", "dbStorage_writeCacheMaxSizeMb": "8"}, 8),
    ],
)
def test_the_write_cache_of_every_ledger_directory_fits_the_largest_entries(
    overrides: dict[str, str], mib: int
) -> None:
    assert nominal(load_bookie_settings(None, overrides).write_cache_mib) == mib


def test_an_unknown_key_is_a_warning_with_the_nearest_known_one(tmp_path: Path) -> None:
    conf = tmp_path / "c.conf"
    conf.write_text("bookieprot=1\n\nauditorPeriodicCheckInterval=5\nstorageserver.grpc.port=4181\n")
    settings = load_bookie_settings(conf, {})
    assert settings.warnings == (f"{conf}:1: unknown key bookieprot is ignored; did you mean bookiePort?",)


@pytest.mark.parametrize("text", ["0.96", "0.96f", "0.96D", "9.6e-1", "+.96"])
def test_fractions_are_read_as_java_reads_them(text: str) -> None:
    assert load_bookie_settings(None, {"diskUsageThreshold": text}).disk_usage_max == 0.96


@pytest.mark.parametrize(
    ("overrides", "message"),
    [
        ({"bookiePort": "many"}, "bookiePort needs a whole number"),
        ({"bookiePort": "70000"}, "outside 0 to 65535"),
        ({"journalSyncData": "perhaps"}, "true or false"),
        ({"ledgerDirectories": "/a,/b", "indexDirectories": "/i"}, "as many directories"),
        ({"ledgerDirectories": "/a,/a"}, "listed twice"),
        ({"diskUsageThreshold": "0.5"}, "diskUsageWarnThreshold"),
        ({"diskUsageThreshold": "NaN"}, "a number"),
        ({"journalAlignmentSize": "700"}, "multiple of 512"),
    ],
)
def test_a_bad_value_is_one_line(overrides: dict[str, str], message: str) -> None:
    with pytest.raises(BadInputError, match=message) as caught:
        load_bookie_settings(None, overrides)
    assert "\n" not in str(caught.value)


@pytest.mark.parametrize(
    ("key", "value", "reason"),
    [
        ("tlsProviderFactoryClass", "x", "TLSContextFactory is supported"),
        ("zookeeper.ssl.crl", "true", "certificate revocation lists"),
        ("disableServerSocketBind", "true", "always listens"),
        ("permittedStartupUsers", "nobody-here,somebody-else", "nobody-here"),
    ],
)
def test_unsupported_protection_prevents_a_start_but_not_offline_inspection(
    key: str, value: str, reason: str
) -> None:
    settings = load_bookie_settings(None, {key: value, "bookiePort": "3182"})
    [refusal] = settings.startup_errors
    assert key in refusal
    assert reason in refusal
    assert settings.port == 3182
    assert load_bookie_settings(None, {key: ""}).startup_errors == ()
    if value in ("true", "yes"):
        assert load_bookie_settings(None, {key: "false"}).startup_errors == ()


def test_a_permitted_user_can_start_a_bookie(monkeypatch: pytest.MonkeyPatch) -> None:
    def errors(users: str) -> tuple[str, ...]:
        return load_bookie_settings(None, {"permittedStartupUsers": users}).startup_errors

    users = {os.geteuid(): SimpleNamespace(pw_name="me")}
    monkeypatch.setattr(pwd, "getpwuid", users.__getitem__)
    assert errors("somebody-else, me") == ()

    users.clear()  # as in a container whose user has no name
    assert errors(f"somebody-else, {os.geteuid()}") == ()
    assert errors("somebody-else, me") != ()


def test_what_a_bookie_does_without_is_a_warning() -> None:
    settings = load_bookie_settings(None, {"extraServerComponents": "a.B", "localScrubInterval": "0"})
    [warning] = settings.warnings
    assert "extraServerComponents=a.B: components of Apache BookKeeper do not run" in warning
    assert settings.startup_errors == ()


def test_each_key_stands_in_one_list() -> None:
    lists = [
        _FIELDS.keys(),
        upstream_keys.AUXILIARY,
        upstream_keys.REJECTED.keys(),
        upstream_keys.UNSUPPORTED.keys(),
    ]
    lists.append(upstream_keys.WITHOUT_EFFECT)
    assert sum(map(len, lists)) == len(set().union(*lists))


def test_an_unreadable_file_is_named(tmp_path: Path) -> None:
    with pytest.raises(BadInputError, match=r"nowhere\.conf.*-c"):
        load_bookie_settings(tmp_path / "nowhere.conf", {})


def test_the_default_session_on_oxia_outlasts_the_replacement_of_a_frozen_leader() -> None:
    def timeout_ms(uri: str, **more: str) -> int:
        return load_bookie_settings(None, {"metadataServiceUri": uri, **more}).zk_timeout_ms

    assert timeout_ms("metadata-store:oxia://oxia:6648/bk") == 30_000 > 2_000 * FROZEN_FAILOVER_S
    assert timeout_ms("oxia://oxia:6648/bk", zkTimeout="10000") == 10_000
    assert timeout_ms("metadata-store:zk:host:2181") == timeout_ms("oxia://no-port") == 10_000


def test_the_uri_is_composed_from_zk_servers() -> None:
    settings = load_bookie_settings(None, {"zkServers": "a:1,b:2", "zkLedgersRootPath": "/x"})
    assert settings.metadata_uri == "zk+null://a:1;b:2/x"


@pytest.mark.parametrize(
    ("text", "place"),
    [
        ("journalDirectories={new}\njournalDirectory={old}\n", "old"),
        ("journalDirectories={new}\njournalDirectories={old}\n", "old"),
        ("base={new}\njournalDirectories=${{base}}/j\n", "${base}/j"),
        ("journalDirectories=${{nowhere}}/j\n", "${nowhere}/j"),
    ],
)
def test_a_bookie_keeps_the_disks_that_it_has(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, text: str, place: str
) -> None:
    """An earlier reading of the file chose them."""
    monkeypatch.chdir(tmp_path)
    conf = tmp_path / "bk_server.conf"
    conf.write_text(
        f"bookiePort=1\nbookiePort=4000\n{text.format(new='new', old='old')}ledgerDirectories=l\n"
    )
    if "nowhere" not in text:
        assert load_bookie_settings(conf, {}).journal_directories != (place,)
    Path(place, "current").mkdir(parents=True)
    stored = make_cookie("b:4000", [place], ["l"])
    Path(place, "current/VERSION").write_bytes(encode(stored))
    settings = load_bookie_settings(conf, {})
    assert (settings.journal_directories, settings.port) == ((place,), 4000)
    assert [
        f": the bookie keeps {value} to match its cookie" in w
        for value, w in zip((place, 4000), settings.warnings[-2:], strict=True)
    ] == [True] * 2
    assert load_bookie_settings(conf, {"journalDirectories": "x", "bookiePort": "2"}).journal_directories == (
        "x",
    )
