"""The origins of a bookie's settings, and how they are reported."""

from pathlib import Path

import pytest

from bkctl.cli.options import GlobalOptions
from bkctl.cli.shared import bookie_options
from bkctl.client.factory import configure_process
from bkctl.client.transport.handshake import NO_CREDENTIALS, process_credentials
from bkctl.config.security import client_conf_of
from bkctl.security.credentials import process_access
from tests.support.certificates import authority
from tests.unit.cli.conftest import Bkctl

HERE, THERE = "sqlite:///srv/here.db", "sqlite:///srv/there.db"


def origin(monkeypatch: pytest.MonkeyPatch, conf: Path | None, **options: str) -> tuple[str, str]:
    """The metadata URI and where it was said."""
    given = GlobalOptions(**options)  # type: ignore[arg-type]
    monkeypatch.setattr(bookie_options, "global_options", lambda: given)
    loaded = bookie_options.LocalBookie(conf).load()
    return loaded.metadata_uri, loaded.origins["metadataServiceUri"]


def test_the_metadata_store_is_reported_with_its_origin(
    bkctl: Bkctl, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert bkctl("context", "add", "test", HERE).code == 0
    assert origin(monkeypatch, None) == (HERE, "context test")
    monkeypatch.setenv("BKCTL_METADATA_URI", THERE)
    assert origin(monkeypatch, None) == (THERE, "BKCTL_METADATA_URI")
    conf = tmp_path / "bk_server.conf"
    conf.write_text(f"\nmetadataServiceUri={HERE}\n")
    assert origin(monkeypatch, conf) == (HERE, f"{conf}:2")
    assert origin(monkeypatch, conf, metadata_uri=THERE) == (THERE, "command line")


def test_zookeeper_credentials_apply_at_once_and_bookie_credentials_when_a_server_starts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    conf = tmp_path / "bk_server.conf"
    keys = {"metadataServiceUri": HERE, "zookeeper.client.secure": "true", **authority().write_pem(tmp_path)}
    conf.write_text("".join(f"{key}={value}\n" for key, value in keys.items()))
    monkeypatch.setattr(bookie_options, "global_options", GlobalOptions)
    try:
        loaded = bookie_options.LocalBookie(conf).load()
        access = process_access()
        assert access is not None
        assert access.zk_tls
        assert process_credentials() is NO_CREDENTIALS
        configure_process(client_conf_of(loaded))
        assert process_credentials() is not NO_CREDENTIALS
    finally:
        configure_process()
