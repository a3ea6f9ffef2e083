"""`bkctl generate`: what it writes fits the commands, the settings and the metrics that there are.

tests/integration/test_generated_deployments.py lets systemd, Prometheus, Compose and Kubernetes judge it.
"""

import configparser
import json
import os
import re
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from bkctl.cli.command_tree import root
from bkctl.cli.options import SHARED_OPTIONS
from bkctl.cli.parameters import spellings
from bkctl.config.bookie import load_bookie_settings
from bkctl.errors import BookieExitCode
from bkctl.monitoring.snapshot import BookieState
from bkctl.server.identity import bookie_id_of
from bkctl.types import Address, MetadataState
from tests.support.sweeps import sweep
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.fake_cluster import put_in_place
from tests.unit.monitoring.fake_source import ledger
from tests.unit.package_sources import SOURCES

pytestmark = pytest.mark.slow

METRICS = Path(__file__).parents[1] / "admin/metrics.txt"
OF_PROMETHEUS = {"instance", "job"}  # labels that a scrape adds


def unit(text: str) -> dict[str, str]:
    parser = configparser.ConfigParser(interpolation=None, strict=True)
    parser.optionxform = str  # type: ignore[assignment,method-assign]
    parser.read_string(text)
    return {**parser["Unit"], **parser["Service"]}


def require_command(words: list[str]) -> None:
    """That these words, without the program's name, are a command with options that it has."""
    node = root()
    while node.verbs:
        (node,) = [verb for verb in node.verbs if verb.path[-1] == words[len(verb.path) - 1]]
    known = {name for option in (*node.options, *SHARED_OPTIONS) for name in spellings(option)}
    assert {word for word in words if word.startswith("-")} <= known


def test_units_run_existing_commands_and_do_not_restart_after_a_bad_configuration(
    bkctl: Bkctl, tmp_path: Path
) -> None:
    conf = tmp_path / "100% $HOME.conf"
    conf.write_text(f"journalDirectories={tmp_path}/j\nledgerDirectories={tmp_path}/l 1,{tmp_path}/l2\n")
    bookie = unit(bkctl("generate", "systemd", "-c", str(conf)).out)
    recovery = unit(bkctl("generate", "systemd", "autorecovery.service", "-c", str(conf)).out)
    assert int(recovery["CPUWeight"]) < 100
    assert bookie["RequiresMountsFor"] == f"{tmp_path}/j"
    assert bookie["ExecStart"].endswith(f'bookie start -c "{tmp_path}/100%% $$HOME.conf"')
    require_command(shlex.split(bookie["ExecStart"])[1:])
    require_command(shlex.split(recovery["ExecStart"])[1:])
    assert bookie["RestartPreventExitStatus"] == str(int(BookieExitCode.CONFIGURATION))
    assert bookie["SuccessExitStatus"] == str(int(BookieExitCode.INTERRUPTED))


def install_at(monkeypatch: pytest.MonkeyPatch, program: str) -> None:
    """Let Python's installation scheme and the PATH both lead to `program`."""
    monkeypatch.setattr("sysconfig.get_path", lambda _name: str(Path(program).parent))
    monkeypatch.setattr("shutil.which", {"bkctl": program}.get)


@pytest.mark.parametrize(("directory", "protected"), [("/data", "yes"), ("/home/b/data", None)])
def test_a_unit_does_not_hide_the_directories_of_its_bookie(
    bkctl: Bkctl, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, directory: str, protected: str | None
) -> None:
    install_at(monkeypatch, "/usr/bin/bkctl")
    monkeypatch.setattr("sys.executable", "/usr/bin/python3")
    conf = tmp_path / "conf"
    conf.write_text(f"journalDirectories={directory}/j\nledgerDirectories={directory}/l\n")
    assert unit(bkctl("generate", "systemd", "-c", str(conf)).out).get("ProtectHome") == protected


def test_a_unit_does_not_hide_the_python_of_its_program(
    bkctl: Bkctl, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As where pyenv or uv keep it: in the home of who installed bkctl."""
    install_at(monkeypatch, "/opt/bkctl/bin/bkctl")
    monkeypatch.setattr("bkctl.cli.commands.generate.unit_paths._HOMES", (tmp_path,))
    (tmp_path / "python3").touch()
    (tmp_path.parent / "python-of-the-environment").symlink_to(tmp_path / "python3")
    monkeypatch.setattr("sys.executable", str(tmp_path.parent / "python-of-the-environment"))
    assert "ProtectHome" not in unit(bkctl("generate", "systemd").out)


@pytest.fixture
def outside_homes(monkeypatch: pytest.MonkeyPatch) -> None:
    install_at(monkeypatch, "/usr/bin/bkctl")
    monkeypatch.setattr("sys.executable", "/usr/bin/python3")


@pytest.mark.usefixtures("outside_homes")
@pytest.mark.parametrize("linked", [False, True])
@pytest.mark.parametrize(
    "line",
    [
        "journalDirectories={}",
        "ledgerDirectories={}",
        "indexDirectories={}",
        "metadataServiceUri=sqlite://{}/db",
    ],
)
@sweep(
    ("place", "omitted"),
    [
        ("/srv/data", None),
        ("/usr/local/data", "ProtectSystem"),
        ("/srv/../etc/data", "ProtectSystem"),
        ("/home/b/data", "ProtectHome"),
        ("/var/tmp/data", None),
        ("/dev/shm/data", None),
    ],
)
def test_a_unit_neither_deletes_nor_blocks_data(
    bkctl: Bkctl, tmp_path: Path, line: str, place: str, omitted: str | None, linked: bool
) -> None:
    (tmp_path / "link").symlink_to(place)
    conf = tmp_path / "conf"
    base = {"journalDirectories": "/j", "ledgerDirectories": "/l"}
    key, _, value = line.format(tmp_path / "link" if linked else place).partition("=")
    conf.write_text("".join(f"{name}={text}\n" for name, text in (base | {key: value}).items()))
    made = bkctl("generate", "systemd", "-c", str(conf), "-q")
    bookie = unit(made.out)
    assert "PrivateTmp" not in bookie
    assert {"ProtectSystem", "ProtectHome"} - bookie.keys() == {omitted} - {None}
    assert os.path.realpath(place) in bookie["RequiresMountsFor"].split()
    if not linked:
        assert ("will be lost" in made.err) == place.startswith(("/var/tmp", "/dev"))
    recovery = unit(bkctl("generate", "systemd", "autorecovery.service", "-c", str(conf)).out)
    assert ("RequiresMountsFor" in recovery) == (key == "metadataServiceUri")


@pytest.mark.usefixtures("outside_homes")
def test_a_unit_does_not_hide_a_key_store(bkctl: Bkctl, tmp_path: Path) -> None:
    (tmp_path / "conf").write_text(
        "tlsKeyStore=/home/b/key.pem\njournalDirectories=/j\nledgerDirectories=/l\n"
    )
    assert "ProtectHome" not in unit(bkctl("generate", "systemd", "-c", str(tmp_path / "conf")).out)


def test_relative_directories_stay_where_they_are(
    bkctl: Bkctl, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (here := tmp_path / "50% full").mkdir()
    monkeypatch.chdir(here)
    Path("conf").write_text("journalDirectories=data/j\nledgerDirectories=/l\n")
    made = bkctl("generate", "systemd", "-c", "conf")
    assert unit(made.out)["WorkingDirectory"] == f"{tmp_path}/50%% full"
    assert unit(made.out)["RequiresMountsFor"] == f'"{tmp_path}/50%% full/data/j" /l'
    assert "relative paths" in made.err


def test_a_unit_continues_after_the_kernel_has_killed_an_index_process(bkctl):
    assert unit(bkctl("generate", "systemd").out)["OOMPolicy"] == "continue"


def test_a_unit_logs_the_stacks_of_an_aborted_process_as_errors(bkctl):
    bookie = unit(bkctl("generate", "systemd").out)
    assert "PYTHONFAULTHANDLER=1" in bookie["Environment"].split()
    assert bookie["SyslogLevel"] == "err"


def test_a_path_cannot_add_a_line_to_a_unit(bkctl: Bkctl, tmp_path: Path) -> None:
    (tmp_path / "conf").write_text("journalDirectories=/j\\nUser=root\n")
    refused = bkctl("generate", "systemd", "-c", str(tmp_path / "conf"))
    assert (refused.code, refused.out) == (2, "")


def test_a_unit_only_wants_the_disks_that_can_go_offline(bkctl, tmp_path, monkeypatch):
    monkeypatch.setattr(
        "bkctl.cli.commands.generate.unit_paths.mounted_points", lambda: {"/", "/d/a-1", "/x"}
    )
    (conf := tmp_path / "conf").write_text(
        "journalDirectories=/j\nledgerDirectories=/j,/d/a-1/l\nindexDirectories=/i,/k"
    )
    bookie = unit(bkctl("generate", "systemd", "-c", str(conf)).out)
    wanted = r"network-online.target d.mount d-a\x2d1.mount d-a\x2d1-l.mount k.mount"
    assert (bookie["RequiresMountsFor"], bookie["Wants"], bookie["After"]) == ("/j /i", wanted, wanted)
    assert "BKCTL_MOUNT_POINTS=auto,/d/a-1" in bookie["Environment"].split()


def test_a_unit_runs_the_link_that_an_upgrade_switches(bkctl, tmp_path, monkeypatch):
    monkeypatch.setattr("bkctl.cli.commands.generate.app._LINK", link := tmp_path / "bkctl")
    link.symlink_to(shlex.split(unit(bkctl("generate", "systemd").out)["ExecStart"])[0])
    assert shlex.split(unit(bkctl("generate", "systemd").out)["ExecStart"])[0] == str(link)


def test_the_default_recovery_delay_covers_a_restart(bkctl):
    service = unit(bkctl("generate", "systemd").out)
    outage_s = sum(int(service[key]) for key in ("WatchdogSec", "TimeoutAbortSec", "RestartSec"))
    assert load_bookie_settings(None, {}).lost_bookie_delay_s > 2 * outage_s


@pytest.mark.parametrize("kind", ["k8s", "compose"])
def test_containers_run_autorecovery_beside_the_bookies_and_not_in_them(bkctl, kind):
    text = bkctl("generate", kind).out
    assert "[autorecovery, start]" in text
    assert "autoRecoveryDaemonEnabled=false" in text


def manifest(bkctl, *options):
    documents = yaml.safe_load_all(bkctl("generate", "k8s", *options).out)
    return {(each["kind"], each["metadata"]["name"]): each for each in documents}


@pytest.mark.parametrize(
    ("size", "quantity"),
    [("100GB", "100Gi"), ("1.5TiB", "1536Gi"), ("500m", "500Mi"), ("1.5G", "1.5G"), ("1e12", "1e12")],
)
def test_a_volume_size_becomes_a_quantity(bkctl, size, quantity):
    claims = manifest(bkctl, "--storage", size)["StatefulSet", "bookkeeper-bookie"]["spec"][
        "volumeClaimTemplates"
    ]
    assert claims[1]["spec"]["resources"]["requests"] == {"storage": quantity}


@pytest.mark.parametrize("size", ["", "0", "0Gi", "-1Gi", "large", "1Gi}"])
def test_an_invalid_volume_size_is_rejected(bkctl, size):
    refused = bkctl("generate", "k8s", f"--storage={size}")
    assert (refused.code, refused.out) == (2, "")


def test_a_manifest_can_be_applied_again_and_has_an_exporter(bkctl: Bkctl) -> None:
    documents, other = manifest(bkctl), manifest(bkctl, "--image", "bkctl:2")
    assert documents == manifest(bkctl)
    ((kind, name),) = documents.keys() - other.keys()
    assert (kind, documents[kind, name]["spec"]["ttlSecondsAfterFinished"]) == ("Job", 30)
    assert documents["Secret", "bookkeeper-admin"].keys() == {"apiVersion", "kind", "metadata"}
    pods = [each["spec"]["template"] for each in documents.values() if "template" in each.get("spec", {})]
    containers = {each["name"]: each for pod in pods for each in pod["spec"]["containers"]}
    assert containers.keys() == {"init", "bookie", "autorecovery", "exporter"}
    assert {each["imagePullPolicy"] for each in containers.values()} == {"IfNotPresent"}


def test_a_pod_is_the_same_bookie_wherever_it_runs(
    bkctl: Bkctl, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    uri = "zk+hierarchical://z1:2181;z2:2181/ledgers"
    made = bkctl("generate", "k8s", "-n", "4", "-u", uri)
    documents = {(each["kind"], each["metadata"]["name"]): each for each in yaml.safe_load_all(made.out)}
    conf = tmp_path / "bk_server.conf"
    conf.write_text(documents["ConfigMap", "bookkeeper"]["data"]["bk_server.conf"])
    monkeypatch.setenv("POD_NAME", "bookkeeper-bookie-2")
    monkeypatch.setenv("POD_NAMESPACE", "logs")
    settings = load_bookie_settings(conf, {})
    bookie = "bookkeeper-bookie-2.bookkeeper-bookie.logs.svc:3181"
    assert bookie_id_of(settings, Address(settings.advertised_address, settings.port)) == bookie
    assert (settings.warnings, settings.startup_errors) == ((), ())
    assert documents["ConfigMap", "bookkeeper"]["data"]["metadata-uri"] == uri

    stateful = documents["StatefulSet", "bookkeeper-bookie"]["spec"]
    assert (stateful["replicas"], stateful["serviceName"]) == (4, "bookkeeper-bookie")
    (container,) = stateful["template"]["spec"]["containers"]
    patience_s = int(container["lifecycle"]["preStop"]["exec"]["command"][1])
    assert patience_s < stateful["template"]["spec"]["terminationGracePeriodSeconds"]
    mounts = {each["mountPath"] for each in container["volumeMounts"]}
    assert {*settings.journal_directories, *settings.ledger_directories} <= mounts
    for document in documents.values():
        template = document.get("spec", {}).get("template")
        for each in template["spec"]["containers"] if template else ():
            require_command(each["args"])


def test_pods_share_no_file(bkctl: Bkctl) -> None:
    refused = bkctl("generate", "k8s", "-u", "sqlite:///data/metadata.db")
    assert (refused.code, refused.out) == (2, "")
    assert "name ZooKeeper or Oxia with -u" in refused.err
    oxia = "metadata-store:oxia://oxia:6648/bookkeeper"
    assert oxia in bkctl("generate", "k8s", "-u", oxia).out


def test_compose_has_a_volume_and_a_lasting_name_for_each_bookie(bkctl: Bkctl) -> None:
    made = yaml.safe_load(bkctl("generate", "compose", "-n", "2").out)
    for name in ("bookie-1", "bookie-2"):
        bookie = made["services"][name]
        assert (bookie["hostname"], bookie["volumes"], name in made["volumes"]) == (
            name,
            [f"{name}:/data", "admin:/etc/bookkeeper-admin:ro"],
            True,
        )
        assert bookie["command"][-2:] == ["--advertised-address", name]
        require_command(bookie["command"])
        require_command(bookie["healthcheck"]["test"][2:])
    assert "bookie-3" not in made["services"]
    assert made["services"]["bkctl"]["volumes"][0] == "bkctl-home:/data"


def test_the_image_is_built_from_all_that_bkctl_is_built_from(bkctl: Bkctl) -> None:
    recipe = bkctl("generate", "compose", "Dockerfile").out
    copied = [name for line in re.findall(r"(?m)^COPY ([^-].*) \S+$", recipe) for name in line.split()]
    assert sorted(copied) == sorted([*SOURCES, "requirements.lock"])


def test_words_that_would_change_the_meaning_of_a_file_are_refused(bkctl: Bkctl) -> None:
    refused = bkctl("generate", "compose", "--image", "x\n  privileged: true")
    assert (refused.code, refused.out) == (2, "")
    assert refused.err.count("\n") == 1


def test_different_content_is_replaced_only_after_confirmation(bkctl: Bkctl, tmp_path: Path) -> None:
    words = ("generate", "compose", "--to", str(tmp_path), "-o", "json")

    def states(*more: str) -> list[str]:
        return [item["state"] for item in json.loads(bkctl(*words, *more).out)["items"]]

    assert states() == ["written", "written"]
    (tmp_path / "Dockerfile").write_text("FROM scratch\n")
    refused = bkctl(*words, "--no-input")
    assert (refused.code, (tmp_path / "Dockerfile").read_text()) == (4, "FROM scratch\n")
    assert states("--yes") == ["same", "written"]


# -- metrics -------------------------------------------------------------------------------------


def served(monkeypatch: pytest.MonkeyPatch, bkctl: Bkctl) -> dict[str, set[str]]:
    """The labels of each metric that bookies and `bkctl health` serve."""
    found: dict[str, set[str]] = {"up": set(), "bkctl_health_problem": {"planned"}}  # see test_exporter.py
    for line in METRICS.read_text().splitlines():
        name, kind, labels = line.split()
        known = set(labels.split(",")) - {"-"}
        endings = {"summary": ("", "_count", "_sum"), "counter": ("", "_total")}.get(kind, ("",))
        found |= {name + ending: known for ending in endings}
    cluster = put_in_place(monkeypatch)
    cluster.source.set_state(0, BookieState.LOST)
    cluster.source.ledgers[1] = ledger((1, 2), state=MetadataState.CLOSED, last_entry_id=9)
    for sample in re.finditer(r"(?m)^(\w+)(?:\{(.*)\})? ", bkctl("health", "--format", "prom").out):
        found.setdefault(sample[1], set()).update(re.findall(r'(\w+)="', sample[2] or ""))
    return found


def used_metrics(expression: str) -> Iterator[tuple[str, set[str]]]:
    """Each metric with the labels that are asked of it; a pattern for a name stands for itself."""
    for match in re.finditer(
        r"([a-zA-Z_]\w+)?\{([^}]*)\}|\b([a-z]+_\w+|up)\b(?![({])",
        re.sub(r"\b(by|on|group_left) \(.*?\)", "", expression),
    ):
        labels = dict(re.findall(r'(\w+)(?:=~|!=|!~|=)"([^"]*)"', match[2] or ""))
        yield match[1] or match[3] or labels.pop("__name__"), set(labels)


def expressions(bkctl: Bkctl) -> list[str]:
    rules = yaml.safe_load(bkctl("generate", "alerts").out)
    found = [rule["expr"] for group in rules["groups"] for rule in group["rules"]]
    panels: list[dict[str, Any]] = json.loads(bkctl("generate", "grafana").out)["panels"]
    return found + [target["expr"] for panel in panels for target in panel.get("targets", ())]


def test_each_metric_of_dashboard_and_alerts_is_served_with_its_labels(
    bkctl: Bkctl, monkeypatch: pytest.MonkeyPatch
) -> None:
    known = served(monkeypatch, bkctl)
    asked = [(text, *used) for text in expressions(bkctl) for used in used_metrics(text)]
    assert len(asked) > 40
    for text, pattern, labels in asked:
        fitting = [name for name in known if re.fullmatch(pattern, name)]
        assert fitting, text
        assert labels - OF_PROMETHEUS <= known[fitting[0]], text


def test_panels_do_not_cover_each_other(bkctl: Bkctl) -> None:
    taken: set[tuple[int, int]] = set()
    for panel in json.loads(bkctl("generate", "grafana").out)["panels"]:
        place = panel["gridPos"]
        cells = {(place["x"] + x, place["y"] + y) for x in range(place["w"]) for y in range(place["h"])}
        assert cells.isdisjoint(taken), panel["title"]
        taken |= cells


@pytest.mark.parametrize(
    ("kind", "text"),
    [
        ("k8s", "limits: {memory: 3Gi}"),
        ("k8s", "resizePolicy: [{resourceName: memory, restartPolicy: RestartContainer}]"),
        ("compose", "mem_limit: 3072m"),
        ("systemd", f"memoryBytesMax={3 << 30}"),
    ],
)
def test_the_memory_of_a_bookie_is_checked_against_its_budget(bkctl: Bkctl, kind: str, text: str) -> None:
    ample, small, tiny = (bkctl("generate", kind, "--memory", size) for size in ("3Gi", "256M", "100M"))
    assert text in ample.out
    assert "killed" not in ample.err
    assert (small.code, "killed" in small.err) == (0, kind != "systemd")
    assert (tiny.code, tiny.out) == (2, "")
    assert "give at least" in tiny.err
