"""bkctl commands → Java bookies: requests to the HTTP admin server."""

import json
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

from bkctl.cli.exit_codes import ExitCode
from tests.interop.apache import Apache, JavaBookie, running
from tests.interop.keys import PASSWORD, keys
from tests.support.certificates import Authority
from tests.support.command_line import CommandLine
from tests.support.polling import TIMEOUT_S, eventually
from tests.support.ports import free_port


def _http() -> dict[str, object]:
    return {
        "httpServerEnabled": "true",
        "httpServerClass": "org.apache.bookkeeper.http.vertx.VertxHttpServer",
        "httpServerHost": "127.0.0.1",
        "httpServerPort": free_port(),
    }


def test_operators_administer_a_java_bookie(
    apache: Apache, new_cluster: Callable[..., str], tmp_path: Path
) -> None:
    uri = new_cluster()
    bookie = JavaBookie(apache, uri, tmp_path / "j1", "j1", _http())
    bkctl = CommandLine.below(tmp_path)

    def told(*words: str, code: int = ExitCode.DONE) -> list[dict[str, Any]]:
        result = bkctl.run(*words, "-o", "json", "-u", uri)
        assert result.returncode == code, (words, result.stdout, result.stderr)
        items: list[dict[str, Any]] = json.loads(result.stdout)["items"]
        return items

    with running([bookie]):
        [tested] = told("cluster", "self-test", "--within", "60")
        assert (tested["name"], tested["state"]) == ("j1", "ok"), tested
        _collection(told)
        _mode(told)
        conf = ("-c", str(bookie.conf))
        [setting] = told("bookie", "config", "get", "bookieId", "--bookie", "j1")
        assert (setting["value"], setting["origin"]) == ("j1", "configuration")
        [shown] = told("bookie", "show", "j1")
        assert shown["admin"]["state"] == "rw"
        assert told("bookie", "config", "diff", *conf, "--against", "j1") == []
        [probe] = told("bookie", "probe", "j1", "--ready")
        assert (probe["state"], probe["serving"]) == ("ok", True)
        found = told("doctor", "net", "conf", "cookie", *conf, code=ExitCode.DEGRADED)
        assert {row["state"] for row in found} <= {"ok", "warning"}
        _exporter(bkctl, uri)
    bkctl.end_all()


def test_java_https_serves_clients_with_a_certificate(
    apache: Apache, new_cluster: Callable[..., str], tmp_path: Path
) -> None:
    """The Java HTTPS server always requires a client certificate."""
    uri, authority = new_cluster(), Authority()
    own = keys(authority, tmp_path / "keys", "JKS")
    https = {
        "httpServerTlsEnable": "true",
        "httpServerKeyStorePath": own["tlsKeyStore"],
        "httpServerKeyStorePassword": PASSWORD,
        "httpServerTrustStorePath": own["tlsTrustStore"],
        "httpServerTrustStorePassword": PASSWORD,
    }
    shown = authority.write_pem(tmp_path / "operator", "operator")
    names = "tlsKeyStore", "tlsCertificatePath", "tlsTrustStore"
    settings = ["httpServerTlsEnable=true", *(f"{name}={shown[name]}" for name in names)]
    bkctl = CommandLine.below(tmp_path)
    for context, shows in ("operator", "true"), ("stranger", "false"):
        assert bkctl.run("context", "add", context, uri).returncode == 0
        done = bkctl.run("context", "set", context, *settings, f"tlsClientAuthentication={shows}")
        assert done.returncode == 0, done.stderr
    with running([JavaBookie(apache, uri, tmp_path / "j1", "j1", _http() | https)]):
        # The first handshake of a cold JVM is slow.
        asked = "-C", "operator", "gc", "pause", "j1", "--major"
        eventually(lambda: bkctl.run(*asked).returncode == ExitCode.DONE, "it answers")
        [status] = bkctl.items("-C", "operator", "gc", "status", "j1")
        assert status["paused"] == ["major"]
        [mode] = bkctl.items("-C", "operator", "bookie", "readonly", "on", "j1")
        assert mode["state"] == "ro"
        refused = bkctl.run("-C", "stranger", "gc", "status", "j1")
        assert refused.returncode == ExitCode.NOT_AUTHORISED, refused.stderr
        assert b"it requires a certificate from this side; set tlsKeyStore" in refused.stderr


def _collection(told: Callable[..., list[dict[str, Any]]]) -> None:
    [status] = told("gc", "status", "j1")
    assert (status["phase"], status["paused"]) == ("idle", [])
    [status] = told("gc", "pause", "j1", "--major")
    assert status["paused"] == ["major"]
    [status] = told("gc", "pause", "j1")
    assert status["paused"] == ["minor", "major"]
    [status] = told("gc", "resume", "j1")
    assert status["paused"] == []
    [status] = told("gc", "run", "j1", "--major")
    assert status["started"]


def _mode(told: Callable[..., list[dict[str, Any]]]) -> None:
    for word, state in (("on", "ro"), ("status", "ro"), ("off", "rw"), ("status", "rw")):
        [mode] = told("bookie", "readonly", word, "j1")
        assert mode["state"] == state


def _exporter(bkctl: CommandLine, uri: str) -> None:
    process = bkctl.start("exporter", "--listen", "127.0.0.1:0", "--refresh", "1", "-u", uri)
    assert process.stdout is not None
    url = process.stdout.readline().decode().removeprefix("ready ").strip()

    def counts_compactions() -> bool:
        with urllib.request.urlopen(url, timeout=TIMEOUT_S) as answer:
            return 'bkctl_exporter_bookie_major_compactions{bookie_id="j1"}' in answer.read().decode()

    eventually(counts_compactions, "the bookie's own figures are there")
