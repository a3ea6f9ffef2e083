"""Commands and bookies honour the security and placement keys of their files, or say that they cannot."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from bkctl.client.factory import configure_process
from bkctl.config.contexts import contexts_path
from bkctl.formats import isolation
from bkctl.metadata.rack_mapping import change_racks
from bkctl.metadata.store import MetadataStore
from bkctl.types import BookieId, EntryId, LedgerMetadata, Segment
from tests.support.bookie_process import BookieProcess
from tests.support.certificates import authority
from tests.support.sweeps import sweep
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.metadata_fixtures import in_store, register
from tests.unit.client.placement_helpers import confined

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _unconfigured() -> Iterator[None]:
    yield
    configure_process()


def test_a_trust_store_without_tls_warns_wherever_it_is_seen(bkctl: Bkctl, uri: str, tmp_path: Path) -> None:
    trusted, warning = authority().trust(tmp_path / "ca.pem"), "tlsTrustStore has no effect without"
    assert bkctl("context", "add", "prod", uri).code == 0
    assert warning in bkctl("context", "set", "prod", f"tlsTrustStore={trusted}").err
    shown = bkctl("context", "show")
    assert (warning in shown.err, "bookies: plaintext" in shown.err) == (True, True)
    assert warning in bkctl("ledger", "list").err
    lint = bkctl("bookie", "config", "lint", "-c", str(contexts_path().with_name("prod.conf")), "-o", "json")
    assert warning in lint.out
    assert bkctl("context", "set", "prod", "tlsProviderFactoryClass=true").err == ""
    assert "bookies: TLS" in bkctl("context", "show").err


def test_a_context_for_a_new_certificate_takes_one_command(bkctl: Bkctl, uri: str, tmp_path: Path) -> None:
    made = bkctl("cluster", "certificates", "--client", "bob=readers", "--dir", str(tmp_path / "keys"))
    words = made.err.partition("next: bkctl ")[2].replace("URI", uri).split()
    assert bkctl(*words).code == 0
    shown = bkctl("context", "show", "bob").err
    assert ("TLS with a client certificate" in shown, "warning" in shown) == (True, False)


def test_a_context_takes_a_certificate_and_its_key_from_two_files(
    bkctl: Bkctl, uri: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert bkctl("cluster", "certificates", "--client", "bob", "--dir", ".").code == 0
    key, mark, chain = Path("bob.pem").read_text().partition("-----BEGIN CERTIFICATE")
    Path("bob.key").write_text(key)
    Path("bob.crt").write_text(mark + chain)
    add = ["context", "add", "bob", uri, "--ca", "authority.pem"]
    assert bkctl(*add, "--cert", "bob.crt", "--dry-run").code == bkctl(*add, "--key", "bob.key").code == 2
    assert bkctl(*add, "--cert", "bob.crt", "--key", "bob.key").code == 0
    shown = bkctl("context", "show", "bob").err
    assert ("TLS with a client certificate" in shown, "warning" in shown) == (True, False)
    file = contexts_path().with_name("bob.conf")
    before = file.read_text()
    assert bkctl("context", "add", "test", uri, "--client-conf", str(file)).code == 0
    assert (bkctl(*add, "--replace").code, file.read_text()) == (8, before)


def test_a_contexts_file_needs_no_current_context(bkctl: Bkctl, uri: str) -> None:
    contexts_path().parent.mkdir(parents=True, exist_ok=True)
    contexts_path().write_text(json.dumps({"contexts": {"prod": {"metadata_uri": uri}}}))
    assert bkctl("context", "list", "-o", "name").out == "prod\n"


def _ledger_of_a_lost_bookie(uri: str, custom_metadata: dict[str, bytes]) -> None:
    """Its ensemble is gold1 and gold2, which is not registered."""
    register(uri, *map(BookieId, ("gold1", "gold3", "plain1", "plain2", "plain3")))
    segments = (Segment(EntryId(0), (BookieId("gold1"), BookieId("gold2"))),)
    groups = {name: {f"{name}{n}": {"rack": f"/r{n}"} for n in (1, 2, 3)} for name in ("gold", "plain")}

    async def create(store: MetadataStore) -> None:
        await change_racks(store.tree, lambda _: groups, store.root)
        await store.ledgers.create(
            LedgerMetadata(2, 2, 2, segments, custom_metadata=custom_metadata), creator_token=1
        )

    in_store(uri, create)


@pytest.mark.usefixtures("reachable_bookies")
def test_a_recovery_plan_stays_in_the_ledgers_isolation_group(bkctl: Bkctl, uri: str) -> None:
    _ledger_of_a_lost_bookie(uri, confined("gold"))
    plan = bkctl("bookie", "recover", "gold2", "--plan", "-u", uri, "-o", "json")
    assert ("gold3" in plan.out, "plain" in plan.out) == (True, False), plan


@pytest.mark.usefixtures("reachable_bookies")
def test_unreadable_isolation_groups_move_nothing(bkctl: Bkctl, uri: str) -> None:
    _ledger_of_a_lost_bookie(uri, {isolation.KEY: b"{"})
    plan = bkctl("bookie", "recover", "gold2", "--plan", "-u", uri, "-o", "json")
    assert ("is not JSON" in plan.out, "gold3" in plan.out, "plain" in plan.out) == (True, False, False), plan


@pytest.mark.parametrize(
    "line",
    [
        "bookie recover gold2 --yes",
        "bookie decommission gold2 --yes",
        "bookie decommission gold2 --plan",
        "cluster rebalance --yes",
        "shell recover -f gold2",
    ],
)
@pytest.mark.usefixtures("reachable_bookies")
def test_an_unknown_policy_stops_commands_that_move_replicas(
    bkctl: Bkctl, uri: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, line: str
) -> None:
    _ledger_of_a_lost_bookie(uri, {})
    conf = tmp_path / "client.conf"
    conf.write_text("ensemblePlacementPolicy=com.example.Mine\n")
    monkeypatch.setenv("BKCTL_METADATA_URI", uri)
    monkeypatch.setenv("BOOKIE_CONF" if line.startswith("shell") else "BKCTL_CLIENT_CONF", str(conf))
    refused = bkctl(*line.split())
    assert refused.code == 4, refused
    assert "cannot be honoured: unknown placement policy 'com.example.Mine'" in refused.err
    assert "gold2" in bkctl("ledger", "show", "0", "-o", "json").out


def test_racks_are_found_below_a_metadata_prefix(bkctl: Bkctl, tmp_path: Path) -> None:
    uri = f"sqlite://{tmp_path}/metadata.db?root=/prod/ledgers"
    assert bkctl("cluster", "init", "-u", uri).code == 0

    async def create(store: MetadataStore) -> None:
        await store.tree.create("/prod/bookies", b'{"default":{"one":{"rack":"/left"}}}')

    in_store(uri, create)
    assert "/left" in bkctl("rack", "show", "-u", uri, "-o", "json").out


@sweep("new_root", ["/prod/ledgers", "/staging/ledgers", "/ledgers"])
def test_backup_and_undo_include_racks_below_a_prefix(bkctl: Bkctl, tmp_path: Path, new_root: str) -> None:
    uri, new = f"sqlite://{tmp_path}/old.db?root=/prod/ledgers", f"sqlite://{tmp_path}/new.db?root={new_root}"
    backup = str(tmp_path / "backup.gz")
    for line in ("cluster init", "rack set /left one --yes", f"metadata backup {backup}"):
        assert bkctl(*line.split(), "-u", uri).code == 0
    restored = bkctl("metadata", "restore", backup, "--yes", "-u", new)
    assert restored.code == 0, restored
    assert "/left" in bkctl("rack", "show", "-u", new, "-o", "json").out
    assert bkctl("rack", "set", "/right", "one", "--yes", "-u", uri).code == 0
    [run] = bkctl("undo", "list", "-o", "name", "--sort", "-run", "--limit", "1").out.split()
    assert bkctl("undo", "apply", run, "--yes", "-u", uri).code == 0
    assert "/left" in bkctl("rack", "show", "-u", uri, "-o", "json").out


def test_streams_of_another_ledger_root_are_not_deleted(bkctl: Bkctl, uri: str) -> None:
    other = f"{uri}?root=/other"
    for line in ("cluster init", "log bind /logs", "log create orders"):
        assert bkctl(*line.split(), "-u", other).code == 0
    refused = bkctl("log", "delete", "orders", "--confirm", "orders", "-u", uri)
    assert (refused.code, "are in the cluster at /other" in refused.err) == (4, True), refused


def test_a_bookie_starts_and_reports_what_its_own_client_cannot_do(uri: str, tmp_path: Path) -> None:
    keys = authority().write_pem(tmp_path / "keys", "bookie.example.com") | {
        "tlsClientAuthentication": "true",
        "clientKeyStore": str(tmp_path / "missing.p12"),
        "ensemblePlacementPolicy": "com.example.Mine",
        "authorizedRoles": "writer",
    }
    bookie = BookieProcess(uri, tmp_path / "b1", "b1", [f"{key}={value}" for key, value in keys.items()])
    bookie.start()
    assert bookie.stop() == 0
    log = bookie.log.read_text()
    for warning in (
        "tlsHostnameVerificationEnabled=false",
        "clientKeyStore is unusable",
        "no replica will be placed or moved",
        "authorizedRoles has no effect",
    ):
        assert log.count(warning) == 1, log
