"""A context with a client file is enough for commands on a cluster that requires TLS."""

import json
import re
import ssl
from collections.abc import Iterator
from pathlib import Path
from urllib.request import urlopen

import pytest

from bkctl.client.transport.handshake import set_process_credentials
from tests.support.certificates import LOCAL, Authority, authority
from tests.support.polling import eventually
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.results import items
from tests.unit.cli.threaded_bookie import ThreadedBookie

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _in_clear_again() -> Iterator[None]:
    yield
    set_process_credentials(None)


@pytest.fixture
def bookie(uri: str, tmp_path: Path) -> Iterator[ThreadedBookie]:
    texts = authority().write_pem(tmp_path / "bookie-keys", days=20, began_days_ago=300)
    with ThreadedBookie(uri, tmp_path / "bookie", **texts, **{"bkctl.tlsRequired": "true"}) as running:
        yield running


def client_conf(tmp_path: Path, **settings: str) -> Path:
    path = tmp_path / "client.conf"
    texts = {
        "tlsProviderFactoryClass": "org.apache.bookkeeper.tls.TLSContextFactory",
        "tlsTrustStoreType": "PEM",
        "tlsTrustStore": authority().trust(tmp_path / "trusted.pem"),
        "addEntryTimeoutSec": "5",
    }
    path.write_text("".join(f"{key}={value}\n" for key, value in (texts | settings).items()))
    return path


def test_a_context_is_all_that_commands_need(
    bkctl: Bkctl, uri: str, tmp_path: Path, bookie: ThreadedBookie, monkeypatch: pytest.MonkeyPatch
) -> None:
    conf = client_conf(tmp_path)
    assert bkctl("context", "add", "secure", uri, "--client-conf", str(conf)).code == 0
    (shown,) = items(bkctl("context", "show", "secure", "-o", "json"))
    assert shown["client_conf"] == str(conf)
    steps = items(bkctl("bookie", "ping", "--all", "-n", "1", "--write", "-C", "secure", "-o", "json"))
    assert [(step["step"], step["state"]) for step in steps] == [
        (name, "ok") for name in ("connect", "tls", "info", "add", "read")
    ]
    (refused,) = items(bkctl("bookie", "ping", "--all", "-n", "1", "-u", uri, "-o", "json"), 9)[1:]
    assert "requires TLS" in refused["error"]
    monkeypatch.setenv("BKCTL_CLIENT_CONF", str(conf))
    assert len(items(bkctl("bookie", "ping", "--all", "-n", "1", "-u", uri, "-o", "json"))) == 3


def test_on_its_own_machine_a_bookie_is_tried_with_its_own_keys(
    bkctl: Bkctl, uri: str, tmp_path: Path, bookie: ThreadedBookie
) -> None:
    settings = {"metadataServiceUri": uri, "bookieId": "bookie-1", "bookiePort": "0", "allowLoopback": "true"}
    settings |= {"advertisedAddress": "127.0.0.1", "tlsProviderFactoryClass": "true"}
    settings |= {"tlsTrustStore": authority().trust(tmp_path / "trusted.pem")}
    conf = tmp_path / "bk_server.conf"
    conf.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    assert bkctl("bookie", "probe", "-c", str(conf), "--write").code == 0
    assert bkctl("shell", "-conf", str(conf), "bookiesanity", "-e", "3").code == 0


def test_doctor_shows_what_bookies_offer(
    bkctl: Bkctl, uri: str, tmp_path: Path, bookie: ThreadedBookie
) -> None:
    conf = client_conf(tmp_path)
    bkctl("context", "add", "secure", uri, "--client-conf", str(conf))
    trusted, offer, certificate = items(bkctl("doctor", "tls", "-C", "secure", "-o", "json"), 11)
    assert (trusted["check"], trusted["state"]) == ("trusted", "ok")
    assert (offer["state"], offer["subject"]) == ("ok", f"bookie-1 at {bookie.address}")
    assert offer["detail"].startswith("TLSv1.3, TLS_AES_256_GCM_SHA384, after ")
    assert (certificate["check"], certificate["state"]) == ("certificate", "warning")
    assert f"for {', '.join(LOCAL)}, until" in certificate["detail"]
    assert certificate["detail"].endswith("19 days left")

    client_conf(tmp_path, tlsTrustStore=Authority("stranger").trust(tmp_path / "stranger.pem"))
    _, offer, certificate = items(bkctl("doctor", "tls", "-C", "secure", "-o", "json"), 10)
    assert "issued by an untrusted CA" in offer["detail"]
    assert "CN=localhost" in certificate["detail"]


@pytest.mark.parametrize("required", [True, False])
def test_doctor_checks_whether_bookies_serve_a_client_without_tls(
    bkctl: Bkctl, uri: str, tmp_path: Path, required: bool
) -> None:
    texts = authority().write_pem(tmp_path / "keys") | {"bkctl.tlsRequired": str(required).lower()}
    conf = tmp_path / "bk_server.conf"
    conf.write_text(f"metadataServiceUri={uri}\nadvertisedAddress=127.0.0.1\nallowLoopback=true\n")
    with ThreadedBookie(uri, tmp_path / "bookie", **texts):
        for source, remedy in ((("-u", uri), "--ca authority.pem"), (("-c", str(conf)), "tlsKeyStore")):
            disabled, plaintext = items(bkctl("doctor", "tls", *source, "-o", "json"), 10 if required else 0)
            assert "TLS is off" in disabled["detail"]
            assert (plaintext["subject"], plaintext["state"]) == ("bookie-1", "problem" if required else "ok")
            assert plaintext["detail"].startswith("EUA: the bookie requires TLS") == required
            assert (remedy in (plaintext["fix"] or "")) == required


@pytest.mark.parametrize("fault", ["hostname_mismatch", "own_certificate"])
def test_the_advice_fits_the_cause_of_a_failed_handshake(
    bkctl: Bkctl, uri: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    misnamed = fault == "hostname_mismatch"
    texts = authority().write_pem(tmp_path / "keys", *(("other.example",) if misnamed else LOCAL))
    running = ThreadedBookie(uri, tmp_path / "bookie", **texts | {"tlsClientAuthentication": "true"})
    monkeypatch.setenv("BKCTL_CLIENT_CONF", str(client_conf(tmp_path, tlsHostnameVerificationEnabled="true")))
    try:
        offer = items(bkctl("doctor", "tls", "-u", uri, "-o", "json"), 10)[1]
        assert ("(it is for other.example)" in offer["detail"], bool(offer["fix"])) == (misnamed, misnamed)
        problems = items(bkctl("health", "-u", uri, "-o", "json", "--timeout", "60"), 10)
        assert {each["code"]: each["next"] for each in problems}["BOOKIE_UNREACHABLE"] == "bkctl doctor tls"
    finally:
        running.end()


def test_health_warns_before_a_certificate_ends(
    bkctl: Bkctl, uri: str, tmp_path: Path, bookie: ThreadedBookie, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("BKCTL_CLIENT_CONF", str(client_conf(tmp_path)))
    result = bkctl("health", "-u", uri, "-o", "json", "--timeout", "60")
    (found,) = [each for each in json.loads(result.out)["items"] if each["code"] == "CERTIFICATE_ENDS"]
    assert (found["severity"], found["next"]) == ("warning", "bkctl doctor tls")
    assert "its certificate expires in 19 days" in str(found)


def test_a_bookie_stays_reachable_if_it_gets_the_certificate_of_another_host(bkctl, uri, tmp_path, caplog):
    texts = authority().write_pem(tmp_path / "keys") | {"tlsCertFilesRefreshDurationSeconds": "1"}
    texts |= {"httpServerEnabled": "true", "httpServerPort": "0", "httpServerTlsEnable": "true"}
    bkctl("context", "add", "secure", uri, "--client-conf", str(client_conf(tmp_path)), "--use")
    trusting = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    trusting.load_verify_locations(cadata=authority().pem.decode())

    def have_all_ports_kept_it():
        assert bkctl("bookie", "ping", "--all", "-n", "1").code == 0
        assert bkctl("gc", "status", "bookie-1").code == 0
        urlopen(f"https://127.0.0.1:{https_port}/heartbeat", context=trusting).close()
        return len(re.findall("TLS keeps the old.*does not name its host", caplog.text)) == 3

    def install(*names):
        """Replace each file atomically, because a half-written one would repeat the warnings."""
        authority().write_pem(tmp_path / "new", *names)
        for name in ("key.pem", "certificate.pem"):
            (tmp_path / "new" / name).replace(tmp_path / "keys" / name)

    def is_reported():
        return "CERTIFICATE_UNUSABLE" in bkctl("health", "-o", "json").out

    with ThreadedBookie(uri, tmp_path / "bookie", **texts):
        (bookie,) = items(bkctl("bookie", "show", "bookie-1", "-o", "json"))
        (https_port,) = (each["port"] for each in bookie["endpoints"] if each["protocol"].startswith("http"))
        install("b2.example")
        eventually(have_all_ports_kept_it)
        eventually(is_reported)
        install()
        eventually(lambda: not is_reported())
