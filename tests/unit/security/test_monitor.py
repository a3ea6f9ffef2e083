"""A bookie reports all its certificates, and repeats the check of its internal client after a reload."""

import time
from dataclasses import replace
from pathlib import Path

import pytest

from bkctl.admin.rpc.stats import _security
from bkctl.admin.v1 import admin_pb2 as pb
from bkctl.client.config_check import own_client_warning
from bkctl.config.bookie import load_bookie_settings
from bkctl.doctor.check import CheckState
from bkctl.doctor.tls import check_other_certificates
from bkctl.monitoring.sources.rpc import statistics_of
from bkctl.security.monitor import SecurityMonitor
from bkctl.security.tls import bookie_tls_context
from tests.support.certificates import Authority, authority


def _reported(monitor):
    return statistics_of(pb.Stats(**_security(monitor)), version="", rates=False)


def test_a_ca_that_is_renewed_with_a_new_key_is_reported_until_it_is_corrected(tmp_path, caplog):
    settings = load_bookie_settings(None, authority().write_pem(tmp_path))
    monitor = SecurityMonitor(
        settings, bookie_tls_context(settings), lambda: own_client_warning(settings, "")
    )
    store, renewed = Path(settings.tls_trust_store), Authority().pem
    assert _reported(monitor).internal_client_fault == ""
    for content in (renewed * 2, b"unusable"):
        store.write_bytes(content)
        assert "the client rejects the bookie" in _reported(monitor).internal_client_fault
    assert caplog.text.count("the client rejects the bookie") == 1
    store.write_bytes(authority().pem)
    assert _reported(monitor).internal_client_fault == ""


@pytest.mark.parametrize(
    ("purpose", "field", "switches"),
    [
        ("ZooKeeper", "zk_key_store", ["zk_tls"]),
        ("Oxia", "oxia_key_store", []),
        ("HTTPS", "http_key_store", ["http_tls"]),
        ("other bookies", "client_key_store", ["tls", "tls_client_authentication"]),
    ],
)
def test_each_key_store_is_reported_with_its_chain_and_its_renewal(tmp_path, purpose, field, switches):
    store, now_s, now_ms = tmp_path / "store.pem", [0.0], time.time() * 1000

    def issue(**dates):
        texts = authority().write_pem(tmp_path, **dates)
        parts = [Path(texts[key]).read_bytes() for key in ("tlsKeyStore", "tlsCertificatePath")]
        store.write_bytes(b"".join([*parts, authority().pem]))

    issue(days=1, began_days_ago=90)
    settings = replace(load_bookie_settings(None, {}), **{field: str(store)}, **dict.fromkeys(switches, True))
    monitor = SecurityMonitor(settings, None, str, lambda: now_s[0])
    leaf, issuer = _reported(monitor).other_certificates
    assert leaf.name == f"certificate for {purpose}"
    assert leaf.due_ms < now_ms < issuer.due_ms
    assert [c.state for c in check_other_certificates(settings, now_ms)] == [
        CheckState.WARNING,
        CheckState.OK,
    ]
    store.write_bytes(b"unusable")
    now_s[0] += 3600
    assert _reported(monitor).other_certificates[0].fault
    issue(days=90)
    now_s[0] += 3600
    assert _reported(monitor).other_certificates[0].due_ms > now_ms
