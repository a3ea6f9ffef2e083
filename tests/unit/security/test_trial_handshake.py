"""A bookie keeps a certificate that its client accepts, if the files change to one that it rejects."""

from itertools import count, product
from pathlib import Path

import pytest

from bkctl.admin.tls import http_tls_context
from bkctl.config.bookie import load_bookie_settings
from bkctl.security.tls import ReloadingContext, server_context
from bkctl.security.trial_handshake import check_handshake
from bkctl.server.requests.auth_setup import Credentials
from tests.support.certificates import Authority, authority

_CAS = {"old": authority(), "new": Authority("new")}


def _install(directory, ca, host, trusted):
    texts = _CAS[ca].write_pem(directory, host)
    Path(texts["tlsTrustStore"]).write_bytes(b"".join(_CAS[each].pem for each in trusted))
    return texts


@pytest.mark.parametrize("mutual", ["true", "false"])
@pytest.mark.parametrize(
    ("ca", "host", "trusted"), [*product(_CAS, ["b1", "b2"], [("old",), ("new",), ("old", "new")])]
)
def test_only_an_accepted_certificate_is_kept_instead_of_a_rejected_one(tmp_path, mutual, ca, host, trusted):
    texts = _install(tmp_path, "old", "b1", ["old"]) | {"tlsClientAuthentication": mutual}
    settings = load_bookie_settings(None, texts)
    keys = ReloadingContext.for_bookie(settings, count(step=settings.tls_refresh_s).__next__)
    Credentials(keys, None).guard_renewals(settings, "b1")
    first = keys.context

    _install(tmp_path, ca, host, trusted)
    is_kept = "old" in trusted and not (ca in trusted and host == "b1")
    assert (keys.context is first) == ("the client rejects the bookie at b1" in keys.fault) == is_kept

    _install(tmp_path, "new", "b1", ["old", "new"])
    assert (keys.certificate().issuer, keys.fault) == ("CN=new", "")


def test_an_unusable_store_of_the_client_does_not_prevent_a_renewal(tmp_path):
    texts = _install(tmp_path, "old", "b1", ["old"]) | {"clientTrustStore": str(tmp_path / "missing.pem")}
    settings = load_bookie_settings(None, texts)
    keys = ReloadingContext.for_bookie(settings, count(step=settings.tls_refresh_s).__next__)
    Credentials(keys, None).guard_renewals(settings, "b1")
    _install(tmp_path, "new", "b1", ["old"])
    assert keys.certificate().issuer == "CN=new"


@pytest.mark.parametrize(("store", "is_guarded"), [(None, True), ("bookie", True), ("separate", False)])
def test_https_follows_the_bookie_if_both_present_the_same_certificate(tmp_path, store, is_guarded):
    texts = _CAS["old"].write_pkcs12(tmp_path / "bookie", "b1") | {"httpServerTlsEnable": "true"}
    _CAS["old"].write_pkcs12(tmp_path / "separate", "b1")
    conf = tmp_path / "bookie.conf"
    conf.write_text("httpServerKeyStorePassword=secret\n")
    if store:
        texts["httpServerKeyStorePath"] = str(tmp_path / store / "keys.p12")
    settings = load_bookie_settings(conf, texts)
    keys = ReloadingContext.for_bookie(settings)
    Credentials(keys, None).guard_renewals(settings, "b1")
    https = http_tls_context(settings, keys)

    other_host = load_bookie_settings(None, _CAS["old"].write_pkcs12(tmp_path / "other", "b2"))
    assert bool(https.check_renewal(https.context, server_context(other_host))) == is_guarded


def test_the_advice_names_the_trust_store_that_the_client_uses(tmp_path):
    texts = _install(tmp_path, "new", "b1", ["old", "new"])
    own = {"clientTrustStore": _CAS["old"].trust(tmp_path / "own.pem")}
    assert "add that CA to clientTrustStore" in check_handshake(load_bookie_settings(None, texts | own), "b1")
