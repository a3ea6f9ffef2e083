"""Key files that Java accepts are accepted, and trust stores trust what the JDK trusts.

tests/interop/test_key_stores.py compares both with the JDK itself.
"""

from dataclasses import replace
from pathlib import Path

import pytest
from cryptography.hazmat.decrepit.ciphers.algorithms import RC2
from cryptography.hazmat.primitives.ciphers import Cipher
from cryptography.hazmat.primitives.ciphers.modes import CBC
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    NoEncryption,
    PrivateFormat,
    pkcs12,
)

from bkctl.errors import BadInputError
from bkctl.security import asn1, rc2
from bkctl.security.tls import client_context, server_context
from tests.support.certificates import Authority, authority
from tests.support.tls import settings_of, shake_hands, trusted
from tests.unit.security.store_forms import PEM_FORMS, short_rsa_key

_TRIPLE_DES = pkcs12.PBES.PBESv1SHA1And3KeyTripleDESCBC


@pytest.mark.slow
@pytest.mark.parametrize("form", PEM_FORMS)
@pytest.mark.parametrize("password", ["", "secret"])
def test_text_around_pem_blocks_is_ignored(tmp_path: Path, form: str, password: str) -> None:
    texts = authority().write_pem(tmp_path, password=password)
    for key in ("tlsKeyStore", "tlsCertificatePath", "tlsTrustStore"):
        path = Path(texts[key])
        path.write_bytes(PEM_FORMS[form](path.read_bytes()))
    settings = settings_of(texts, tlsClientAuthentication="true")
    shake_hands(server_context(settings), client_context(settings))


def test_a_bundle_trusts_every_block_that_is_not_commented_out(tmp_path: Path) -> None:
    a, b, c = (Authority(name).pem for name in "abc")
    retired = b"".join(b"# " + line for line in b.splitlines(keepends=True))
    path = tmp_path / "bundle.pem"
    path.write_bytes(retired + a.rstrip() + c + b"\xef\xbb\xbf" + Authority("d").pem)
    assert trusted(path) == ["CN=a", "CN=c", "CN=d"]
    path.write_bytes(a + c[:100])
    with pytest.raises(BadInputError, match="no END line"):
        trusted(path)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("password", "encryption"),
    [
        ("sécret", BestAvailableEncryption("sécret".encode())),
        (
            "secret",
            PrivateFormat.PKCS12.encryption_builder().key_cert_algorithm(_TRIPLE_DES).build(b"secret"),
        ),
        ("", NoEncryption()),
    ],
    ids=["AES", "3DES", "unencrypted"],
)
def test_the_chain_of_a_key_entry_is_not_trusted(tmp_path: Path, password: str, encryption: object) -> None:
    key, own = authority().make("own")
    named = pkcs12.PKCS12Certificate(authority().certificate, b"CN=authority")  # keytool names chains too
    path = tmp_path / "store.p12"
    path.write_bytes(pkcs12.serialize_key_and_certificates(b"own", key, own, [named], encryption))
    assert trusted(path, password) == ["CN=own"]


def test_a_store_without_a_key_or_a_marked_certificate_is_rejected(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path, certificate = tmp_path / "store.p12", authority().certificate
    marked = [pkcs12.PKCS12Certificate(certificate, b"authority")]
    path.write_bytes(pkcs12.serialize_java_truststore(marked, NoEncryption()))
    assert (trusted(path), caplog.messages) == (["CN=authority"], [])
    path.write_bytes(pkcs12.serialize_key_and_certificates(None, None, None, [certificate], NoEncryption()))
    with pytest.raises(BadInputError, match=r"marks none of its certificates as trusted.*keytool"):
        trusted(path)


def test_an_empty_password_file_and_a_readable_key_are_accepted(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    texts, empty = authority().write_pem(tmp_path), tmp_path / "empty"
    empty.touch(0o600)
    Path(texts["tlsKeyStore"]).chmod(0o644)
    passwords = {"tlsKeyStorePasswordPath": str(empty), "tlsTrustStorePasswordPath": str(empty)}
    settings = settings_of(texts | passwords, tlsClientAuthentication="true")
    shake_hands(server_context(settings), client_context(settings))
    [warning] = caplog.messages
    assert warning.startswith(f"{texts['tlsKeyStore']} has a private key, and every user may read it")


def test_unknown_cipher_suites_among_good_ones_are_skipped(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    good = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"
    suites = f"TLS_NO_WITH_SUCH_WITH_SUITE,{good},TLS_EMPTY_RENEGOTIATION_INFO_SCSV"
    settings = settings_of(authority().write_pem(tmp_path), tlsEnabledCipherSuites=suites)
    session = shake_hands(server_context(settings), client_context(replace(settings, tls_cipher_suites=())))
    assert session.cipher()[0] == "ECDHE-ECDSA-AES128-GCM-SHA256"
    [warning] = caplog.messages
    assert warning.endswith("does not have: TLS_NO_WITH_SUCH_WITH_SUITE")


def test_a_short_key_is_refused_with_the_reason_of_openssl(tmp_path: Path) -> None:
    settings = settings_of({"tlsKeyStore": short_rsa_key(authority(), tmp_path / "key.pem")})
    with pytest.raises(BadInputError, match="key too small; use at least 2048 bits"):
        server_context(settings)


def test_rc2_agrees_with_rfc_2268_and_with_openssl() -> None:
    assert rc2.decrypt_cbc(b"\xff" * 8, bytes(8), bytes.fromhex("278b27e42e2f0d49")) == b"\xff" * 8
    for number in range(32):  # enough keys to use every byte of the table
        key, iv, plain = bytes(range(number, number + 16)), b"12345678", bytes(range(64))
        assert rc2.decrypt_cbc(key, iv, Cipher(RC2(key), CBC(iv)).encryptor().update(plain)) == plain


def test_ber_with_indefinite_lengths_and_split_strings_is_read() -> None:
    element = asn1.parse(bytes.fromhex("3080 2480 04026162 040163 0000 020105 0000"))
    assert (element.at(0).octets, element.at(1).number) == (b"abc", 5)
    with pytest.raises(ValueError, match="too deep"):
        asn1.parse(b"\x30\x80" * 100_000)
