"""What remembers a cluster follows its instance id. A symbolic link stands for a forwarded port."""

import json
import shlex

import pytest

from bkctl.cli.local_context import adopt_local_cluster
from bkctl.cli.shared.health_mutes import mutes_path
from bkctl.config.contexts import accept_cluster, contexts_path, select_context
from bkctl.config.instances import edit_known_clusters, instances_path, known_cluster
from bkctl.config.json_file import write_object
from bkctl.errors import WrongClusterError
from bkctl.localcluster.state import ClusterState, write_state
from bkctl.metadata.identity import ClusterCheck
from bkctl.operations import BlockingBookKeeperAdmin

pytestmark = pytest.mark.slow

CHANGE = "autorecovery delay 5"


class Site:
    """The clusters `a` and `b`, and a tunnel that leads to the first."""

    def __init__(self, bkctl, directory):
        self._bkctl, self.directory = bkctl, directory
        self.uris = {name: f"sqlite://{directory}/{name}/metadata.db" for name in ("a", "b", "tunnel")}
        for name in "ab":
            (directory / name).mkdir()
            self.done(f"cluster init -u {self.uris[name]}")
        self.forward_to("a")

    def forward_to(self, name):
        (self.directory / "tunnel").unlink(missing_ok=True)
        (self.directory / "tunnel").symlink_to(name)

    def run(self, line):
        return self._bkctl(*shlex.split(line.format(**self.uris, work=self.directory)))

    def done(self, line):
        result = self.run(line)
        assert result.code == 0, (line, result)
        return result

    def items(self, line):
        return json.loads(self.run(f"{line} -o json").out)["items"]

    def id_of(self, name):
        return self.items(f"cluster info -u {self.uris[name]}")[0]["instance_id"]


@pytest.fixture
def site(bkctl, tmp_path):
    return Site(bkctl, tmp_path)


@pytest.mark.parametrize("selection", ["-C staging", "-u {tunnel}", "-u {a}"])
@pytest.mark.parametrize(
    "steps",
    [
        "metadata format --confirm ID",
        "metadata format --confirm ID; undo apply last --yes",
        "cluster nuke --confirm ID; cluster init",
        "cluster nuke --confirm ID; undo apply last --yes",
        "cluster nuke --confirm ID; cluster init; undo apply last --yes",
        "metadata restore {work}/c.gz --yes",
    ],
)
def test_a_context_follows_only_its_own_cluster_through_a_replacement(site, selection, steps):
    site.done("cluster init -u sqlite://{work}/c.db")
    site.done("metadata backup {work}/c.gz -u sqlite://{work}/c.db")
    site.forward_to("b")
    site.done("context add prod {tunnel}")
    site.forward_to("a")
    site.done("context add staging {tunnel}")
    for step in steps.replace("ID", site.id_of("a")).split(";"):
        site.done(f"{selection} {step}")
    assert "warning" not in site.done(f"-C staging {CHANGE}").err
    assert site.run(f"-C prod {CHANGE}").code == 4
    site.forward_to("b")
    assert (site.run(f"-C staging {CHANGE}").code, site.run(f"-C prod {CHANGE}").code) == (4, 0)


def lose_cluster(site):
    """Give the cluster `a` a context and a backup, delete its store, and return its id."""
    site.done("context add prod {a}")
    site.done("metadata backup {work}/a.gz")
    former = site.id_of("a")
    for path in (site.directory / "a").iterdir():
        path.unlink()
    return former


@pytest.mark.parametrize(
    "init",
    [
        "cluster init", "cluster init --yes", "cluster init --dry-run", "cluster init --confirm other",
        "cluster init -u {a}", "shell initnewcluster", "shell initnewcluster -o json", "shell metaformat -n",
    ],
)  # fmt: skip
def test_a_lost_cluster_is_not_replaced_and_can_be_restored(site, init):
    former = lose_cluster(site)
    result = site.run(init)
    assert (result.code, list((site.directory / "a").iterdir())) == (4, [])
    assert ("metadata restore FILE" in result.err, f"init --confirm {former}" in result.err) == (True, True)
    site.done("metadata restore {work}/a.gz --yes")
    assert "already exists" in site.done("cluster init").err
    site.done(CHANGE)
    assert site.id_of("a") == former


@pytest.mark.parametrize("init", ["cluster init --confirm ID", "shell metaformat -n -f"])
def test_a_lost_cluster_is_replaced_with_consent(site, init):
    former = lose_cluster(site)
    assert "warning" not in site.done(init.replace("ID", former)).err
    site.done(CHANGE)
    assert site.id_of("a") != former


@pytest.mark.parametrize("init", ["cluster init", "shell initnewcluster", "shell metaformat -n"])
def test_a_deleted_cluster_is_replaced_without_consent(site, init):
    site.done("context add prod {a}")
    site.done(f"cluster nuke --confirm {site.id_of('a')}")
    assert "warning" not in site.done(init).err


def test_a_context_follows_a_format_by_the_library(site):
    site.done("context add staging {a}")
    BlockingBookKeeperAdmin.format(BlockingBookKeeperAdmin.plan_cluster_removal(site.uris["a"]))
    site.done(CHANGE)


def test_a_shell_follows_its_own_format(site):
    site.done(f"repl -u {{a}} -e 'metadata format --confirm {site.id_of('a')}' -e '{CHANGE}'")


def test_the_context_of_a_deleted_cluster_accepts_no_existing_one(site):
    site.done("context add staging {tunnel}")
    site.done("metadata backup {work}/a.gz")
    site.done(f"cluster nuke --confirm {site.id_of('a')}")
    site.forward_to("b")
    for line in "cluster init", "metadata restore {work}/a.gz --yes", CHANGE:
        assert site.run(line).code == 4


def test_formatting_a_restored_copy_leaves_the_context_with_the_original(site):
    site.done("context add prod {tunnel}")
    site.done("metadata backup {work}/a.gz")
    site.done("metadata restore {work}/a.gz --yes -u {b}")
    site.done(f"metadata format --confirm {site.id_of('b')} -u {{b}}")
    site.done(CHANGE)
    site.forward_to("b")
    assert site.run(CHANGE).code == 4


def test_the_context_of_an_unavailable_cluster_adopts_the_first_unprotected_one(site):
    site.done("context add prod {b} --protect")
    site.forward_to("nothing")
    assert "no cluster was reached" in site.done("context add staging {tunnel} --use").err
    site.forward_to("b")
    assert site.run(CHANGE).code == 4
    site.forward_to("a")
    site.done(CHANGE)
    assert site.items("context show")[0]["instance_id"] == site.id_of("a")


def test_a_recreated_local_cluster_keeps_its_context(site):
    site.done("context add local {tunnel}")
    site.forward_to("b")
    adopt_local_cluster(site.uris["tunnel"], site.id_of("b"))
    site.done(CHANGE)


def test_an_unprotected_context_may_change_a_protected_cluster(site):
    site.done("context add prod {a} --protect")
    assert site.run(f"-u {{a}} {CHANGE}").code == 4
    site.done("context add admin {a}")
    site.done(f"-C admin {CHANGE}")
    site.done(f"-u {{a}} {CHANGE}")
    assert site.run(f"-u {{tunnel}} {CHANGE}").code == 4


def write_old_contexts(site, **contexts):
    """Write contexts as 0.6.0 did, without instance ids. Each is a pair of a cluster and its protection."""
    entries = {
        name: {"metadata_uri": site.uris[at], "read_only": flag} for name, (at, flag) in contexts.items()
    }
    contexts_path().parent.mkdir(parents=True, exist_ok=True)
    write_object(contexts_path(), {"current": next(iter(contexts)), "contexts": entries})


@pytest.mark.parametrize("first_use", ["ledger list", CHANGE, "repl -e 'ledger list'", "library"])
def test_a_context_of_an_earlier_release_belongs_to_the_cluster_of_its_first_use(site, first_use):
    write_old_contexts(site, old=("tunnel", False))
    before = contexts_path().read_bytes()
    if first_use == "library":
        BlockingBookKeeperAdmin(context="old").close()
    else:
        assert "warning" not in site.done(first_use).err
    site.forward_to("b")
    assert (site.run(CHANGE).code, contexts_path().read_bytes()) == (4, before)
    with pytest.raises(WrongClusterError):
        BlockingBookKeeperAdmin(context="old")


def test_an_id_that_the_previous_release_stored_for_an_old_context_is_enforced(site):
    write_old_contexts(site, old=("tunnel", False))
    entry = {"metadata_uri": site.uris["tunnel"], "instance_id": site.id_of("b"), "enforced": False}
    write_object(instances_path(), {"old": entry})
    assert site.run(CHANGE).code == 4


def test_a_dry_run_and_a_completion_store_no_id(site):
    write_old_contexts(site, old=("tunnel", False))
    site.done(f"{CHANGE} --dry-run")
    site.done("__values ledgers bkctl ledger show")
    assert not instances_path().exists()


def test_a_context_works_if_its_id_cannot_be_stored(site, caplog):
    write_old_contexts(site, old=("a", False))
    instances_path().with_suffix(".lock").mkdir()  # unlike a permission, this also stops root
    result = site.done("cluster info -o name")
    assert (result.out, "was not saved" in result.err + caplog.text) == (f"{site.id_of('a')}\n", True)
    site.done(CHANGE)


def test_of_two_concurrent_first_uses_only_one_cluster_is_changed(site, monkeypatch):
    def let_the_other_command_win():
        accept_cluster("old", site.uris["tunnel"], other_id)
        return edit_known_clusters()

    write_old_contexts(site, old=("tunnel", False))
    other_id = site.id_of("b")
    monkeypatch.setattr("bkctl.metadata.identity.edit_known_clusters", let_the_other_command_win)
    assert site.run(CHANGE).code == 4
    assert known_cluster("old", site.uris["tunnel"]).instance_id == other_id


def test_a_context_whose_uri_was_edited_belongs_to_the_cluster_of_its_next_use(site):
    site.done("context add edited {b}")
    write_old_contexts(site, edited=("tunnel", False))
    assert f"now belongs to the cluster {site.id_of('a')}" in site.done(CHANGE).err
    site.forward_to("b")
    assert site.run(CHANGE).code == 4


def test_a_shell_does_not_store_an_id_for_a_context_that_was_replaced(site):
    site.done("context add moved {a}")
    of_shell = select_context(None, "moved")
    site.done("context add moved {b} --replace")
    ClusterCheck(of_shell).verify(site.id_of("a"))
    assert known_cluster("moved", site.uris["b"]) == (site.uris["b"], site.id_of("b"), True)


def test_the_protection_of_an_earlier_release_applies_before_and_after_its_first_use(site):
    write_old_contexts(site, prod=("a", True))
    assert (site.run(f"-u {{a}} {CHANGE}").code, site.run(CHANGE).code) == (4, 4)
    site.done("ledger list")
    assert site.run(f"-u {{tunnel}} {CHANGE}").code == 4


def test_an_old_context_of_a_protected_cluster_is_rejected_until_it_is_accepted(site):
    write_old_contexts(site, prod=("a", True), admin=("a", False))
    site.done("ledger list")
    result = site.run(f"-C admin {CHANGE}")
    assert (result.code, "bkctl context accept admin" in result.err) == (4, True)
    site.done(f"-u {{a}} {CHANGE}")
    site.done("context accept admin")
    assert "warning" not in site.done(f"-C admin {CHANGE}").err


def test_a_protected_local_cluster_is_not_stopped_by_its_directory(site):
    write_state(site.directory / "a", ClusterState(site.uris["a"], ()))
    site.done("context add other {b}")
    site.done("context add prod {tunnel} --protect")
    assert site.run("cluster down --dir {work}/a").code == 4
    site.done("context rm prod")
    site.done("cluster down --dir {work}/a")


@pytest.mark.parametrize("text", ["[]", "{", '{"prod": 1}', '{"prod": {"instance_id": 1}}'])
def test_malformed_instance_ids_are_reported(site, text):
    site.done("context add prod {a}")
    instances_path().write_text(text)
    result = site.run(CHANGE)
    assert (result.code, str(instances_path()) in result.err) == (7, True)
    assert "cannot check whether" in site.done(f"-u {{a}} {CHANGE}").err


def test_a_mute_belongs_to_its_cluster_at_every_address(site):
    def is_muted(name):
        return {row["code"]: row["muted"] for row in site.items(f"health -u {site.uris[name]}")}[code]

    code = site.items("health -u {a}")[0]["code"]
    site.run(f"health -u {{tunnel}} --mute {code}")
    assert code in json.loads(mutes_path().read_text())["mutes"][site.uris["tunnel"]]  # for a rollback
    site.forward_to("b")
    assert (is_muted("a"), is_muted("tunnel")) == (True, False)
    site.run(f"health -u {{a}} --unmute {code}")
    site.forward_to("a")
    assert not is_muted("tunnel")
    mutes_path().write_text(json.dumps({"mutes": {site.uris["a"]: {code: None}}}))  # of an earlier release
    assert is_muted("a")


def test_the_format_of_one_cluster_is_not_undone_in_another_at_its_address(site):
    site.done(f"metadata format --confirm {site.id_of('a')} -u {{tunnel}}")
    (run,) = site.items("undo list -u {a}")
    site.forward_to("b")
    assert site.items("undo list -u {tunnel}") == []
    assert site.run(f"undo apply {run['run']} --yes -u {{tunnel}}").code == 4


def test_backups_rotate_by_cluster_and_not_by_address(site):
    def count_after_backup(name):
        site.done(f"metadata backup --to {{work}}/backups --keep 1 -u {site.uris[name]}")
        return len(list((site.directory / "backups").iterdir()))

    assert (count_after_backup("a"), count_after_backup("tunnel")) == (1, 1)
    site.forward_to("b")
    assert count_after_backup("tunnel") == 2


def test_the_servers_of_a_binding_can_be_given_corrected_and_restored(site):
    def servers(options=""):
        return site.items(f"log bind {options}")[0]["servers"]

    site.done("context add prod {a}")
    assert servers("--servers '127.0.0.1:1;127.0.0.1:2'") == "127.0.0.1:1,127.0.0.1:2"
    site.done("metadata backup {work}/a.gz")
    assert servers("--servers 127.0.0.1:3") == "127.0.0.1:3"
    site.done("log bind --servers 127.0.0.1:4 --dry-run")
    site.done("metadata restore {work}/a.gz --dry-run")
    assert servers() == "127.0.0.1:3"
    site.done("undo apply last --yes")
    assert servers() == "127.0.0.1:1,127.0.0.1:2"
    for options in "--force", "--servers ''", "--servers a,,b", "--servers a/chroot":
        assert site.run(f"log bind {options}").code == 2
