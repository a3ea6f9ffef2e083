"""On a bookie's host, its configuration names the cluster and the credentials for every command."""

import io

import pytest

from tests.unit.cli.threaded_bookie import ThreadedBookie


@pytest.fixture
def conf(tmp_path, uri):
    file = tmp_path / "bk.conf"
    file.write_text(f"metadataServiceUri={uri}\nbookieId=bookie-1\n")
    return file


@pytest.mark.slow
def test_commands_present_the_token_of_the_file(bkctl, tmp_path, uri, conf, monkeypatch):
    (tmp_path / "token").write_text("t" * 32)
    (tmp_path / "tokens").write_text(f"operator: {'t' * 32}")
    with ThreadedBookie(uri, tmp_path, **{"bkctl.adminTokens": str(tmp_path / "tokens")}):
        assert bkctl("bookie", "flush", "bookie-1", "-c", str(conf)).code == 5
        conf.write_text(f"{conf.read_text()}bkctl.adminToken={tmp_path}/token\n")
        for line in ("bookie flush bookie-1", "gc status bookie-1", "disk list", "ledger list", "health"):
            results = [bkctl(*line.split(), "-c", str(conf)), bkctl("-c", str(conf), *line.split())]
            with monkeypatch.context() as patch:
                patch.setenv("BOOKIE_CONF", str(conf))
                results.append(bkctl(*line.split()))
            for result in results:
                assert "1 rw" in result.err if line == "health" else result.code == 0, result
                assert "BOOKIE_UNCHECKED" not in result.out


def test_the_option_precedes_a_context_and_the_variable_follows_it(bkctl, tmp_path, uri, conf, monkeypatch):
    other, info = f"sqlite://{tmp_path}/other.db", ("cluster", "info", "-o", "json")
    assert bkctl("cluster", "init", "-u", other).code == 0
    assert bkctl("context", "add", "other", other).code == bkctl("context", "use", "other").code == 0
    monkeypatch.setenv("BOOKIE_CONF", str(conf))
    assert other in bkctl(*info).out
    assert uri in bkctl(*info, "-c", str(conf)).out
    assert bkctl(*info, "-c", str(conf), "-C", "other").code == 2
    monkeypatch.setattr("sys.stdin", io.StringIO(" ".join(info)))
    assert uri in bkctl("repl", "-c", str(conf)).out


def test_a_read_only_context_of_the_same_cluster_still_applies(bkctl, uri, conf):
    assert bkctl("context", "add", "own", uri, "--read-only").code == bkctl("context", "use", "own").code == 0
    assert bkctl("bookie", "flush", "bookie-1", "-c", str(conf)).code == 4


def test_the_variable_is_not_mixed_with_the_options_of_another_bookie(bkctl, tmp_path, conf, monkeypatch):
    conf.write_text(f"{conf.read_text()}journalDirectories={tmp_path}/j\nledgerDirectories={tmp_path}/l\n")
    monkeypatch.setenv("BOOKIE_CONF", str(conf))
    assert "bookie-1" in bkctl("bookie", "init").out
    result = bkctl("bookie", "format", "-j", str(tmp_path / "other"), "--dry-run")
    assert (result.code, "BOOKIE_CONF" in result.err) == (2, True)
    assert "does not read it" in bkctl("bookie", "start").err
