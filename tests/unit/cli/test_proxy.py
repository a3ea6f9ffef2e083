"""Which proxy a command uses, and that its credentials are never shown."""

import json
import os

import pytest

from bkctl.cli.commands.top.context_switch import restart_with
from bkctl.cli.dynamic_completion import print_fresh_values
from bkctl.cli.exit_codes import ExitCode
from bkctl.client.factory import configure_process, select_cluster
from bkctl.config.contexts import INHERITED_VARIABLE, Context, contexts_path, environment_with
from bkctl.errors import MetadataUnreachableError
from bkctl.security.credentials import proxy_of
from tests.unit.cli.results import items

ZOOKEEPER = "zk://zk.test:2181/ledgers"


@pytest.fixture
def url(proxy):
    """The URL of a proxy that rejects its password, so that a command fails at once."""
    proxy.login = b"me", b"other"
    return proxy.url.replace("//", "//me:s3cret@")


def shown(bkctl, *words):
    return items(bkctl("context", "show", "-o", "json", *words))[0]["proxy_url"]


def test_the_option_overrides_the_context_which_overrides_the_variable(bkctl, uri, monkeypatch):
    for name in ("ALL_PROXY", "all_proxy", "HTTPS_PROXY", "https_proxy", "http_proxy", "grpc_proxy"):
        monkeypatch.setenv(name, "socks5://usual.test")
    assert bkctl("context", "add", "prod", uri).code == 0
    assert shown(bkctl) is None
    assert "proxy_url" not in json.loads(contexts_path().read_text())["contexts"]["prod"]
    monkeypatch.setenv("BKCTL_PROXY_URL", "socks5://variable.test")
    assert shown(bkctl) == shown(bkctl, "-u", uri) == "socks5://variable.test"
    assert select_cluster(uri, "")[1].proxy_url == ""
    assert bkctl("context", "set", "prod", "proxy-url=socks5://context.test").code == 0
    assert shown(bkctl) == select_cluster("", "prod")[1].proxy_url == "socks5://context.test"
    assert shown(bkctl, "--proxy-url", "socks5://option.test") == "socks5://option.test"
    assert shown(bkctl, "--proxy-url", "none") is None
    assert bkctl("context", "set", "prod", "proxy-url=").code == 0
    assert json.loads(contexts_path().read_text())["contexts"]["prod"].keys() == {"metadata_uri", "read_only"}


@pytest.mark.slow
@pytest.mark.parametrize(
    "words",
    [
        ["ledger", "list", "-vv", "-u", ZOOKEEPER],
        ["pulsar", "orphans", "--also", "zk:zk.test:2181/pulsar"],
        ["log", "list", "--namespace", "distributedlog://zk.test:2181/logs"],
        ["bookie", "probe", "--live", "--address", "b1.test:3181", "-o", "json"],
        ["context", "accept", "far"],
        ["repl", "-C", "far", "-e", "ledger list"],
        ["repl", "-e", "use far", "-e", "ledger list"],
    ],
    ids=" ".join,
)
def test_other_routes_to_a_server_use_the_proxy(bkctl, uri, proxy, url, words):
    contexts = {"near": {"metadata_uri": uri}, "far": {"metadata_uri": ZOOKEEPER}}
    contexts_path().parent.mkdir(parents=True, exist_ok=True)
    contexts_path().write_text(json.dumps({"current": "near", "contexts": contexts}))
    result = bkctl(*words, "--proxy-url", url)
    assert result.code == ExitCode.UNREACHABLE
    assert f"the proxy {proxy.url} rejects the user" in result.out + result.err
    assert "s3cret" not in result.out + result.err
    assert (proxy_of(), os.environ.get("BKCTL_PROXY_URL")) == (None, None)


def test_completion_uses_the_proxy_of_its_line(url, request):
    request.addfinalizer(configure_process)
    with pytest.raises(MetadataUnreachableError, match="the proxy"):
        print_fresh_values(["ledgers", "bkctl", "-u", ZOOKEEPER, f"--proxy-url={url}"])


def test_top_keeps_the_default_proxy_for_the_next_context(monkeypatch):
    environments = []
    monkeypatch.setenv("BKCTL_PROXY_URL", "socks5://gateway.test")
    monkeypatch.setattr(os, "execve", lambda _program, _words, environment: environments.append(environment))
    restart_with("other", [])
    assert environments[0]["BKCTL_PROXY_URL"] == "socks5://gateway.test"


def test_a_child_inherits_a_proxy_and_otherwise_gets_no_new_key(bkctl, monkeypatch):
    assert "proxy_url" not in environment_with(Context("", ZOOKEEPER))[INHERITED_VARIABLE]
    for name, value in environment_with(Context("", ZOOKEEPER, proxy_url="socks5://parent.test")).items():
        monkeypatch.setenv(name, value)
    assert shown(bkctl) == "socks5://parent.test"


@pytest.mark.system
def test_only_the_contexts_file_has_the_password(bkctl, uri, url, tmp_path):
    results = [
        bkctl("context", "add", "prod", uri, "--proxy-url", url),
        bkctl("autorecovery", "delay", "5m", "--proxy-url", url),
        bkctl("autorecovery", "delay", "6m", f"--proxy-url={url}"),
        *(bkctl(*line.split(), "-o", "json") for line in ("context list", "events", "undo list")),
    ]
    assert {each.code for each in results} == {0}
    assert "s3cret" not in repr(results)
    assert "--proxy-url=socks5://(hidden)@" in results[-1].out
    files = [path for path in tmp_path.rglob("*") if path.is_file() and b"s3cret" in path.read_bytes()]
    assert files == [contexts_path()]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("ledger list --proxy-url http://me:s3cret@h", "--proxy-url is invalid"),
        ("ledger list --proxy-url=", "--proxy-url is invalid"),
        ("ledger list", "BKCTL_PROXY_URL is invalid"),
        ("context set prod proxy-url=me:s3cret@h", "proxy-url is invalid"),
        ("context set prod socks5://me:s3cret@h", "write KEY=VALUE"),
        ("ledger list socks5://me:s3cret@h", "(hidden)"),
    ],
)
def test_a_bad_url_gets_one_line_that_names_its_source(bkctl, uri, monkeypatch, line, message):
    monkeypatch.setenv("BKCTL_METADATA_URI", uri)
    monkeypatch.setenv("BKCTL_PROXY_URL", "socks5://me:s3cret")
    result = bkctl(*line.split())
    assert (result.code, result.err.count("\n")) == (ExitCode.USAGE, 1)
    assert message in result.err
    assert "s3cret" not in result.err
