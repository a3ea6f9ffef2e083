"""`bkctl cluster up --secure` starts a cluster that requires authentication, with a working context."""

import stat
from pathlib import Path

import pytest

from bkctl.cli.exit_codes import ExitCode
from tests.support.command_line import CommandLine

pytestmark = pytest.mark.long


def test_an_operator_may_do_all_a_reader_may_read_and_an_unauthenticated_client_nothing(
    bkctl: CommandLine, tmp_path: Path
) -> None:
    directory = tmp_path / "secure"
    up = bkctl.run("cluster", "up", "--secure", "-n", "1", "-d", "--dir", str(directory))
    assert up.returncode == 0, up.stderr
    try:
        one = ("-E", "1", "-w", "1", "-a", "1")
        written = bkctl.run("ledger", "write", *one, "-o", "name", stdin=b"one\ntwo\n")
        assert written.returncode == 0, written.stderr
        ledger = written.stdout.decode().strip()
        [bookie] = [row["bookie_id"] for row in bkctl.items("bookie", "list")]
        assert bkctl.run("bookie", "readonly", "on", bookie).returncode == 0
        assert bkctl.run("bookie", "readonly", "off", bookie).returncode == 0

        folder = directory / "certificates"
        made = bkctl.run("cluster", "certificates", "--client", "bob=readers", "--dir", str(folder))
        assert made.returncode == 0, made.stderr
        (uri,) = {row["metadata_uri"] for row in bkctl.items("context", "list")}
        assert bkctl.run("context", "add", "reader", uri).returncode == 0
        settings = [
            "tlsProviderFactoryClass=true",
            f"tlsTrustStore={folder}/authority.pem",
            "tlsClientAuthentication=true",
            f"tlsKeyStore={folder}/bob.pem",
        ]
        assert bkctl.run("context", "set", "reader", *settings).returncode == 0
        assert bkctl.run("-C", "reader", "ledger", "read", ledger, "--raw").stdout == b"one\ntwo\n"
        ended = bkctl.run("-C", "reader", "ledger", "write", *one, stdin=b"three\n")
        assert ended.returncode == ExitCode.NOT_AUTHORISED, ended.stderr
        ended = bkctl.run("-C", "reader", "bookie", "readonly", "on", bookie)
        assert ended.returncode == ExitCode.NOT_AUTHORISED, ended.stderr
        assert b"bob (readers) has no permission to administer" in ended.stderr

        assert bkctl.run("context", "add", "stranger", uri).returncode == 0
        stranger = bkctl.run("-C", "stranger", "ledger", "read", ledger)
        assert stranger.returncode == ExitCode.NOT_AUTHORISED, stranger.stderr
        open_to_others = [
            path.name
            for path in directory.rglob("*")
            if path.is_file() and path.suffix in (".conf", ".p12", ".pem", ".db")
            and path.stat().st_mode & (stat.S_IRGRP | stat.S_IROTH)
        ]  # fmt: skip
        assert sorted(open_to_others) == ["authority.pem", "trust.p12"]
    finally:
        assert bkctl.run("cluster", "down", "--dir", str(directory)).returncode == 0
