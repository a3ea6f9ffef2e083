"""A suggested command addresses the cluster that its message concerns, however that was selected."""

import json
import re
import shlex
import sys

import pytest

from bkctl.admin.rpc.stubs import readdressed
from bkctl.admin.v1 import admin_pb2 as pb
from bkctl.cli import command_tree
from bkctl.cli.options import GlobalOptions, addressee_of
from bkctl.cli.traits import traits_of
from bkctl.config.contexts import Context
from bkctl.errors import NotFoundError
from bkctl.runtime import advice
from bkctl.runtime.advice import Addressee, Command, addressing, readdress
from bkctl.streams.namespace import LogNamespace

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("addressed_advice")]

PROD = Addressee(("-C", "prod"), ("-C", "prod"))
FILE = Addressee(("-c", "b.conf"), ("-u", "zk://a/l"))
OWN = FILE._replace(bookie=("-c", "b.conf"))


@pytest.mark.parametrize(
    ("addressee", "command", "expected"),
    [
        (Addressee(), Command("ledger diagnose", 7), "ledger diagnose 7"),
        (PROD, Command("ledger diagnose", 7), "-C prod ledger diagnose 7"),
        (PROD, Command("disk online", "b1", "/my disk"), "-C prod disk online b1 '/my disk'"),
        (PROD, Command("cookie diff -c FILE"), "cookie diff -c FILE"),
        (PROD, Command("context use test"), "context use test"),
        (PROD, Command("health --explain", "GC_PAUSED"), "-C prod health --explain GC_PAUSED"),
        (PROD, Command("index stats"), "index stats"),
        (FILE, Command("health"), "-c b.conf health"),
        (FILE, Command("gc status", "b2"), "-c b.conf gc status b2"),
        (FILE, Command("gc pause --deletions"), "-c b.conf gc pause --deletions"),
        (FILE, Command("bookie why-readonly"), "-u zk://a/l bookie why-readonly"),
        (FILE, Command("index stats"), "index stats"),
        (OWN, Command("bookie why-readonly"), "-c b.conf bookie why-readonly"),
        (OWN, Command("index stats"), "-c b.conf index stats"),
        (PROD._replace(bookie=OWN.bookie), Command("bookie expand"), "-C prod -c b.conf bookie expand"),
    ],
)
def test_a_command_gets_the_options_that_it_needs(addressee, command, expected):
    with addressing(lambda: addressee):
        assert str(command) == f"bkctl {expected}"


def test_the_renderer_knows_what_every_command_selects():
    for node in command_tree.nodes():
        if node.verbs or node.path[0] == "context" or node.path == ("generate", "k8s"):
            continue  # no advice needs these commands to name a cluster
        has_conf = any(parameter.name == "conf" for parameter in node.command.params)
        expected = {
            (False, False): advice.WITHOUT_CLUSTER,
            (False, True): advice.ON_FILES,
            (True, True): advice.ON_BOOKIE,
            (True, False): None,
        }[traits_of(node.command).cluster, has_conf]
        assert advice.kind_of(node.path) is expected, node.line


def test_values_are_quoted_and_have_no_password(monkeypatch):
    expected = "bkctl -u 'zk+null://(hidden)@a;b/l' --proxy-url 'socks5://(hidden)@p:1' health"
    uri, proxy_url = "zk+null://me:secret@a;b/l", "socks5://me:secret@p:1"
    with addressing(lambda: addressee_of(GlobalOptions(metadata_uri=uri, proxy_url=proxy_url))):
        assert str(Command("health")) == expected
    monkeypatch.setenv("BKCTL_PROXY_URL", proxy_url)
    with addressing(lambda: addressee_of(GlobalOptions(selected=Context("", uri, proxy_url=proxy_url)))):
        assert str(Command("health")).endswith("""a;b/l' --proxy-url "$BKCTL_PROXY_URL" health""")


@pytest.mark.parametrize(
    ("sent", "expected"),
    [
        ("run 'bkctl gc resume'", "run 'bkctl -C prod gc resume b1'"),
        ("run 'bkctl -c /etc/b.conf scrub start'", "run 'bkctl -C prod scrub start b1'"),
        ("see 'bkctl -u 'zk://a;b/l' ledger diagnose 7'", "see 'bkctl -C prod ledger diagnose 7'"),
        ("until 'bkctl gc resume --deletions'", "until 'bkctl -C prod gc resume --deletions'"),
        ("run 'bkctl -c b.conf index rebuild ledgers'", None),
        ("run `bkctl bookie config set a=1 -c f && bkctl bookie config reload b1`", None),
        ("bkctl would not find it", None),
    ],
)
def test_a_bookies_advice_is_addressed_for_the_reader(sent, expected):
    with addressing(lambda: PROD):
        assert readdress(sent, "b1") == (expected or sent)


def test_all_texts_of_a_response_are_addressed():
    sent = pb.Description(mode=pb.Mode(read_only_reasons=["full", "see 'bkctl gc status'"]))
    with addressing(lambda: PROD):
        reasons = readdressed(sent, "b1").mode.read_only_reasons
    assert list(reasons) == ["full", "see 'bkctl -C prod gc status b1'"]


@pytest.fixture
def staging(bkctl, uri, tmp_path):
    """The current context, beside the context `prod` for `uri`."""
    other = f"sqlite://{tmp_path}/staging.db"
    assert bkctl("cluster", "init", "-u", other).code == 0
    for words in (("add", "staging", other), ("add", "prod", uri), ("use", "staging")):
        assert bkctl("context", *words).code == 0
    return other


def paused(bkctl, uri):
    return "DELETIONS_PAUSED" in bkctl("health", "-u", uri).out


@pytest.mark.parametrize("way", ["-C", "-u", "-c", "BKCTL_CONTEXT", "BKCTL_METADATA_URI", "current"])
@pytest.mark.parametrize("output", [(), ("-o", "json")], ids=["pipe", "json"])
def test_pasted_advice_changes_only_its_cluster(bkctl, uri, staging, tmp_path, monkeypatch, way, output):
    (conf := tmp_path / "b.conf").write_text(f"metadataServiceUri={uri}\n")
    value = {"-u": uri, "BKCTL_METADATA_URI": uri, "-c": str(conf)}.get(way, "prod")
    assert bkctl("-C", "prod", "gc", "pause", "--deletions").code == 0
    assert bkctl("gc", "pause", "--deletions").code == 0
    with monkeypatch.context() as selecting:
        if way.startswith("BKCTL"):
            selecting.setenv(way, value)
        elif way == "current":
            bkctl("context", "use", "prod")
        result = bkctl(*((way, value) if way.startswith("-") else ()), "health", *output)
    bkctl("context", "use", "staging")
    if output:
        (line,) = (
            row["next"] for row in json.loads(result.out)["items"] if row["code"] == "DELETIONS_PAUSED"
        )
    else:
        (line,) = re.findall("next, for DELETIONS_PAUSED: (.*)", result.err)
    assert bkctl(*shlex.split(line)[1:], "--yes").code == 0
    assert (paused(bkctl, uri), paused(bkctl, staging)) == (False, True)


@pytest.mark.parametrize(
    ("line", "variable"),
    [
        ("ledger undelete 3 -C prod", ""),
        ("ledger undelete 3", "prod"),
        ("health --explain DELETIONS_PAUSED -C prod -o wide", ""),
    ],
)
def test_advice_names_the_cluster_of_a_command_that_never_uses_it(
    bkctl, staging, monkeypatch, line, variable
):
    if variable:
        monkeypatch.setenv("BKCTL_CONTEXT", variable)
    result = bkctl(*line.split())
    suggested = re.findall(r"bkctl (.{0,8})(?:undo|gc resume)", result.out + result.err)
    assert set(suggested) == {"-C prod "}


def test_advice_for_a_namespace_never_names_an_unrelated_context(bkctl, staging, monkeypatch):
    async def find_none(*_arguments, **_options):
        raise NotFoundError(f"create one with {Command('log bind /ns')}")

    monkeypatch.setattr(LogNamespace, "open", find_none)
    error = bkctl("log", "list", "--namespace", "distributedlog://127.0.0.1:1/ns").err
    assert "bkctl -u zk://127.0.0.1:1/ledgers log bind /ns" in error


def test_an_error_has_no_password_of_a_uri(bkctl):
    assert "s3cret" not in bkctl("health", "-u", "zk://me:s3cret@127.0.0.1:1/ledgers").err
    assert "replace (hidden)" in bkctl("health", "--proxy-url", "socks5://(hidden)@127.0.0.1:1").err


def test_the_advice_of_an_error_has_the_selection(bkctl, uri):
    result = bkctl("undo", "apply", "last", "-u", uri, "-o", "json")
    message, document = result.err.splitlines()[-2:]
    assert f"bkctl -u {uri} undo list" in message
    assert f"bkctl -u {uri} undo list" in json.loads(document)["message"]


def test_a_change_without_a_question_names_its_cluster(bkctl, staging, monkeypatch):
    assert f"done on cluster staging ({staging})" in bkctl("gc", "pause", "--deletions").err
    for words in (("autorecovery", "off", "--dry-run"), ("autorecovery", "off", "-q"), ("bookie", "list")):
        assert "done on" not in bkctl(*words).err
    assert "done on" not in bkctl("-C", "staging", "autorecovery", "off").err
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    assert "done on cluster staging" in bkctl("-C", "staging", "gc", "resume", "--deletions").err
