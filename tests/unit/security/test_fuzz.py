"""The parsers of bkctl.security either accept mutated input or raise their documented error."""

import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import NoEncryption, pkcs12

from bkctl.errors import BadInputError, UnauthorizedAccessError
from bkctl.security import jaas, permissions, tokens
from bkctl.security.digest_md5 import DigestClient, DigestServer
from bkctl.security.key_stores import load_key_and_chain, trusted_certificates
from bkctl.security.pkcs12_trust import trust_of
from bkctl.security.roles import roles_in
from tests.support.certificates import authority
from tests.support.sweeps import sweep
from tests.unit.security.mutations import mutations

# The cryptography package warns about certificates that it will reject in a later version.
pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::UserWarning")]


@pytest.mark.parametrize(
    ("parse", "sample"),
    [
        (jaas.parse, b'A { b.C required d="${user.home}/\\101" e=f; /* g */ }; // h\nI { };'),
        (permissions.parse, b"a/*@B: read, write # c\nrole d: all\nanonymous: read\n"),
        (tokens.parse, b"# a\nalice: 0123456789abcdef\nbob: fedcba9876543210\n"),
        (lambda text, _: roles_in(text), b"0:writer,reader;1:cluster"),
    ],
    ids=["jaas", "rights", "tokens", "roles"],
)
def test_text_files(parse: Callable[[str, str], object], sample: bytes) -> None:
    assert parse(sample.decode(), "file")
    for data in mutations(sample, 1000):
        with suppress(BadInputError):
            parse(data.decode("utf-8", "replace"), "file")


def _plain_pkcs12() -> bytes:
    key, own = authority().make("own")
    return pkcs12.serialize_key_and_certificates(b"own", key, own, [authority().certificate], NoEncryption())


@sweep("kind", ["PEM", "JKS", "PKCS12"])
def test_stores(tmp_path: Path, kind: str) -> None:
    texts = authority().write_pem(tmp_path)
    sample = {
        "PEM": Path(texts["tlsKeyStore"]).read_bytes() + authority().pem,
        "JKS": (Path(__file__).parent / "data" / "keys.jks").read_bytes(),
        "PKCS12": _plain_pkcs12(),
    }[kind]
    path = Path(texts["tlsKeyStore"])
    path.write_bytes(sample)
    assert trusted_certificates(str(path), "")
    for data in mutations(sample):
        path.write_bytes(data)
        for read in (trusted_certificates, load_key_and_chain):
            with suppress(BadInputError):
                read(str(path), "")


def test_pkcs12_bags(tmp_path: Path) -> None:
    """The MAC stops most mutations of a whole store before its bags are read."""
    sealed = Path(authority().write_pkcs12(tmp_path)["tlsKeyStore"]).read_bytes()
    for sample, count in ((_plain_pkcs12(), 1000), (sealed, 40)):
        assert trust_of(sample, "secret").trusted
        for data in mutations(sample, count):
            with suppress(ValueError):
                trust_of(data, "secret")


def test_digest_md5_messages() -> None:
    challenge = DigestServer({"hd": "secret"}).evaluate(b"")
    response = DigestClient("hd", "secret").evaluate(challenge)
    for data in mutations(challenge):
        with suppress(UnauthorizedAccessError):
            DigestClient("hd", "secret").evaluate(data)
    for data in mutations(response):
        server = DigestServer({"hd": "secret"})
        server.evaluate(b"")
        with pytest.raises(UnauthorizedAccessError):  # its nonce is that of another login
            server.evaluate(data)


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ('A { a required b="' + "${" * 300_000 + '"; };', "more than 65,536 characters"),
        ("A { a required " + ('b="' + "${" * 30_000 + '" ') * 16, "expected an option"),
        ('A { a required b="' + "${user.dir}" * 5_900 + '"; ', "too long|expected"),
        ("A { a required " + "b=c " * 200_000, "more than 100,000 tokens"),
        ("/*" * 500_000, "more than 100,000 tokens|expected"),
        ('"' + "\\\\" * 500_000, "more than 65,536 characters"),
    ],
    ids=range(6),
)
def test_large_jaas_files_are_refused_in_linear_time(text: str, fault: str) -> None:
    started_s = time.process_time()
    with pytest.raises(BadInputError, match=fault) as refused:
        jaas.parse(text, "file")
    assert len(str(refused.value)) < 400
    assert time.process_time() - started_s < 3, "the quadratic parser needed more than 13 s of CPU time"
