"""`bkctl debug bundle`: all that helps, and no secret."""

import codecs
import json
import tarfile
from pathlib import Path

import pytest

from bkctl.cli.commands.debug import bundle
from bkctl.runtime.redaction import redact, secrets_in
from tests.support.cluster import Cluster
from tests.unit.cli.conftest import Bkctl


@pytest.mark.parametrize(
    "text",
    [
        "passwd=tr0ub4dor and more",
        'sasl.jaas.config=Login required username="a" password="tr0ub4dor";',
        "2026-01-31 INFO connected, password=tr0ub4dor, user=a",
        '{"token": "tr0ub4dor", "n": 1}',
        '{"key":"passwd","value":"tr0ub4dor","origin":"file"}',
        "started with -Dclient.secret=tr0ub4dor --verbose",
        "started with --admin-password tr0ub4dor",
        "zk://operator:tr0ub4dor@zk1:2181/ledgers",
        "Authorization: Bearer tr0ub4dor-tr0ub4dor",
        "-----BEGIN RSA PRIVATE KEY-----\ntr0ub4dor\n-----END RSA PRIVATE KEY-----",
    ],
)
def test_a_secret_is_hidden_however_it_is_written(text: str) -> None:
    assert "tr0ub4dor" not in redact(text)


@pytest.mark.parametrize(
    "text",
    [
        "tlsKeyStorePasswordPath=/etc/bookkeeper/password",
        "bkctl ledger read 0 --password-file /etc/pw",
        '{"password": null, "compass": "north", "bypass": 1}',
        "zk+hierarchical://b1:2181;b2:2181/ledgers",
        "journalDirectories=/data/journal",
        "saslJaasBookieSectionName=Bookie",
        "saslJaasClientAllowedIds=.*bookkeeper.*",
    ],
)
def test_values_that_are_not_secret_stay(text: str) -> None:
    assert redact(text) == text


def test_a_document_stays_one() -> None:
    document = {"items": [{"api_key": 'a"b', "credentials": "x y", "token": 7, "name": "b1:3181"}]}
    (item,) = json.loads(redact(json.dumps(document)))["items"]
    assert item == {"api_key": "(hidden)", "credentials": "(hidden)", "token": "(hidden)", "name": "b1:3181"}


def test_a_key_that_was_cut_off_is_hidden_too() -> None:
    cut = "dHIwdWI0ZG9y\n-----END PRIVATE KEY-----\nready\n"
    assert redact(cut) == "(hidden)\nready\n"


def test_a_secret_of_the_configuration_is_hidden_in_logs_too() -> None:
    known = secrets_in({"passwd": ["tr0ub4dor"], "port": ["3181"], "secret": ["no"]})
    assert redact("it said tr0ub4dor to 3181, no?", known) == "it said (hidden) to 3181, no?"


@pytest.mark.system
def test_the_bundle_has_what_helps_and_no_planted_secret(
    bkctl: Bkctl, uri: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bundle, "_OF_CLUSTER", ("cluster info",))  # each is a process of its own
    monkeypatch.setattr(bundle, "_OF_MACHINE", ("bookie files",))
    monkeypatch.setenv("CI_TOKEN", "tr0ub4dor-1")
    monkeypatch.setenv("SAID_ELSEWHERE", "tr0ub4dor-3")
    more = "passwd=tr0ub4dor-2\nhttpServerKeyStorePassword=${env:SAID_ELSEWHERE}\n"
    more += "#pluginLogin=tr0ub4dor-4\npluginLogin=user:tr0ub4dor-5\npin=4711\npin=0815\n"
    more += "httpServerTrustStorePassword : first\\\n   tr0ub4dor-6\nbookiePort=3182\n"
    (tmp_path / "more.conf").write_bytes(codecs.BOM_UTF16_LE + more.encode("utf-16-le"))
    conf, log, to = tmp_path / "bk_server.conf", tmp_path / "bookie.log", tmp_path / "bundle.tar.gz"
    for name in ("journal", "ledgers"):
        (tmp_path / name / "current").mkdir(parents=True)
    conf.write_text(
        f"include=more.conf\nmetadataServiceUri={uri}\n"
        f"journalDirectories={tmp_path}/journal\nledgerDirectories={tmp_path}/ledgers\n"
    )
    monkeypatch.setattr(bundle, "_FILE_BYTES_MAX", 5_000)
    told = (
        "beginning\n"
        + "x" * 6_000
        + "\nsent tr0ub4dor-1, tr0ub4dor-2, user:tr0ub4dor-5 and tr0ub4dor-3\nthe end\n"
    )
    log.write_bytes(told.encode("utf-16"))

    result = bkctl("debug", "bundle", "-c", str(conf), "--log", str(log), "--to", str(to), "-o", "json")
    assert result.code == 0, result.err
    assert to.stat().st_mode & 0o777 == 0o600
    with tarfile.open(to) as archive:
        files = {
            member.name.partition("/")[2]: file.read().decode()
            for member in archive
            if (file := archive.extractfile(member)) is not None
        }
    assert {"versions.json", "cluster-info.json", "bookie-files.json", "bundle.json"} <= files.keys()
    assert sorted(name for name in files if name.startswith("configuration/")) == [
        "configuration/0-bk_server.conf",
        "configuration/1-more.conf",
    ]
    assert files["logs/bookie.log"].endswith("sent (hidden), (hidden), (hidden) and (hidden)\nthe end\n")
    assert files["configuration/1-more.conf"].splitlines()[2:] == [
        *("", "pluginLogin=(hidden)", "pin=(hidden)", "pin=(hidden)"),
        *("httpServerTrustStorePassword=(hidden)", "", "bookiePort=3182"),
    ]
    assert "beginning" not in files["logs/bookie.log"]
    assert "tr0ub4dor" not in "".join(files.values())
    assert json.loads(files["cluster-info.json"])["items"][0]["metadata_uri"] == uri


@pytest.mark.system
def test_without_a_cluster_it_says_what_is_missing(bkctl: Bkctl, tmp_path: Path) -> None:
    to = tmp_path / "bundle.tar.gz"
    words = ("debug", "bundle", "--to", str(to), "-u", f"sqlite://{tmp_path}/none.db", "-o", "json")
    (item,) = json.loads(bkctl(*words).out)["items"]
    assert "the cluster" in item["missing"]
    again = bkctl(*words)
    assert (again.code, "exists already" in again.err) == (8, True)
    nowhere = bkctl("debug", "bundle", "--log", str(tmp_path / "no.log"))
    assert (nowhere.code, "no.log cannot be read" in nowhere.err) == (2, True)


@pytest.mark.system
def test_a_bookie_without_http_has_metrics_too(
    bkctl: Bkctl, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bundle, "_OF_CLUSTER", ())
    uri, file = f"sqlite://{tmp_path}/metadata.db", tmp_path / "bundle.tar.gz"
    with Cluster(tmp_path, 1, uri=uri):
        assert bkctl("debug", "bundle", "-u", uri, "--to", str(file)).code == 0
    with tarfile.open(file) as archive:
        (name,) = (name for name in archive.getnames() if name.endswith("/metrics/bookie-1.json"))
        metrics = json.load(archive.extractfile(name))
    assert metrics["uptime_s"] > 0
    assert metrics["journals"]


@pytest.mark.slow
def test_a_wrapped_value_and_an_inline_comment_are_hidden(bkctl: Bkctl, tmp_path: Path) -> None:
    conf, file = tmp_path / "bookie.conf", tmp_path / "bundle.tar.gz"
    conf.write_text("pluginKey=first\nWrappedTr0ub4dor==\nbookieId=b1 # was InlineTr0ub4dor\n#a=\\\nSEC1\n")
    assert bkctl("debug", "bundle", "-c", str(conf), "--to", str(file)).code == 9  # it has no cluster
    with tarfile.open(file) as archive:
        texts = [archive.extractfile(each).read() for each in archive if each.isfile()]
    assert (b"pluginKey" in b"".join(texts), b"Tr0ub4dor" in b"".join(texts)) == (True, False)
    assert b"SEC1=" not in b"".join(texts)
