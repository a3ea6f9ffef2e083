"""Java's settings for TLS become contexts; files that cannot be used are refused with one clear line."""

import ssl
import tempfile
import time
from dataclasses import replace
from pathlib import Path

import pytest

from bkctl.errors import BadInputError
from bkctl.security.certificate import DAY_MS, CertificateInfo
from bkctl.security.tls import ReloadingContext, client_context, server_context
from tests.support.certificates import LOCAL, Authority, authority
from tests.support.polling import eventually
from tests.support.tls import settings_of, shake_hands


def test_both_sides_read_pem_and_pkcs12(tmp_path: Path) -> None:
    stores = {
        "pem": authority().write_pem(tmp_path / "pem"),
        "locked pem": authority().write_pem(tmp_path / "locked", password="secret"),
        "pkcs12": authority().write_pkcs12(tmp_path / "pkcs12"),
    }
    for texts in stores.values():
        settings = settings_of(texts, tlsClientAuthentication="true")
        session = shake_hands(server_context(settings), client_context(settings))
        assert session.version() == "TLSv1.3"
        assert session.getpeercert()["subjectAltName"] == (("DNS", LOCAL[0]), ("IP Address", LOCAL[1]))


def test_a_key_is_not_written_to_a_temporary_directory(tmp_path, monkeypatch):
    settings = settings_of(authority().write_pkcs12(tmp_path))
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    assert shake_hands(server_context(settings), client_context(settings)).version() == "TLSv1.3"


def test_a_client_verifies_the_host_name_unless_that_is_disabled(tmp_path: Path) -> None:
    settings = settings_of(authority().write_pem(tmp_path, "b1.example.com"))
    with pytest.raises(ssl.SSLCertVerificationError, match="Hostname mismatch"):
        shake_hands(server_context(settings), client_context(settings))
    careless = replace(settings, tls_verify_host=False)
    shake_hands(server_context(settings), client_context(careless))


@pytest.mark.parametrize(
    ("protocols", "suites", "agreed"),
    [
        ("TLSv1.2", "", "TLSv1.2"),
        ("TLSv1.3,TLSv1.2", "", "TLSv1.3"),
        ("", "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", "ECDHE-ECDSA-AES128-GCM-SHA256"),
        ("", "TLS_AES_256_GCM_SHA384,TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384"),
        ("", "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256", "ECDHE-ECDSA-CHACHA20-POLY1305"),
    ],
)
def test_versions_and_cipher_suites_have_their_java_names(
    tmp_path: Path, protocols: str, suites: str, agreed: str
) -> None:
    settings = settings_of(
        authority().write_pem(tmp_path), tlsEnabledProtocols=protocols, tlsEnabledCipherSuites=suites
    )
    usual = replace(settings, tls_protocols=(), tls_cipher_suites=())
    session = shake_hands(server_context(settings), client_context(usual))
    cipher = session.cipher()
    assert cipher is not None
    assert agreed in (session.version(), cipher[0])


def test_what_cannot_be_used_is_refused_with_its_reason(tmp_path: Path) -> None:
    texts = authority().write_pem(tmp_path / "own", password="secret")
    other = authority().write_pem(tmp_path / "other")
    sealed = authority().write_pkcs12(tmp_path / "sealed")
    wrong = tmp_path / "wrong"
    wrong.write_text("guessed")
    wrong.chmod(0o600)
    no_store = tmp_path / "text"
    no_store.write_text("no key")
    refused = {
        "No such file": texts | {"tlsKeyStore": str(tmp_path / "gone")},
        "tlsKeyStorePasswordPath is correct": texts | {"tlsKeyStorePasswordPath": str(wrong)},
        "does not match the certificate": other | {"tlsCertificatePath": texts["tlsCertificatePath"]},
        "there is no certificate in": other | {"tlsCertificatePath": ""},
        "the password is wrong": sealed | {"tlsKeyStorePasswordPath": str(wrong)},
        "does not have !aNULL": other | {"tlsEnabledCipherSuites": "HIGH,!aNULL"},
        "is not a key store": texts | {"tlsKeyStore": str(no_store)},
        "tlsKeyStore is not set": texts | {"tlsKeyStore": ""},
        "the supported versions are TLSv1.2 and TLSv1.3": other | {"tlsEnabledProtocols": "TLSv1.1"},
        "OpenSSL does not have": other | {"tlsEnabledCipherSuites": "TLS_ECDHE_RSA_WITH_NOTHING"},
        "tlsClientAuthentication needs tlsTrustStore": other
        | {"tlsClientAuthentication": "true", "tlsTrustStore": ""},
    }
    for reason, given in refused.items():
        with pytest.raises(BadInputError, match=reason):
            server_context(settings_of(given))


def test_a_client_without_a_certificate_does_not_claim_to_have_loaded_one(tmp_path, caplog):
    settings = settings_of(authority().write_pem(tmp_path), tlsCertFilesRefreshDurationSeconds="1")
    keys = ReloadingContext.for_client(settings)
    first = keys.context
    caplog.set_level("INFO")
    Path(settings.tls_key_store).unlink()
    eventually(lambda: keys.context is not first)
    assert settings.tls_key_store not in caplog.text


def test_renewed_files_are_taken_and_unusable_ones_leave_the_old(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    texts = authority().write_pem(tmp_path, "old")
    settings, now_s = settings_of(texts), 0.0

    def names() -> tuple[str, ...]:
        nonlocal now_s
        now_s += settings.tls_refresh_s
        found = keys.certificate()
        assert found is not None
        return found.names

    keys = ReloadingContext.for_bookie(settings, lambda: now_s)
    certificate = Path(texts["tlsCertificatePath"])
    whole = certificate.read_bytes()
    certificate.write_bytes(whole[:100])
    assert names() == ("old",)
    assert names() == ("old",)
    assert [record.levelname for record in caplog.records] == ["WARNING"]
    authority().write_pem(tmp_path, "expired", days=-1, began_days_ago=9)
    assert names() == ("old",)
    assert "it expired 1 day ago" in caplog.records[-1].message
    authority().write_pem(tmp_path, "new")
    assert names() == ("new",)


def test_new_files_count_once_their_fault_is_over(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Though nobody writes them again: their validity period begins."""
    texts = authority().write_pem(tmp_path, "old")
    settings, clock = settings_of(texts), [0.0]
    keys = ReloadingContext.for_bookie(settings, lambda: clock[0])

    def names() -> tuple[str, ...]:
        clock[0] += settings.tls_refresh_s
        found = keys.certificate()
        assert found is not None
        return found.names

    authority().write_pem(tmp_path, "new", began_days_ago=-1)
    assert names() == names() == ("old",)
    assert "it becomes valid in less than a day" in caplog.messages[-1]
    assert len(caplog.messages) == 1
    later_s = time.time() + 86_400
    monkeypatch.setattr(time, "time", lambda: later_s)
    assert names() == ("new",)


def test_the_log_warns_each_day_before_a_certificate_ends(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    texts = authority().write_pem(tmp_path, days=9, began_days_ago=99)
    clock = [0.0]
    keys = ReloadingContext.for_bookie(settings_of(texts), lambda: clock[0])
    for clock[0] in (60.0, 3_600.0, 86_400.0, 86_460.0):
        assert keys.context
    assert caplog.messages == [f"the certificate of {texts['tlsKeyStore']} expires in 8 days; renew it"] * 2


@pytest.mark.parametrize(("lasts", "due"), [(365, 30), (90, 22.5), (8, 2)])
def test_a_certificate_that_is_renewed_in_time_is_never_due(lasts: int, due: float) -> None:
    """Most are renewed after two thirds of their time."""
    facts = CertificateInfo("", "", (), 0, lasts * DAY_MS)
    assert facts.renewal_due_ms == (lasts - due) * DAY_MS > lasts * DAY_MS * 2 / 3


def test_a_certificate_of_another_host_is_rejected(tmp_path: Path) -> None:
    settings = settings_of(authority().write_pem(tmp_path))
    trusting = replace(settings, tls_trust_store=Authority("stranger").trust(tmp_path / "stranger.pem"))
    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(server_context(settings), client_context(trusting))


def test_the_older_store_of_java_is_read(tmp_path: Path) -> None:
    """data/keys.jks: `keytool -genkeypair -storetype JKS -storepass secret -alias own -keyalg EC …`."""
    store = Path(__file__).parent / "data" / "keys.jks"
    right, wrong = tmp_path / "right", tmp_path / "wrong"
    right.write_text("secret\n")
    wrong.write_text("guessed")
    for path in (right, wrong):
        path.chmod(0o600)
    own = {"tlsKeyStore": str(store), "tlsTrustStore": str(store), "tlsProviderFactoryClass": "true"}
    passwords = {"tlsKeyStorePasswordPath": str(right), "tlsTrustStorePasswordPath": str(right)}
    settings = settings_of(own | passwords, tlsClientAuthentication="true")
    shake_hands(server_context(settings), client_context(settings), "b1.example.com")
    with pytest.raises(BadInputError, match="the password is wrong"):
        server_context(settings_of(own | passwords, tlsKeyStorePasswordPath=str(wrong)))
    cut = tmp_path / "cut.jks"
    cut.write_bytes(store.read_bytes()[:-100])
    with pytest.raises(BadInputError, match="corrupt"):
        client_context(settings_of(own | passwords, tlsTrustStore=str(cut), tlsTrustStorePasswordPath=""))
