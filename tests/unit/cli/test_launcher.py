"""The commands behind the scripts of `bkctl generate image`."""

import asyncio
import json
import os
import random
import re
from pathlib import Path

import pytest
import yaml

from bkctl.cli.launcher.zookeeper_shell import run_command
from bkctl.config import file as config_file
from bkctl.config.bookie import load_bookie_settings
from bkctl.config.fields import nominal
from bkctl.errors import ConflictError, NotFoundError
from bkctl.metadata.drivers.memory import MemoryStore, MemoryTree
from tests.unit.cli.conftest import Bkctl, Result

pytestmark = pytest.mark.slow

CONF = Path("conf/bookkeeper.conf")
CHECKOUT = Path(__file__).parents[3]


@pytest.fixture(autouse=True)
def _image(bkctl: Bkctl, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Work in the image's home directory, with an environment that the scripts may change."""
    assert bkctl("generate", "image", "--to", str(tmp_path)).code == 0
    monkeypatch.chdir(tmp_path / "pulsar")
    own = {name: value for name, value in os.environ.items() if name.startswith("XDG_")}
    monkeypatch.setattr(os, "environ", own)


def apply(bkctl: Bkctl, variables: dict[str, str], *words: str) -> Result:
    os.environ.update(variables)
    return bkctl("__script", "apply-config-from-env.py", *(words or [str(CONF)]))


@pytest.mark.parametrize(
    ("variables", "level"),
    [
        ({}, ""),
        ({"PULSAR_LOG_LEVEL": "TRACE"}, "debug"),
        ({"PULSAR_LOG_ROOT_LEVEL": "debug"}, "info"),
        ({"PULSAR_LOG_LEVEL": "debug", "PULSAR_LOG_ROOT_LEVEL": "warn"}, "warning"),
        ({"PULSAR_LOG_LEVEL": "debug", "BKCTL_LOG_LEVEL": "error"}, "error"),
    ],
)
def test_pulsars_variables_configure_the_log(bkctl: Bkctl, variables: dict[str, str], level: str) -> None:
    os.environ.update(variables, PULSAR_LOG_FORMAT="json")
    result = bkctl("__script", "pulsar", "bookie", "--set", "bookiePort=none")
    assert (json.loads(result.err)["level"], os.environ.get("BKCTL_LOG_LEVEL", "")) == ("error", level)


def test_the_prefixes_override_each_other_and_the_file(bkctl: Bkctl) -> None:
    variables = {
        "zkTimeout": "2000", "BK_zkTimeout": "3000", "PULSAR_PREFIX_zkTimeout": " 4000\n",
        "bookiePort": "1", "BK_bookiePort": "2",
        "journalDirectories": "/j1,/j2",
        "gcWaitTime": "",
        "PULSAR_PREFIX_bkctl.refuseStrangers": "true",
        "BK_HOME": "/opt", "PULSAR_MEM": "-Xmx1g",
    }  # fmt: skip
    assert apply(bkctl, variables).code == 0
    settings = load_bookie_settings(CONF, {})
    assert (settings.zk_timeout_ms, settings.port, nominal(settings.gc_wait_ms)) == (4000, 2, 600_000)
    assert (settings.journal_directories, settings.reject_unauthenticated) == (("/j1", "/j2"), True)
    assert settings.warnings == ()
    once = CONF.read_bytes()
    assert apply(bkctl, {}).code == 0
    assert CONF.read_bytes() == once


def test_a_key_in_a_comment_accepts_a_variable_and_no_value_is_printed(bkctl: Bkctl) -> None:
    CONF.write_text("# myKey=example\n")
    result = apply(bkctl, {"myKey": "s3cret", "otherKey": "x"})
    assert (result.out, CONF.read_text()) == (f"[{CONF}] set myKey\n", "# myKey=example\nmyKey=s3cret\n")


def test_another_prefix_brings_no_bookie_keys_into_a_file(bkctl: Bkctl) -> None:
    other = Path("conf/entry_location_rocksdb.conf")
    assert apply(bkctl, {"X_size": "1", "zkTimeout": "2000"}, str(other), "--prefix", "X_").code == 0
    assert list(config_file.read(other).assignments) == ["size"]


def test_a_shell_file_stays_as_it_is(bkctl: Bkctl) -> None:
    script = Path("conf/bkenv.sh")
    before = script.read_text()
    assert apply(bkctl, {"PULSAR_PREFIX_zkServers": "a;b"}, str(script)).code == 0
    assert script.read_text() == before


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_file_from_windows_keeps_its_form(bkctl: Bkctl, encoding: str) -> None:
    CONF.write_bytes("zkTimeout = 2000\r\n# café\r\n".encode(encoding))
    assert apply(bkctl, {"zkTimeout": "3000", "bookiePort": "1"}).code == 0
    assert CONF.read_bytes() == "zkTimeout=3000\r\n# café\r\nbookiePort=1\r\n".encode(encoding)


@pytest.mark.parametrize(
    ("variables", "reason"),
    [
        ({"bookieId": "a\nbookiePort=1"}, "more than one line"),
        ({"PULSAR_PREFIX_a b": "1"}, "invalid key 'a b'"),
        ({"PULSAR_PREFIX_": "1"}, "invalid key ''"),
        ({"ledgerDirectories": r"C:\users"}, r"malformed \u escape"),
        ({"ledgerDirectories": "\udcff"}, "use UTF-8"),
    ],
)
def test_an_unusable_variable_leaves_the_file_unchanged(
    bkctl: Bkctl, variables: dict[str, str], reason: str
) -> None:
    before = CONF.read_bytes()
    result = apply(bkctl, {"autoRecoveryDaemonEnabled": "false", **variables})
    assert (result.code, result.err.count("\n"), CONF.read_bytes()) == (1, 1, before)
    assert reason in result.err


def test_a_random_value_changes_no_other_key(bkctl: Bkctl) -> None:
    draw, codes = random.Random(1), set()
    for _ in range(100):
        CONF.write_text("a=1\nb=2\n")
        value = "".join(draw.choices([*"\\\\ =:#,\t\né", r"\n", r"\u0041", "${b}"], k=draw.randrange(6)))
        codes.add(apply(bkctl, {"a": value}).code)
        found = config_file.read(CONF)
        assert (list(found.assignments), found.text("b")[0]) == (["a", "b"], "2"), repr(value)
    assert codes == {0, 1}


@pytest.mark.parametrize("variable", ["BKCTL_METADATA_URI", "BKCTL_CONTEXT"])
def test_an_empty_variable_does_not_select_the_bookies_cluster(bkctl: Bkctl, uri: str, variable: str) -> None:
    CONF.write_text(f"metadataServiceUri={uri}\n")
    os.environ[variable] = ""
    assert bkctl("__script", "bookkeeper", "bkctl", "autorecovery", "off").code == 2
    del os.environ[variable]
    assert bkctl("__script", "bookkeeper", "bkctl", "autorecovery", "off").code == 0


def test_a_bookie_does_not_start_before_the_variables_name_a_store(bkctl: Bkctl) -> None:
    result = bkctl("__script", "pulsar", "bookie")
    assert (result.code, Path("data").exists()) == (1, False)
    assert "no cluster" in result.err


def test_shell_and_bkctl_use_the_cluster_of_the_file(bkctl: Bkctl, tmp_path: Path) -> None:
    apply(bkctl, {"metadataServiceUri": f"sqlite://{tmp_path}/metadata.db"})
    for expected in (0, 1):  # an operator runs this for every pod
        assert bkctl("__script", "bookkeeper", "shell", "metaformat", "--nonInteractive").code == expected
    instance = bkctl("__script", "bookkeeper", "shell", "whatisinstanceid").out.split()[-1]
    assert instance in bkctl("__script", "bookkeeper", "bkctl", "cluster", "info").out


@pytest.mark.parametrize("words", ["pulsar broker", "pulsar", "bookkeeper localbookie 3"])
def test_other_commands_of_the_launchers_are_rejected(bkctl: Bkctl, words: str) -> None:
    result = bkctl("__script", *words.split())
    assert (result.code, result.out) == (1, "")
    assert "it replaces only bookies and autorecovery" in result.err


def test_the_zookeeper_shell_creates_lists_and_reads_nodes() -> None:
    nodes = MemoryStore()

    def run(command: str, path: str, data: bytes = b"") -> str:
        return asyncio.run(run_command(MemoryTree(nodes), command, path, data))

    assert [run("create", "/b", b"text"), run("create", "/a")] == ["Created /b", "Created /a"]
    assert [run("ls", "/"), run("get", "/b")] == ["[a, b]", "text"]
    with pytest.raises(ConflictError, match="Node already exists: /a"):
        run("create", "/a")
    with pytest.raises(NotFoundError, match="Node does not exist: /c"):
        run("ls", "/c")


def test_the_values_select_the_image_and_the_recipe_copies_what_exists(bkctl: Bkctl) -> None:
    text = bkctl("generate", "image", "pulsar-values.yaml", "--image", "host:5000/team/bkctl:1.10").out
    image = {"repository": "host:5000/team/bkctl", "tag": "1.10"}
    assert yaml.safe_load(text) == {"images": {"bookie": image, "autorecovery": image}}
    for source in re.findall(r"^COPY ([^-].*) \S+$", bkctl("generate", "image").out, re.MULTILINE):
        assert all((CHECKOUT / name).exists() or Path("..", name).exists() for name in source.split())
    assert bkctl("generate", "image", "--image", "host:5000/bkctl").code == 2
