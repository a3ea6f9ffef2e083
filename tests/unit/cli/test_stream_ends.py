"""Commands report an unconfirmed end, and a position beyond the end."""

import json
import shlex

import pytest

from bkctl.cli.exit_codes import ExitCode
from bkctl.streams import BlockingLogNamespace, WriterOptions
from tests.commands.states import killed_stream_writer
from tests.unit.cli.small_cluster import small_cluster

pytestmark = pytest.mark.slow

WARNING = "may have more records from 1,0,0 on"
COMMANDS = [
    "read {} --raw -q",
    "tail {}",
    "show {}",
    "list",
    "verify {}",
    "lag {}",
    "truncate {} --before 1,0,0 --dry-run",
]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with small_cluster(tmp_path_factory.mktemp("ends"), 3) as cluster:
        cluster.done("log bind")
        killed_stream_writer(cluster, "killed")
        cluster.done("log subscribers killed --set me=1,0,0")
        yield cluster


def log(cluster, line):
    return cluster.run("log", *line.split())


@pytest.mark.parametrize("command", COMMANDS)
def test_a_killed_writer_is_reported(cluster, command):
    result = log(cluster, command.format("killed"))
    code = ExitCode.DONE if command.startswith("truncate") else ExitCode.PARTIAL  # it counts no later record
    assert (result.code, result.err.count(f"stream killed {WARNING}")) == (code, 1)
    assert "beyond" not in result.err  # the subscriber is at an acknowledged record


@pytest.mark.parametrize(
    "command", ["show killed", "list --filter stream=killed", "verify killed", "lag killed"]
)
def test_only_json_gains_the_field(cluster, command):
    assert json.loads(log(cluster, f"{command} -o jsonl").out)["end_unconfirmed"] is True
    for form in "csv", "wide":
        assert "end_unconfirmed" not in log(cluster, f"{command} -o {form}").out.lower()


def test_a_deletion_does_not_count_unconfirmed_records_as_none(cluster):
    result = log(cluster, "delete killed --dry-run")
    assert WARNING in result.err
    assert "an unknown number of records" in result.out + result.err
    assert "me (unknown)" in result.out + result.err


def test_the_suggested_command_gets_the_records(cluster, addressed_advice):
    killed_stream_writer(cluster, "recovered")
    _, *words = shlex.split(log(cluster, f"read recovered -u {cluster.uri}").err.partition("run: ")[2])
    assert cluster.uri in words
    assert json.loads(cluster.run(*words, "-o", "jsonl").out)["records"] == 2
    result = log(cluster, "read recovered --raw")
    assert (result.out, result.err) == ("last but one\nlast\n", "")
    assert len(log(cluster, "show recovered -o name").out.split()) == 1


def test_a_lock_holder_is_reported_only_until_it_confirms_and_is_never_stopped(cluster):
    options = WriterOptions(visible_after_ms=600_000)
    namespace = BlockingLogNamespace(cluster.uri, explicit_lac_interval_ms=0)
    with namespace as logs, logs.writer("live", options=options) as writer:
        position = writer.write(b"one")
        end = logs.positions("live").unconfirmed_end(wait_ms=1)
        assert (end.position, end.writer is not None) == (position, True)
        assert log(cluster, "recover live --wait 0").code == ExitCode.CONFLICT
        writer.wait_visible()
        result = log(cluster, "read live --raw")
        assert (result.out, result.err) == ("one\n", "")


def test_a_subscriber_beyond_the_end_is_reported(cluster):
    cluster.done("log create short")
    assert "beyond the end" in log(cluster, "subscribers short --set me=3,0,0").err
    assert json.loads(log(cluster, "lag short -o jsonl").out)["beyond_end"] is True
    result = log(cluster, "read short --subscriber me")
    assert (result.code, "beyond the end" in result.err) == (ExitCode.NOT_FOUND, True)


def test_a_read_of_truncated_records_is_partial(cluster):
    with BlockingLogNamespace(cluster.uri) as logs, logs.writer("cut") as writer:
        writer.write_many([b"one", b"two", b"three"])
    cluster.done("log truncate cut --before 1,0,2 --confirm cut")
    result = log(cluster, "read cut --from 1,0,1 --raw")
    assert (result.code, result.out) == (ExitCode.PARTIAL, "three\n")
    assert log(cluster, "read cut").code == ExitCode.DONE


def test_a_subscriber_commits_the_records_before_an_unconfirmed_end(cluster):
    with BlockingLogNamespace(cluster.uri) as logs, logs.writer("mixed") as writer:
        writer.write(b"one")
    killed_stream_writer(cluster, "mixed")
    for expected in "one\n", "":
        result = log(cluster, "read mixed --subscriber me --raw")
        assert (result.code, result.out) == (ExitCode.PARTIAL, expected)
