"""With two clusters, a command reaches only the one that the most specific selection names.

The clusters are in two stores, in one store, or behind one address one after the other.
"""

import asyncio
import io
import itertools
import os
import shlex
import sqlite3
import subprocess
import sys
from contextlib import closing, nullcontext
from unittest.mock import patch

import click
import pytest

from bkctl.cli.commands.top import subcommands
from bkctl.cli.context import resolve_context
from bkctl.cli.options import GlobalOptions
from bkctl.cli.parameters import choices
from bkctl.cli.traits import traits_of
from bkctl.client import BlockingBookKeeper
from bkctl.config.contexts import Context, edit_contexts
from bkctl.errors import ConflictError, RefusedError, WrongClusterError
from bkctl.metadata.drivers.sqlite_database import Database
from bkctl.operations import BlockingBookKeeperAdmin
from bkctl.security.child_process import child_bkctl
from bkctl.streams import BlockingLogNamespace
from tests.commands import CHANGES, CHANGING_LINES, METADATA_CHANGES
from tests.commands.shared import SERVER
from tests.support.forking.process import path_with_bkctl, run_bkctl
from tests.support.sweeps import sweep
from tests.unit.cli.changing_fixtures import cluster, prepare_command  # noqa: F401 # a fixture
from tests.unit.cli.declared_traits import NODES
from tests.unit.cli.terminal_output import Terminal

pytestmark = pytest.mark.slow

OPTIONS = ("-u", "-C", "-c")
DEFAULTS = ("BKCTL_METADATA_URI", "BKCTL_CONTEXT", "current", "BOOKIE_CONF")
OF_SHELL = ("use", "repl -u", "repl -C", "repl -c")
WAYS = (*OPTIONS, *OF_SHELL, *DEFAULTS)
PAIRS = [  # the first one wins; two options of one command must agree instead
    pair
    for pair in itertools.combinations(WAYS, 2)
    if pair[1] not in OPTIONS and not all(way.startswith("repl ") for way in pair)
]
DELETE = ["ledger", "delete", "1", "--confirm", "1"]

WITHOUT_STORE = {name for name, change in CHANGES.items() if not change.opens_store}
# test_bookie_options.py covers the settings of the servers.
SERVERS = {name for name, change in CHANGES.items() if change.no_dry_run == SERVER}
SHELL_LINES = {name: line for name, line in CHANGING_LINES.items() if name.startswith("shell ")}
COMMANDS = {
    " ".join(node.path): node
    for node in NODES
    if traits_of(node.command).changes and traits_of(node.command).cluster
    if " ".join(node.path) not in WITHOUT_STORE | SERVERS
}
VALUES = {"LEDGER": "1", "FILE": "{work}/f.cookie", "PATH": "/ledgers", "DIRECTORY": "/d"}
LINES = {
    "cluster init": "cluster init",
    "cluster rolling-restart": "cluster rolling-restart --exec true,{{bookie}}",
    "metadata backup": "metadata backup {work}/new.gz",
    **SHELL_LINES,
}

# These work on a bookie's files or on this user's records, or report the error as their result.
LOCAL_READS = (
    "bookie config", "bookie du", "bookie id", "bookie init", "cluster bookie logs", "context show",
    "cookie diff", "cookie generate", "debug bundle", "doctor", "entrylog", "gc explain", "undo",
    "shell activeledgers", "shell check-db", "shell cookie_generate", "shell help", "shell initbookie",
    "shell lastmark", "shell ledger", "shell listfiles", "shell localconsistency", "shell read",
)  # fmt: skip
READS = {
    " ".join(node.path): node
    for node in NODES
    if not isinstance(node.command, click.Group) and not " ".join(node.path).startswith(LOCAL_READS)
    if traits_of(node.command).cluster and not traits_of(node.command).changes
}
READ_ARGUMENTS = {
    **{f"ledger {verb}": "1" for verb in ("show", "read", "verify", "replicas", "owner")},
    "ledger export": "1 --to {work}/new.tar",
    "metadata diff": "{work}/own.gz",
    "cookie show": "a",
    "pulsar why": "1",
    "shell listbookies": "-a",
    "top": "--once",
    "repl": "-e 'ledger list'",
    "exporter": "--listen 127.0.0.1:0",
}


class TwoClusters:
    """The contexts `meant` and `other`, whose stores begin with the same content."""

    def __init__(self, small, directory, bkctl):
        self._small, self._directory, self.bkctl = small, directory, bkctl
        self.uris = {"meant": small.uri, "other": f"sqlite://{directory}/other.db"}
        for name, uri in self.uris.items():
            (directory / f"{name}.conf").write_text(f"metadataServiceUri={uri}\n")
            with edit_contexts() as contexts:
                contexts.add(Context(name, uri))

    def prepare(self, command="ledger delete"):
        """Bring both clusters into the state that a command needs, and return its words."""
        if command in METADATA_CHANGES and command not in LINES:
            words = prepare_command(self._small, command)[1]
        else:
            self._small.bring_back("filled")
            words = self._small.words(LINES.get(command) or generated_line(COMMANDS[command]))
        with self._open("meant") as source, self._open("other") as copy:
            source.backup(copy)
        self._before = self._nodes("meant")
        return words

    def _open(self, name):
        return closing(sqlite3.connect(self.uris[name].removeprefix("sqlite://")))

    def _nodes(self, name):
        with self._open(name) as store:
            return dict(store.execute("SELECT path, data FROM node"))

    def changed(self):
        return [name for name in self.uris if self._nodes(name) != self._before]

    def add_context(self, name, uri, *options):
        assert self.bkctl("context", "add", name, uri, "--replace", *options).code == 0

    def is_first_store_unchanged(self):
        return self._nodes("meant") == self._before

    def redirect(self):
        """Put another cluster with the same ledgers behind the address of `meant`."""
        with self._open("meant") as store, store:
            store.execute("UPDATE node SET data = ? WHERE path = '/ledgers/INSTANCEID'", [b"another"])
        self._before = self._nodes("meant")

    def share_store(self):
        """Make `other` an empty cluster in the store of `meant`, which owns the namespace /logs."""
        uri = self.uris["other"] = f"{self.uris['meant']}?root=/other/ledgers"
        assert self.bkctl("cluster", "init", "-u", uri).code == 0
        self.add_context("other", uri)
        (self._directory / "other.conf").write_text(f"metadataServiceUri={uri}\n")

    def changed_roots(self):
        return {path.split("/")[1] for path, _ in self._nodes("meant").items() ^ self._before.items()}

    def value(self, way, name):
        if name and way.endswith(("-u", "URI")):
            return self.uris[name]
        return str(self._directory / f"{name}.conf") if way.endswith(("-c", "CONF")) else name

    def select(self, ways):
        """Apply the ways that are not options. Return the options of the command and those of its shell."""
        make_current(ways.get("current"))
        own, of_shell = [], []
        for way, name in ways.items():
            value = self.value(way, name)
            if way in OPTIONS:
                own += [way, value]
            elif way in OF_SHELL:
                of_shell += ["-e", f"use '{value}'"] if way == "use" else [way.removeprefix("repl "), value]
            elif way != "current":
                os.environ[way] = value
        return own, of_shell

    def run(self, words, ways, *, in_shell=False):
        with patch.dict(os.environ):
            own, of_shell = self.select(ways)
            if of_shell or in_shell:
                return self.bkctl("repl", "--keep-going", *of_shell, "-e", shlex.join([*own, *words]))
            return self.bkctl(*own, *words)

    def run_in_top(self, words, ways):
        """Run the process that `top` would start, after another terminal has changed the contexts."""
        with (
            patch.dict(os.environ),
            patch.object(subcommands, "_run_on_terminal", return_value=(0, 0)) as start,
        ):
            self.select(ways)
            uri, name, conf = (self.value(way, ways[way]) if way in ways else None for way in OPTIONS)
            options = GlobalOptions(
                metadata_uri=uri, context=name, bookie_conf=conf and self._directory / conf
            )
            resolve_context(options)
            make_current("other")
            asyncio.run(subcommands.Subcommands(resolve_context(options)).run(words, None, may_change=True))
        arguments, environment, _ = start.call_args.args
        with patch.dict(os.environ, environment, clear=True):
            return self.bkctl(*arguments[arguments.index("bkctl") + 1 :])


def make_current(name):
    with edit_contexts() as contexts:
        contexts.current = name


def generated_line(node):
    words = list(node.path)
    for parameter in node.command.params:
        if parameter.required or parameter.name == "bookies":
            words += parameter.opts[:1] if isinstance(parameter, click.Option) else []
            words += choices(parameter)[:1] or [VALUES.get(parameter.metavar, "f")]
    return " ".join(words)


@pytest.fixture
def two(cluster, tmp_path, bkctl, monkeypatch):  # noqa: F811
    monkeypatch.setenv("XDG_STATE_HOME", str(cluster.work / "state"))
    monkeypatch.setattr(os, "fsync", lambda _: None)
    clusters = TwoClusters(cluster, tmp_path, bkctl)
    clusters.prepare()
    return clusters


@sweep(("winner", "loser"), PAIRS, every=4)
def test_only_the_selected_cluster_changes(two, winner, loser):
    ways = {winner: "meant", loser: "other"}
    assert (two.run(DELETE, ways, in_shell=True).code, two.changed()) == (0, ["meant"])
    if ways.keys().isdisjoint(OF_SHELL):
        for run in two.run, two.run_in_top:
            assert (run(two.prepare(), ways).code, two.changed()) == (0, ["meant"])


@sweep("command", COMMANDS, every=12)
def test_every_changing_command_opens_only_the_selected_store(two, monkeypatch, command):
    """Each command gets five of the pairs in rotation, and also runs from `top` and after an empty -C."""
    words, opened = two.prepare(command), set()

    def stop(_database, path, *_args, **_options):
        opened.add(f"sqlite://{path}")
        raise RefusedError("the test ends the command here")

    def opened_by(run, ways):
        opened.clear()
        result = run(words, ways)
        return sorted(opened) or result

    monkeypatch.setattr(Database, "__init__", stop)
    has_conf = not {"-c", "-conf"}.isdisjoint(words)
    pairs = [pair for pair in PAIRS if pair[0] == "-c" or not has_conf]
    if not traits_of(COMMANDS[command].command).is_operation:  # a shell would start a process for it
        pairs = [pair for pair in pairs if set(pair).isdisjoint(OF_SHELL)]
    if words[0] == "shell":  # as in Apache BookKeeper, BOOKIE_CONF wins there
        pairs = [pair for pair in pairs if pair != ("current", "BOOKIE_CONF")]
    for number in range(5):
        winner, loser = pairs[(list(COMMANDS).index(command) + 13 * number) % len(pairs)]
        assert opened_by(two.run, {winner: "meant", loser: "other"}) == [two.uris["meant"]], (winner, loser)
    if not has_conf:
        assert opened_by(two.run_in_top, {"current": "meant", "BOOKIE_CONF": "other"}) == [two.uris["meant"]]
        assert opened_by(two.run, {"-C": "", "current": "other"}).code == 2


@sweep(
    "command",
    [name for name in METADATA_CHANGES if name in COMMANDS and not name.startswith("bench")],
    every=10,
)
def test_a_complete_change_ignores_a_switch_of_the_current_context(two, monkeypatch, command):
    words, create = two.prepare(command), Database.__init__

    def switch_and_create(*args, **options):
        make_current("other")
        create(*args, **options)

    monkeypatch.setattr("tests.unit.cli.conftest.all_changes_kept", nullcontext)  # some have no undo
    monkeypatch.setattr(Database, "__init__", switch_and_create)
    assert two.run(words, {"current": "meant"}).code in (0, CHANGES[command].over)
    assert "other" not in two.changed()


@pytest.mark.parametrize("fallback", ["current", "BOOKIE_CONF"])
@pytest.mark.parametrize("way", [*OPTIONS, *OF_SHELL, *DEFAULTS[:2]])
def test_an_empty_selection_reaches_no_other_cluster(two, tmp_path, way, fallback):
    (tmp_path / ".conf").touch()
    for words in DELETE, ["shell", "deleteledger", "-l", "1", "-f"]:
        assert (two.run(words, {way: "", fallback: "other"}).code, two.changed()) == (2, [])
    for words in ["ledger", "list"], ["shell", "listledgers"]:
        read = two.run(words, {way: "", fallback: "other"})
        assert (read.code, read.out) == (2, "")


@pytest.mark.parametrize(("first", "second"), list(itertools.combinations(OPTIONS, 2)))
def test_two_options_must_name_the_same_cluster(two, first, second):
    for words in DELETE, ["ledger", "list"]:
        result = two.run(words, {first: "meant", second: "other"})
        assert (result.code, result.out, two.changed()) == (2, "", [])
        assert f"{first} and {second} name different clusters" in result.err
    assert (two.run(DELETE, {first: "meant", second: "meant"}).code, two.changed()) == (0, ["meant"])


@pytest.mark.parametrize(
    ("lines", "changed"),
    [
        ("use typo", []), ("use", []), ("use $NAME", []), ("use $_", []), ("use meant | cat", []),
        ("context use typo", []), ("context use meant --typo", []), ("context add x typo --use", []),
        ("explain nothing && use meant", []), ("use typo; context add x memory://", []),
        ("context add other {other} --replace --protect", []), ("use typo || use meant", ["meant"]),
        ("context use meant", ["meant"]), ("context add x {meant} --use", ["meant"]),
        ("use meant; context use other", ["meant"]), ("context use meant --dry-run", ["other"]),
        ("context add x {meant}", ["other"]),
    ],
)  # fmt: skip
def test_a_shell_follows_its_own_selections_and_has_no_cluster_after_a_failed_one(two, lines, changed):
    make_current("other")
    two.bkctl("repl", "--keep-going", "-e", lines.format(**two.uris), "-e", shlex.join(DELETE))
    assert two.changed() == changed


def test_a_shell_can_return_to_a_cluster_without_a_name(two):
    uri = two.uris["meant"]
    result = two.bkctl("repl", "-u", uri, "-e", f"use typo || health || use {uri}", "-e", shlex.join(DELETE))
    assert (f"use {uri}" in result.err, two.changed()) == (True, ["meant"])


class LazyInput(io.StringIO):
    """A pipe whose lines are produced only when they are read."""

    def __init__(self, lines):
        super().__init__()
        self.lines = lines

    def readline(self, _limit=-1):
        return next(self.lines, "")


@pytest.mark.parametrize("way", [*OPTIONS, *DEFAULTS])
def test_a_shell_keeps_its_cluster_when_another_terminal_changes_the_files(two, tmp_path, monkeypatch, way):
    def lines():
        with edit_contexts() as contexts:
            contexts.add(Context("meant", two.uris["other"]))
            contexts.current = "other"
        (tmp_path / "other.conf").replace(tmp_path / "meant.conf")
        yield shlex.join(DELETE)

    monkeypatch.setattr("sys.stdin", LazyInput(lines()))
    assert (two.run(["repl"], {way: "meant"}).code, two.changed()) == (0, ["meant"])


def test_the_last_id_of_another_cluster_is_not_deleted_in_the_shells(two):
    lines = "ledger show 1 -C meant; ledger delete $_ --confirm 1"
    assert (two.bkctl("repl", "-C", "other", "-e", lines).code, two.changed()) == (2, [])
    assert (two.bkctl("repl", "-C", "other", "-e", f"{lines} -C meant").code, two.changed()) == (0, ["meant"])


XARGS = "ledger show 1 -o name | xargs bkctl ledger delete --confirm 1"


@sweep(
    ("ways", "line"),
    [
        ({"-c": "meant", "current": "other"}, XARGS),
        *(
            ({winner: "meant", loser: "other"}, XARGS)
            for winner, loser in PAIRS
            if {winner, loser}.isdisjoint(OF_SHELL)
        ),
        ({"current": "meant"}, "!bkctl context use other\nledger delete 1 --confirm 1 | version"),
        (
            {"current": "meant"},
            "!bkctl context use other\nledger list --limit 1 -o name | ledger rm - --confirm 1 --accept-loss",
        ),
        ({"current": "other"}, "!sh -c 'bkctl context use meant && bkctl ledger delete 1 --confirm 1'"),
        ({"current": "meant"}, "!bkctl context use other\n!bkctl ledger delete 1 --confirm 1"),
        ({"-u": "other"}, "!BKCTL_CONTEXT=meant bkctl ledger delete 1 --confirm 1"),
        ({"-C": "other"}, "!BKCTL_CONTEXT=meant bkctl ledger delete 1 --confirm 1"),
        ({"-u": "other"}, f"{XARGS} -C meant"),
    ],
)
def test_the_processes_of_a_pipeline_change_only_the_selected_cluster(two, ways, line):
    with patch.dict(os.environ, PATH=path_with_bkctl()):
        result = run_bkctl([*two.select(ways)[0], "repl", "-e", line], capture_output=True)
    assert (result.returncode, two.changed()) == (0, ["meant"]), result.stderr


def test_a_child_has_its_parents_credentials_and_mode_and_ignores_local_modules(two, tmp_path):
    (tmp_path / "json.py").write_text("raise SystemExit(99)")
    parent = Context("gone", two.uris["meant"], True, str(tmp_path / "meant.conf"))
    child = child_bkctl(["context", "show", "-o", "csv"], parent)
    shown = subprocess.check_output(child.arguments, env=child.environment, cwd=tmp_path, text=True)
    assert f"gone,false,{parent.metadata_uri},true,{parent.client_conf}".lower() in shown.lower()


@pytest.mark.parametrize(
    "command",
    [name for name in METADATA_CHANGES if name in COMMANDS and "--confirm" in METADATA_CHANGES[name].words],
)
def test_a_destructive_command_names_its_cluster_and_respects_its_protection(two, command):
    words = two.prepare(command)
    at = words.index("--confirm")
    with patch.multiple(sys, stdin=Terminal(), stderr=Terminal()):
        assert two.run(words[:at] + words[at + 2 :], {"current": "meant"}).code == 4
        assert f"Cluster meant ({two.uris['meant']})\nThis " in sys.stderr.getvalue()
    with edit_contexts() as contexts:
        contexts.add(Context("meant", two.uris["meant"], read_only=True))
    assert (two.run(words, {"current": "meant"}).code, two.changed()) == (4, [])


def test_the_last_object_of_the_shells_cluster_is_not_changed_on_another(two, bkctl):
    line = "ledger show 1; ledger delete $_ --confirm 1 -C"
    assert (bkctl("repl", "-C", "meant", "-e", f"{line} other").code, two.changed()) == (2, [])
    assert (bkctl("repl", "-C", "meant", "-e", f"{line} meant").code, two.changed()) == (0, ["meant"])


STREAM_CHANGES = [
    *(CHANGING_LINES[name] for name in METADATA_CHANGES if name.startswith("log ") and name != "log bind"),
    "log read orders --subscriber me", "log delete orders --dry-run",
]  # fmt: skip
STREAM_READS = ["log list", *(f"log {verb} orders" for verb in ("read", "tail", "show", "verify", "lag"))]
ENTRY_POINTS = (BlockingBookKeeper, BlockingBookKeeperAdmin, BlockingLogNamespace)
ON_EXISTING_CLUSTER = sorted(COMMANDS.keys() - {"metadata restore"})  # that is prepared with an empty store


@sweep(
    ("line", "way"),
    list(itertools.product(STREAM_CHANGES + STREAM_READS, (*OPTIONS, "use", "current"))),
    every=6,
)
def test_a_stream_command_rejects_the_namespace_of_another_cluster_in_its_store(two, cluster, line, way):  # noqa: F811
    two.share_store()
    result = two.run(cluster.words(line), {way: "other"})
    assert (result.code, "are in the cluster at /ledgers" in result.err) == (4, True), result
    assert two.changed_roots() == {"other"}


def test_each_cluster_of_a_store_has_its_own_namespace(two):
    two.share_store()
    for selection in {"uri": two.uris["other"]}, {"context": "other"}:
        with pytest.raises(WrongClusterError):
            BlockingLogNamespace(**selection)
        with pytest.raises(ConflictError):
            BlockingLogNamespace(**selection, bind=True, servers="127.0.0.1:1")
    assert two.bkctl("-C", "other", "log", "bind", "--servers", "127.0.0.1:1", "--force").code == 8
    with BlockingLogNamespace(path="/other/logs", context="other", bind=True) as logs:
        assert logs.create("orders")
    assert (two.run(DELETE, {"-C": "other"}).code, two.changed_roots()) == (3, {"other"})


@sweep("command", ON_EXISTING_CLUSTER, every=12)
def test_every_changing_command_rejects_another_cluster_at_the_address_of_its_context(two, cluster, command):  # noqa: F811
    words = [word for word in two.prepare(command) if word not in ("-u", two.uris["meant"])]
    two.add_context("meant", two.uris["meant"])
    two.redirect()
    files = cluster.files()
    for way in "-C", "current":
        result = two.run(words, {way: "meant"})
        assert (result.code, "bkctl context accept meant another" in result.err) == (4, True), result
    assert (two.is_first_store_unchanged(), cluster.files()) == (True, files)


@sweep(
    "command",
    [name for name in ON_EXISTING_CLUSTER if traits_of(COMMANDS[name].command).applies("--read-only")]
    + ["bookie layout finalize"],
    every=12,
)
def test_every_changing_command_respects_protection_however_its_cluster_is_selected(two, cluster, command):  # noqa: F811
    words = [word for word in two.prepare(command) if word != "-u" and "?root=" not in word]
    two.add_context("meant", two.uris["meant"], "--protect")
    files = cluster.files()
    results = {"another spelling": two.bkctl("-u", f"{two.uris['meant']}?root=/ledgers", *words)}
    in_process = not command.startswith("bench")  # a shell starts a process for a load generator
    for way in (*OPTIONS, *DEFAULTS, *(OF_SHELL if in_process else ())):
        results[way] = two.run(words, {way: "meant"})
    results["-c beside the current context"] = two.run(words, {"-c": "meant", "current": "meant"})
    results["-c beside another context"] = two.run(words, {"-c": "meant", "current": "other"})
    for way, result in results.items():
        assert (result.code, "is read-only here" in result.err) == (4, True), (way, result)
    assert (two.is_first_store_unchanged(), cluster.files()) == (True, files)


@pytest.mark.parametrize(
    "command",
    [name for name in CHANGES if name.startswith(("index ", "journal ", "bookie format"))]
    + sorted(WITHOUT_STORE & SHELL_LINES.keys()),
)
def test_the_files_of_a_protected_cluster_are_protected_whatever_is_selected(two, cluster, command):  # noqa: F811
    if command == "index compact":
        (cluster.work / "f/ledgers/current/locations").mkdir()
    two.add_context("meant", two.uris["meant"], "--protect")
    two.share_store()
    before = cluster.files()
    for dry_run in ("",) if command in SHELL_LINES else ("", "--dry-run"):
        result = two.run(cluster.words(f"{CHANGING_LINES[command]} {dry_run}"), {"-C": "other"})
        assert (result.code, "context 'meant' protects it" in result.err) == (4, True), result
    assert cluster.files() == before


@sweep("command", READS, every=6)
def test_every_reading_command_rejects_another_cluster_at_the_address_of_its_context(two, cluster, command):  # noqa: F811
    line = f"{command} {READ_ARGUMENTS[command]}" if command in READ_ARGUMENTS else None
    words = shlex.split((line or generated_line(READS[command])).format(work=cluster.work))
    if command == "metadata diff":
        assert two.run(["metadata", "backup", words[-1]], {"-C": "meant"}).code == 0
    two.add_context("meant", two.uris["meant"])
    two.redirect()
    result = two.run([*words, "--timeout", "20"], {"-C": "meant"})
    assert (result.code, "context accept meant another" in result.err) == (4, True), result
    assert result.out == "" or result.out.startswith("ready http")  # the exporter listens first


def test_another_cluster_can_be_used_once_it_is_accepted(two):
    two.add_context("meant", two.uris["meant"])
    two.redirect()
    assert two.bkctl("log", "read", "orders", "--subscriber", "me").code == 4
    assert two.run_in_top(DELETE, {"current": "meant"}).code == 4
    assert two.bkctl("context", "accept", "meant", "mistyped").code == 4
    assert two.is_first_store_unchanged()
    lines = f"{shlex.join(DELETE)} || context accept meant another && {shlex.join(DELETE)}"
    assert (two.bkctl("repl", "-C", "meant", "-e", lines).code, two.is_first_store_unchanged()) == (0, False)


@pytest.mark.parametrize("way", [*OPTIONS, *DEFAULTS])
def test_an_open_shell_rejects_another_cluster_at_its_address(two, monkeypatch, way):
    def lines():
        two.redirect()
        yield shlex.join(DELETE)

    monkeypatch.setattr("sys.stdin", LazyInput(lines()))
    assert (two.run(["repl"], {way: "meant"}).code, two.is_first_store_unchanged()) == (4, True)


def test_a_read_only_shell_also_restricts_an_external_command_on_another_cluster(two):
    with patch.dict(os.environ, PATH=path_with_bkctl()):
        line = f"!bkctl -C other {shlex.join(DELETE)}"
        result = run_bkctl(["--read-only", "-C", "meant", "repl", "-e", line], capture_output=True)
    assert (result.returncode, two.changed()) == (4, [])


@pytest.mark.parametrize("connect", ENTRY_POINTS)
def test_the_library_rejects_another_cluster_at_an_address(two, cluster, connect):  # noqa: F811
    uri, (instance_id,) = two.uris["meant"], cluster.words("{instance_id}")
    two.add_context("meant", uri)
    connect(context="meant", instance_id=instance_id).close()
    two.redirect()
    with pytest.raises(WrongClusterError, match="bkctl context accept meant another"):
        connect(context="meant")
    with pytest.raises(WrongClusterError, match=instance_id):
        connect(uri, instance_id=instance_id)
    connect(uri, instance_id="another").close()
