"""A configuration file is rejected if it cannot work, and accepted if bkctl has generated it."""

from pathlib import Path

import pytest

from bkctl.cli.commands.generate.host import hosted_bookies
from bkctl.config.bookie import load_bookie_settings
from bkctl.doctor.configuration_file import check_file

GOOD = {
    "metadataServiceUri": "zk://b1:2181/ledgers",
    "journalDirectories": "/data/journal",
    "ledgerDirectories": "/data/ledgers",
    "bkctl.refuseStrangers": "true",
}
PROMETHEUS = "statsProviderClass=PrometheusMetricsProvider"


def write(directory, lines):
    keys = GOOD | dict(line.split("=", 1) for line in lines.split("|"))
    (directory / "bk.conf").write_text("".join(f"{key}={value}\n" for key, value in keys.items()))
    return directory / "bk.conf"


def findings(conf, state):
    return " ".join(
        f"{each.subject} {each.detail} {each.fix}" for each in check_file(conf) if each.state == state
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    "lines",
    [
        "bkctl.adminPort=3182|bookiePort=3182|bkctl.adminHost=0.0.0.0",
        "httpServerPort=3181|httpServerEnabled=true",
        f"prometheusStatsHttpPort=9|bkctl.adminPort=9|{PROMETHEUS}",
        "bookieId=a b",
        "advertisedAddress=b1:3181",
        "advertisedAddress=localhost",
        "advertisedAddress=2001:db8::1",
        'journalDirectories="/data/j"',
        "ledgerDirectories=/data/1,/data/1/",
        "tlsProviderFactoryClass=true",
        "bkctl.tlsRequired=true",
        "tlsClientAuthentication=true|tlsProviderFactoryClass=true|tlsKeyStore=key.pem",
        "httpServerTlsEnable=true|httpServerEnabled=true",
        "httpServerTlsEnable=true|httpServerEnabled=true|tlsKeyStore=key.pem|tlsEnabledProtocols=TLSv1",
        "bkctl.adminTokens=/no/such/file",
        "metadataServiceUri=b1:2181",
        "zkEnableSecurity=true",
        "bkctl.zookeeperUser=alice",
        "bkctl.zookeeperScheme=plain",
        "zookeeper.client.secure=true|zookeeper.ssl.enabledProtocols=TLSv1",
    ],
)
def test_a_conflict_is_a_problem_but_no_new_reason_to_refuse_a_start(tmp_path, lines):
    conf = write(tmp_path, lines)
    assert lines.partition("=")[0] in findings(conf, "problem")
    assert not load_bookie_settings(conf, {}).startup_errors


@pytest.mark.parametrize(
    "lines",
    [
        "ledgerDirectories=/data/1   # the new SSD",
        "ledgerDirectories=/data/1;/data/2",
        "ledgerDirectories=/data/1,~/data",
        "journalDirectories=$DATA/journal",
        "bkctl.adminToken='/etc/token'",
        "zkEnableSecurity=true|metadataServiceUri=sqlite:///data/m.db",
        "zookeeper.client.secure=true|metadataServiceUri=oxia://o:6648/bk",
        "bkctl.oxiaTls=true",
    ],
)
def test_a_likely_mistake_also_warns_at_the_start(tmp_path, lines):
    conf = write(tmp_path, lines)
    [warning] = load_bookie_settings(conf, {}).warnings
    assert lines.partition("=")[0] in warning
    assert warning in findings(conf, "warning")
    assert not findings(conf, "problem")


@pytest.mark.parametrize(
    "lines",
    [
        "bookiePort=0",
        "advertisedAddress=0.0.0.0",
        "useShortHostName=true",
        "dataIntegrityStampMissingCookies=true",
        "bkctl.acceptMissingDirectories=true",
        "bkctl.adminTokens=/tokens|bkctl.adminEnabled=false",
        "bkctl.openPaths=api/v1/bookie/state",
        "bkctl.scrubPeriodSeconds=60|bkctl.scrubEnabled=false",
        "compactionRateByBytes=5",
        "serverWriteBufferLowWaterMark=9999999",
        "repairedPlacementPolicyNotAdheringBookieEnabled=true",
        "auditorLedgerVerificationPercentage=5|auditorPeriodicCheckInterval=0",
    ],
)
def test_an_ineffective_key_is_a_warning(tmp_path, lines):
    found = check_file(write(tmp_path, lines))
    assert [(each.subject, each.state) for each in found] == [(lines.partition("=")[0], "warning")]


@pytest.mark.parametrize(
    "lines",
    [
        f"httpServerEnabled=true|httpServerPort=8000|{PROMETHEUS}",
        "httpServerPort=3181",
        "bkctl.adminPort=3181|listeningInterface=eth0",
        "ledgerDirectories=/data/disk#1,/data/journal,data/my ledgers",
        "bkctl.oxiaTls=true|metadataServiceUri=metadata-store:zk:b1:2181",
        "zkTimeout=5000|metadataServiceUri=sqlite:///data/m.db",
        "zkEnableSecurity=true|bkctl.zookeeperUser=a|bkctl.zookeeperPassword=prompt",
        "dbStorage_rocksDB_partitionedIndexAndFiltersEnabled=true",
    ],
)
def test_unusual_settings_that_work_are_accepted(tmp_path, monkeypatch, lines):
    monkeypatch.chdir("/")
    assert [each.state for each in check_file(write(tmp_path, lines))] == ["ok"]


def test_generated_files_are_accepted_until_the_shared_file_takes_their_port(tmp_path):
    shared = tmp_path / "shared.conf"
    shared.write_text("metadataServiceUri=zk://b1:2181/ledgers\nadvertisedAddress=b4\nbookiePort=3181\n")
    bookies = hosted_bookies(shared, [Path("/data/1"), Path("/data/2")], [])
    for each in bookies:
        each.conf.write_text(each.text)
    assert [check.state for each in bookies for check in check_file(each.conf)] == ["ok", "ok"]
    shared.write_text(shared.read_text() + "bkctl.adminPort=3182\n")
    for conf in (shared, *(each.conf for each in bookies)):
        assert "adminPort of bookie-3181.conf and bookiePort of bookie-3182.conf" in findings(conf, "problem")


def test_an_override_below_the_include_is_a_warning(tmp_path):
    conf = tmp_path / "own.conf"
    conf.write_text(f"include={write(tmp_path, 'bookiePort=3181')}\nbookiePort=3182\n")
    assert f"remove {conf}:2, or move it above the include" in findings(conf, "warning")


@pytest.mark.parametrize(
    ("value", "hint"), [('"3181"', "remove the quotes"), ("3181 # a", "put the comment")]
)
def test_a_rejected_number_names_the_cause(tmp_path, value, hint):
    assert hint in findings(write(tmp_path, f"bookiePort={value}"), "problem")
