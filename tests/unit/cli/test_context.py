"""Contexts, and the order in which a command finds its cluster."""

import json
import multiprocessing
from pathlib import Path

import pytest

from bkctl.cli.context import resolve_context
from bkctl.cli.options import GlobalOptions
from bkctl.config.contexts import Context, contexts_path, edit_contexts, read_contexts
from bkctl.config.security import read_client_conf
from bkctl.errors import CorruptDataError, NotFoundError
from tests.unit.cli.conftest import Bkctl

pytestmark = pytest.mark.slow

PROD = "sqlite:///nonexistent/prod.db"
TEST = "sqlite:///nonexistent/test.db"


@pytest.fixture
def two(bkctl: Bkctl) -> Bkctl:
    assert bkctl("context", "add", "prod", PROD, "--protect").code == 0
    assert bkctl("context", "add", "test", TEST).code == 0
    return bkctl


def uri(**options: str) -> str:
    return resolve_context(GlobalOptions(**options)).metadata_uri  # type: ignore[arg-type]


@pytest.mark.parametrize("option", ["--protect", "--read-only"])
def test_a_context_is_protected_without_a_warning(bkctl: Bkctl, option: str) -> None:
    assert "warning" not in bkctl("context", "add", "prod", PROD, option).err
    assert json.loads(contexts_path().read_text())["contexts"]["prod"]["read_only"]


def test_a_global_read_only_option_also_protects_a_context(bkctl: Bkctl) -> None:
    assert "warning" not in bkctl("--read-only", "context", "add", "prod", PROD).err
    assert json.loads(contexts_path().read_text())["contexts"]["prod"]["read_only"]


def test_contexts_live_in_the_configuration_directory(two: Bkctl, tmp_path: Path) -> None:
    assert contexts_path() == tmp_path / "config" / "bkctl" / "contexts.json"
    assert json.loads(contexts_path().read_text())["contexts"]["prod"] == {
        "metadata_uri": PROD,
        "read_only": True,
    }


def test_the_first_context_becomes_current(two: Bkctl) -> None:
    rows = json.loads(two("context", "list", "-o", "json").out)["items"]
    assert [(row["name"], row["current"]) for row in rows] == [("prod", True), ("test", False)]


def test_use_changes_the_current_one_and_prints_how_to_go_back(two: Bkctl) -> None:
    result = two("context", "use", "test")
    assert result.code == 0
    assert "bkctl context use prod" in result.err
    assert uri() == TEST


def test_add_says_which_cluster_commands_work_on(bkctl: Bkctl) -> None:
    assert bkctl("context", "add", "prod", PROD).err.endswith("\ncommands now work on 'prod'\n")
    assert bkctl("context", "add", "test", TEST).err.endswith(
        "commands still work on 'prod'; to change that: bkctl context use test\n"
    )


def test_use_does_not_promise_what_a_variable_prevents(two: Bkctl, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BKCTL_CONTEXT", "prod")
    assert two("context", "use", "test").err == (
        "'test' is selected, but BKCTL_CONTEXT overrides it; to use the context: unset BKCTL_CONTEXT\n"
    )
    assert uri() == PROD


def test_flags_win_over_environment_over_current_context(two: Bkctl, monkeypatch: pytest.MonkeyPatch) -> None:
    assert uri() == PROD
    monkeypatch.setenv("BKCTL_CONTEXT", "test")
    assert uri() == TEST
    monkeypatch.setenv("BKCTL_METADATA_URI", "sqlite:///env.db")
    assert uri() == "sqlite:///env.db"
    assert uri(context="prod") == PROD
    assert uri(context="prod", metadata_uri="sqlite:///flag.db") == "sqlite:///flag.db"


def test_an_unknown_context_names_the_known_ones(two: Bkctl) -> None:
    with pytest.raises(NotFoundError, match="prod, test"):
        uri(context="dev")


def test_without_any_context_the_way_to_the_first_one_is_reported(bkctl: Bkctl) -> None:
    result = bkctl("context", "use", "prod")
    assert result.err == "bkctl: no context 'prod'; create it with: bkctl context add prod URI\n"


def test_add_rejects_an_existing_name_without_replace(two: Bkctl) -> None:
    result = two("context", "add", "test", "sqlite:///other.db")
    assert result.code == 8
    assert "--replace" in result.err
    assert two("context", "add", "test", "sqlite:///other.db", "--replace").code == 0
    assert read_contexts().by_name["test"].metadata_uri == "sqlite:///other.db"


@pytest.mark.parametrize(("name", "bad"), [("a b", TEST), ("", TEST), ("-x", TEST), ("ok", "http://nowhere")])
def test_add_refuses_unusable_names_and_uris(bkctl: Bkctl, name: str, bad: str) -> None:
    assert bkctl("context", "add", "--", name, bad).code == 2
    assert read_contexts().by_name == {}


def test_rm_of_the_current_context_leaves_none_current(two: Bkctl) -> None:
    assert two("context", "rm", "prod").code == 0
    assert read_contexts().current is None
    assert list(read_contexts().by_name) == ["test"]


def test_rm_of_one_unknown_name_removes_none(two: Bkctl) -> None:
    assert two("context", "rm", "test", "dev").code == 3
    assert set(read_contexts().by_name) == {"prod", "test"}


def test_show_reports_the_cluster_that_commands_work_on(two: Bkctl) -> None:
    assert json.loads(two("context", "show", "-o", "json").out)["items"][0]["metadata_uri"] == PROD
    assert json.loads(two("context", "show", "test", "-o", "json").out)["items"][0]["metadata_uri"] == TEST


def test_protected_contexts_refuse_changes_before_anything_is_opened(two: Bkctl) -> None:
    result = two("ledger", "delete", "1", "--confirm", "1")
    assert result.code == 4
    assert "read-only" in result.err


@pytest.mark.parametrize("text", ["{", "[]", '{"current": null}', '{"current": null, "contexts": {"a": 1}}'])
def test_a_corrupt_file_is_reported_and_not_overwritten(bkctl: Bkctl, text: str) -> None:
    contexts_path().parent.mkdir(parents=True)
    contexts_path().write_text(text)
    with pytest.raises(CorruptDataError, match=r"contexts\.json"):
        read_contexts()
    assert bkctl("context", "add", "a", TEST).code == 7
    assert contexts_path().read_text() == text


def _add_some(start: int) -> None:
    for number in range(start, start + 10):
        with edit_contexts() as contexts:
            contexts.add(Context(f"c{number}", TEST))


def test_changes_of_two_processes_are_both_kept() -> None:
    spawn = multiprocessing.get_context("fork")
    processes = [spawn.Process(target=_add_some, args=(start,)) for start in (0, 100)]
    for process in processes:
        process.start()
    for process in processes:
        process.join()
    assert len(read_contexts().by_name) == 20


def test_a_bookies_configuration_names_its_cluster(two: Bkctl, tmp_path: Path) -> None:
    """Not the current one: a collection of garbage would begin on a namesake elsewhere."""
    assert two("context", "use", "test").code == 0
    conf = tmp_path / "bk_server.conf"
    conf.write_text("bookieId=b1\nmetadataServiceUri=sqlite:///no/such/directory/metadata.db\n")
    for words in ("gc run", "gc status", "bookie why-readonly", "bookie readonly on", "bookie flush"):
        asked = two(*words.split(), "-c", str(conf))
        assert "/no/such/directory/metadata.db" in asked.err, words
        named = two(*words.split(), "b1", "-c", str(conf))
        assert "/no/such/directory" in named.err, words


@pytest.mark.parametrize("content", [b"", b"\n", b"\0" * 64])
def test_an_empty_file_holds_no_contexts(bkctl: Bkctl, content: bytes) -> None:
    contexts_path().parent.mkdir(parents=True)
    contexts_path().write_bytes(content)
    assert json.loads(bkctl("context", "list", "-o", "json").out)["items"] == []
    assert bkctl("context", "add", "prod", PROD).code == 0
    assert uri() == PROD


def client_conf(name: str) -> Path:
    return Path(read_contexts().by_name[name].client_conf)


def test_set_says_how_to_get_in_and_only_the_owner_reads_it(two: Bkctl, tmp_path: Path) -> None:
    password = tmp_path / "password"
    password.write_text("s3cret")
    done = two(
        "context", "set", "prod", "bkctl.zookeeperUser=alice", f"bkctl.zookeeperPassword={password}",
        "tlsHostnameVerificationEnabled=false",
    )  # fmt: skip
    assert done.code == 0, done.err
    settings = read_client_conf(str(client_conf("prod")))
    assert (settings.zk_user, settings.zk_password, settings.tls_verify_host) == (
        "alice",
        str(password),
        False,
    )
    assert {path.stat().st_mode & 0o777 for path in (contexts_path(), client_conf("prod"))} == {0o600}
    assert two("context", "set", "prod", "bkctl.zookeeperUser=", "readEntryTimeoutSec=").code == 0
    assert read_client_conf(str(client_conf("prod"))).zk_user == ""
    assert read_contexts().by_name["prod"].read_only


@pytest.mark.parametrize(
    ("pair", "why"),
    [
        ("zookeeper.ssl.keyStore.password=s3cret", "a secret on the command line"),
        ("bkctl.zookeeperUsr=x", "did you mean bkctl.zookeeperUser?"),
        ("alice", "write KEY=VALUE"),
        ("tlsProviderFactoryClass=perhaps", "tlsProviderFactoryClass"),
    ],
)
def test_set_refuses_what_a_context_cannot_have(two: Bkctl, pair: str, why: str) -> None:
    refused = two("context", "set", "prod", pair)
    assert (refused.code, why in refused.err, "s3cret" in refused.err) == (2, True, False)
    assert read_contexts().by_name["prod"].client_conf == ""


def test_set_keeps_a_tilde_that_names_no_user(two: Bkctl) -> None:
    assert two("context", "set", "prod", "bkctl.zookeeperUser=~no-such-user").code == 0
    assert read_client_conf(str(client_conf("prod"))).zk_user == "~no-such-user"


def test_set_warns_of_a_key_that_no_command_reads(two: Bkctl) -> None:
    result = two("context", "set", "prod", "readEntryTimeoutSec=60")
    assert (result.code, "readEntryTimeoutSec has no effect" in result.err) == (0, True)


def test_the_environment_says_how_to_get_in_where_no_context_does(
    two: Bkctl, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert two("context", "set", "prod", "bkctl.zookeeperUser=alice").code == 0
    monkeypatch.setenv("BKCTL_CLIENT_CONF", "/other")
    assert resolve_context(GlobalOptions(context="prod")).client_conf == str(client_conf("prod"))
    assert resolve_context(GlobalOptions(metadata_uri=PROD)).client_conf == "/other"
