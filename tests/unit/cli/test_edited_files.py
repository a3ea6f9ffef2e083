"""Mistakes in hand-edited files are reported, and a rewrite loses nothing that the user wrote."""

import json

import pytest

from bkctl.cli.shared.health_mutes import mutes_path
from bkctl.config.contexts import contexts_path
from bkctl.localcluster import tls
from bkctl.tui.preferences import preferences_path, read_preferences

pytestmark = pytest.mark.slow


def linked(path, target, data):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.symlink_to(target)
    target.write_bytes(data)
    return target


@pytest.fixture(params=["contexts", "mutes", "tables"])
def edited(request, bkctl, uri):
    """A file's path and main key, and a function that changes the file and returns the messages."""

    def change_preferences():
        preferences = read_preferences(preferences_path())
        preferences.wide = True
        preferences.save()
        return "\n".join(preferences.problems)

    path, change = {
        "contexts": (contexts_path(), lambda: bkctl("context", "add", "a", uri).err),
        "mutes": (mutes_path(), lambda: bkctl("health", "-u", uri, "--mute", "GC_PAUSED").err),
        "tables": (preferences_path(), change_preferences),
    }[request.param]
    return path, request.param, change


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "latin-1"])
def test_an_unknown_key_is_reported_and_kept_behind_a_link(edited, tmp_path, caplog, encoding):
    path, key, change = edited
    target = linked(path, tmp_path / "target", f'{{"{key}": {{}}, "note": "é"}}'.encode(encoding))
    assert "unknown key 'note'" in change() + caplog.text
    assert path.is_symlink()
    assert json.loads(target.read_text())["note"] == "é"


@pytest.mark.parametrize("text", ['{"KEY": {},}', '// note\n{"KEY": {}}', '{"KEY": {}, "KEY": {}}', "[]"])
def test_a_malformed_file_is_reported_and_not_overwritten(edited, tmp_path, text):
    path, key, change = edited
    data = text.replace("KEY", key).encode()
    linked(path, tmp_path / "target", data)
    assert str(path) in change()
    assert path.read_bytes() == data


@pytest.mark.parametrize("key", ["readOnly", "read-only", "READ_ONLY"])
def test_a_misspelt_flag_protects_its_cluster(bkctl, uri, tmp_path, key):
    document = {"contexts": {"prod": {"metadata_uri": uri, key: True}}}
    linked(contexts_path(), tmp_path / "target", json.dumps(document).encode())
    assert bkctl("context", "use", "prod").code == 0
    result = bkctl("autorecovery", "off")
    assert (result.code, f"'{key}'; did you mean 'read_only'?" in result.err) == (4, True)


def test_an_undefined_current_context_does_not_fall_back(bkctl, uri, tmp_path, monkeypatch):
    linked(contexts_path(), tmp_path / "target", b'{"current": "typo", "contexts": {}}')
    (tmp_path / "bookie.conf").write_text(f"metadataServiceUri={uri}")
    monkeypatch.setenv("BOOKIE_CONF", str(tmp_path / "bookie.conf"))
    result = bkctl("autorecovery", "off")
    assert (result.code, "'typo' is not defined" in result.err) == (2, True)


def test_top_respects_edits_that_are_made_while_it_runs(tmp_path):
    path = tmp_path / "top.json"
    preferences = read_preferences(path)
    path.write_text("{")
    with pytest.raises(OSError, match="line 1"):
        preferences.save()
    path.write_text('{"refresh_ms": 5000}')
    preferences.wide = True
    preferences.save()
    assert (read_preferences(path).refresh_ms, read_preferences(path).wide) == (5000, True)


def test_a_client_file_keeps_its_link_and_encoding(bkctl, uri, tmp_path):
    text = "# é\r\ntlsTrustStor=ca.pem\r\nshop.color=red\r\n"
    target = linked(tmp_path / "client.conf", tmp_path / "target", text.encode("latin-1"))
    assert bkctl("context", "add", "a", uri, "--client-conf", str(tmp_path / "client.conf")).code == 0
    messages = bkctl("context", "set", "a", "bkctl.zookeeperUser=alice").err
    assert ("did you mean tlsTrustStore?" in messages, "shop" in messages) == (True, False)
    assert target.read_bytes().decode("latin-1") == f"{text}bkctl.zookeeperUser=alice\r\n"


def test_a_secure_local_cluster_keeps_added_settings(tmp_path):
    target = linked(tmp_path / "bookie.conf", tmp_path / "target", b"gcWaitTime=1000\n")
    tls.secure(tmp_path)
    assert {"gcWaitTime=1000", "tlsClientAuthentication=true"} <= set(target.read_text().splitlines())
