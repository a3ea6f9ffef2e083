"""`bkctl cluster certificates`: what it writes, who may read it, and when it renews."""

import json
import stat
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from bkctl.config.security import TlsSettings
from bkctl.errors import BadInputError
from bkctl.security.ca_directory import CaDirectory
from bkctl.security.tls import client_context, server_context
from tests.unit.cli.conftest import Bkctl

NOW = datetime(2026, 1, 1, 12, tzinfo=UTC)


def test_a_small_cluster_gets_keys_that_only_their_owner_reads(bkctl: Bkctl, tmp_path: Path) -> None:
    folder = tmp_path / "certificates"
    made = bkctl(
        "cluster", "certificates", "b1,10.0.0.1", "b2", "--client", "alice=operators", "--dir", str(folder),
        "-o", "json",
    )  # fmt: skip
    assert made.code == 0, made.err
    rows = json.loads(made.out)["items"]
    assert [(row["name"], row["state"], row["hosts"]) for row in rows] == [
        ("b1", "made", ["b1", "10.0.0.1"]),
        ("b2", "made", ["b2"]),
        ("alice", "made", []),
    ]
    readable = {path.name for path in folder.iterdir() if stat.S_IMODE(path.stat().st_mode) != 0o600}
    assert readable == {"authority.pem", "trust.p12"}
    assert "PRIVATE" not in (folder / "authority.pem").read_text()
    trusted, password = str(folder / "authority.pem"), str(folder / "password")
    for store, word in (("b1.pem", ""), ("b1.p12", password)):
        settings = TlsSettings(
            tls_key_store=str(folder / store), tls_key_store_password_path=word, tls_trust_store=trusted
        )
        server_context(settings)
        client_context(settings)


def test_it_reports_whether_it_creates_a_ca(bkctl: Bkctl, tmp_path: Path) -> None:
    command = ("cluster", "certificates", "--dir", str(tmp_path / "ca"))
    assert f"with a new CA in {tmp_path}/ca" in bkctl(*command, "b1", "--dry-run").out
    assert f"created a new CA in {tmp_path}/ca" in bkctl(*command, "b1").err
    assert f"with the existing CA in {tmp_path}/ca" in bkctl(*command, "b2", "--dry-run").out
    assert "new CA" not in bkctl(*command, "b2").err


def test_it_says_what_it_needs(bkctl: Bkctl, tmp_path: Path) -> None:
    refused = bkctl("cluster", "certificates", "--dir", str(tmp_path / "none"))
    assert (refused.code, "name hosts, or --client NAME" in refused.err) == (2, True)
    assert not (tmp_path / "none").exists()
    for bad in ("b 1", "a/b", "authority"):
        assert bkctl("cluster", "certificates", bad, "--dir", str(tmp_path / "some")).code == 2, bad


def test_a_certificate_is_renewed_in_its_last_month_and_keeps_what_it_says(tmp_path: Path) -> None:
    first = CaDirectory(tmp_path, NOW)
    assert first.ensure_certificate("b1", ["b1", "10.0.0.1"], "bookie").state == "made"
    assert first.ensure_certificate("b1", ["b1", "10.0.0.1"], "bookie").state == "kept"
    assert first.ensure_certificate("alice").state == "made"
    before = (tmp_path / "authority.pem").read_bytes()

    later = CaDirectory(tmp_path, NOW + timedelta(days=334))
    assert [each.state for each in later.renew()] == ["kept", "kept"]
    soon = CaDirectory(tmp_path, NOW + timedelta(days=336))
    renewed = soon.renew()
    assert [(each.name, each.hosts, each.state) for each in renewed] == [
        ("alice", (), "renewed"),
        ("b1", ("b1", "10.0.0.1"), "renewed"),
    ]
    assert renewed[1].until == NOW + timedelta(days=336 + 365)
    assert (tmp_path / "authority.pem").read_bytes() == before


@pytest.mark.parametrize(("hosts", "role"), [(["b1", "b9"], "bookie"), (["b1"], "admin")])
def test_other_names_and_roles_need_another_certificate(tmp_path: Path, hosts: list[str], role: str) -> None:
    folder = CaDirectory(tmp_path, NOW)
    folder.ensure_certificate("b1", ["b1"], "bookie")
    assert folder.ensure_certificate("b1", hosts, role).state == "renewed"


def test_only_the_directory_of_the_authority_makes_certificates(tmp_path: Path) -> None:
    CaDirectory(tmp_path, NOW)
    (tmp_path / "authority-key.pem").unlink()
    with pytest.raises(BadInputError, match="issue certificates in the directory where the CA was created"):
        CaDirectory(tmp_path, NOW)
