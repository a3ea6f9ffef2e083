"""A working command line for each command, on a small cluster, and the shape of its JSON output.

`python -m tests.integration.every_command` regenerates the shapes for tests/golden/data/command_shapes.json.
"""

import asyncio
import contextlib
import io
import json
import os
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from bkctl.__main__ import main
from bkctl.metadata.store import MetadataStore
from bkctl.pulsar.topic_names import encode_name
from tests.support.bookie_process import bkctl
from tests.support.cluster import Cluster
from tests.support.undo_check import all_changes_kept
from tests.unit.pulsar.broker_bytes import cursor, managed_ledger

# Hostile user input: a window title, a colour, a bell, a C1 control, and a right-to-left override.
HOSTILE = "\x1b]2;taken\x07 \x1b[5;7m \x9b2J \u202etfel"
RUNNING, STOPPED = "bookie-1", "bookie-2"
EMPTY = "bookie-3"  # stopped before there were ledgers

# `Samples` substitutes the words in braces. {new_ledger} is a different ledger each time.
COMMAND_LINES = {
    "top": "--once",
    "health": "",
    "events": "--timeout 30",
    "cluster status": "",
    "cluster df": "",
    "cluster rebalance": "--plan",
    "cluster wait-healthy": "--code METADATA_UNREACHABLE",
    "cluster init": "",
    "cluster info": "",
    "cluster self-test": "",
    "cluster certificates": "b1 --dir {certificates}",
    "bookie files": "{offline}",
    "bookie du": "-l {ledgers} --no-metadata",
    "bookie expand": "-c {expanding} --dry-run",
    "bookie probe": "bookie-1",
    "bookie ping": "bookie-1 -n 1",
    "bookie ok-to-stop": "bookie-1",
    "bookie maintenance list": "",
    "bookie maintenance stop": "bookie-1",
    "bookie recover": "bookie-2 --ledger {ledger} --yes",  # no replacement bookie is available
    "bookie why-readonly": "bookie-1",
    "bookie readonly": "status bookie-1",
    "bookie flush": "bookie-1",
    "bookie log-level": "info bookie-1",
    "bookie layout upgrade": "-c {conf}",
    "bookie layout finalize": "-c {conf} --yes",
    "bookie id": "-c {conf}",
    "bookie config get": "-c {conf}",
    "bookie config diff": "-c {conf}",
    "bookie config lint": "-c {conf}",
    "bookie config reload": "bookie-1",
    "bookie config set": "gcWaitTime=600000 -c {new}",
    "bookie init": "-c {new}",
    "bookie list": "",
    "bookie show": "bookie-1",
    "ledger write": "{entries} --entry-per file -E 1 -w 1 -a 1",
    "ledger read": "{ledger}",
    "ledger tail": "{ledger}",
    "ledger replicas": "{ledger}",
    "ledger verify": "{ledger}",
    "ledger diagnose": "{ledger}",
    "ledger accept-loss": "{ledger} --dry-run",
    "ledger create": "-E 1 -w 1 -a 1",
    "ledger list": "",
    "ledger show": "{ledger}",
    "ledger lac": "{ledger}",
    "ledger owner": "{ledger}",
    "ledger fence": "{new_ledger} --yes",
    "ledger recover": "{new_ledger} --yes",
    "ledger delete": "{new_ledger} --confirm 1",
    "ledger export": "{ledger} --to {new_file}",
    "ledger import": "{exported}",
    "log bind": "",
    "log create": "another",
    "log write": "orders {entries} --entry-per file -E 1 -w 1 -a 1",
    "log list": "",
    "log show": "orders",
    "log read": "orders",
    "log tail": "orders",
    "log subscribers": "orders --set me=1,0,0",
    "log lag": "",
    "log truncate": "orders --older-than 0s --unread-too --dry-run",
    "log verify": "orders",
    "log recover": "orders",
    "log delete": "{doomed_stream}",
    "journal replay": "-c {conf} --dry-run",
    "journal list": "-j {journal}",
    "journal mark": "{offline}",
    "journal dump": "{journal_file}",
    "journal verify": "{journal_file}",
    "entrylog list": "-l {ledgers}",
    "entrylog show": "{log}",
    "entrylog dump": "{log}",
    "entrylog verify": "{log}",
    "entrylog live": "{log}",
    "index show": "{ledger} -l {ledgers}",
    "index stats": "-l {ledgers}",
    "index verify": "-l {ledgers}",
    "index rebuild locations": "-c {conf} --dry-run",
    "index rebuild ledgers": "-c {conf} --dry-run",
    "index compact": "-c {conf} --dry-run",
    "index convert": "--to sorted -c {conf} --dry-run",
    "gc status": "bookie-1",
    "gc run": "bookie-1",
    "gc pause": "bookie-1 --major",
    "gc resume": "bookie-1",
    "disk list": "bookie-1",
    "disk offline": "bookie-1 {bookie-1/ledgers-2} --force --dry-run",
    "disk online": "bookie-1 {bookie-1/ledgers-2}",
    "scrub status": "bookie-1",
    "scrub start": "bookie-1 --wait",
    "scrub pause": "bookie-1",
    "scrub resume": "bookie-1",
    "gc accept-store": "--dry-run",
    "gc release": "bookie-1 --dry-run",
    "gc explain": "-l {ledgers}",
    "gc simulate": "-l {ledgers}",
    "cookie list": "",
    "cookie show": "bookie-2",
    "cookie diff": "-c {conf}",
    "pulsar topics": "",
    "pulsar show": "public/default/orders",
    "pulsar why": "public/default/orders",
    "pulsar orphans": "",
    "pulsar missing": "",
    "rack set": "/r1 bookie-1 bookie-2 --yes",
    "rack show": "",
    "rack check": "",
    "rack delete": "bookie-1 --yes",
    "metadata ls": "",
    "metadata get": "{ledger}",
    "metadata tree": "",
    "metadata stats": "",
    "metadata export": "{ledger} {new_file}",
    "metadata import": "{ledger} {dump}",
    "metadata replace-bookie": "bookie-2 bookie-1 --plan",
    "metadata backup": "{new_file}",
    "metadata restore": "{backup} --only racks --plan",
    "metadata diff": "{backup}",
    "metadata verify": "{backup}",
    "undo list": "",
    "undo show": "{undo}",
    "undo apply": "{undo} --yes",
    "autorecovery off": "",
    "autorecovery on": "",
    "autorecovery status": "",
    "autorecovery list": "",
    "autorecovery delay": "",
    "autorecovery workers": "",
    "autorecovery verify": "{new_ledger}",
    "autorecovery replicate": "{new_ledger}",
    "bench write": "--seconds 0.2 -E 1 -w 1 -a 1",
    "bench read": "{ledger}",
    "bench tail": "--seconds 0.2 --rate 100 -E 1 -w 1 -a 1",
    "bench bookie": "bookie-1 --seconds 0.2",
    "bench journal": "{directory} --seconds 0.1 --size 1024",
    "bench smoke": "-n 10 -E 1 -w 1 -a 1",
    "bench compare": "{bench} {bench}",
    "context list": "",
    "context show": "here",
    "doctor": "time",
    "debug decode": "0000001402020000000000000000000a0000000000000014",
    "explain": "",
    "generate systemd": "--to {directory}",
    "generate compose": "--to {directory}",
    "generate grafana": "--to {directory}",
    "generate image": "--to {directory}",
    "generate alerts": "--to {directory}",
    "shell listbookies": "-a",
    "shell bookieinfo": "",
    "shell whatisinstanceid": "",
    "shell cookie_get": "bookie-2",
    "shell listledgers": "",
    "shell ledgermetadata": "-ledgerid {ledger}",
    "shell readledger": "-ledgerid {ledger}",
    "shell readlog": "{log}",
    "shell readlogmetadata": "{log}",
    "shell readjournal": "{journal_file}",
    "shell lastmark": "",
    "shell listfilesondisc": "",
    "shell ledger": "{ledger}",
    "shell activeledgers": "-l {log}",
    "shell convert-to-db-storage": "",
    "shell check-db-ledgers-index": "",
    "shell localconsistencycheck": "",
    "shell simpletest": "-n 10 -e 1 -w 1 -a 1",
    "shell clusterinfo": "",
    "shell endpointinfo": "-b bookie-1",
    "shell initnewcluster": "",
    "shell deleteledger": "-l {new_ledger} -f",
    "shell recover": "bookie-2 -dr",
    "shell autorecovery": "",
    "shell forceauditchecks": "-calc",
    "shell lostbookierecoverydelay": "-s 0",
    "shell listunderreplicated": "",
    "shell queryautorecoverystatus": "",
    "shell help": "",
    "version": "",
}

WITHOUT_JSON = {
    "demo": "takes seconds; tests/integration/test_cli_demo.py",
    "cluster up": "runs until Ctrl-C; tests/integration/test_cli_cluster.py",
    "cluster down": "ends what `cluster up` began; tests/integration/test_cli_cluster.py",
    "cluster bookie stop": "needs a local cluster; tests/integration/test_cli_cluster.py",
    "cluster bookie kill": "needs a local cluster; tests/integration/test_cli_cluster.py",
    "cluster bookie start": "needs a local cluster; tests/integration/test_cli_cluster.py",
    "cluster bookie add": "needs a local cluster; tests/integration/test_cli_cluster.py",
    "cluster bookie logs": "needs a local cluster; tests/integration/test_cli_cluster.py",
    "bookie start": "runs until SIGTERM and prints one line; tests/integration/test_data_integrity.py",
    "bookie maintenance start": "needs other bookies; tests/unit/cli/test_maintenance_commands.py",
    "cluster rolling-restart": "restarts bookies; tests/unit/cli/test_maintenance_commands.py",
    "bookie decommission": "removes a bookie; tests/integration/test_bookie_removal.py",
    "shell decommissionbookie": "removes a bookie; tests/integration/test_bookie_removal.py",
    "bookie layout rollback": "deletes a bookie; tests/unit/cli/test_bookie_layout.py",
    "cluster nuke": "deletes a cluster; tests/unit/cli/test_cluster_removal.py",
    "metadata format": "deletes a cluster; tests/unit/cli/test_cluster_removal.py",
    "metadata check-migration": "needs Pulsar's migration; tests/integration/test_following_migration.py",
    "metadata repair-migration": "needs Pulsar's migration; tests/integration/test_following_migration.py",
    "bookie format": "deletes a bookie; tests/unit/cli/test_metadata_commands.py",
    "autorecovery start": "runs until SIGTERM and prints one line; tests/integration/test_autorecovery.py",
    "autorecovery auditor": "needs an auditor; tests/unit/cli/test_autorecovery_commands.py",
    "autorecovery audit": "needs an auditor; tests/unit/cli/test_autorecovery_commands.py",
    "shell whoisauditor": "needs an auditor; tests/unit/cli/test_autorecovery_commands.py",
    "shell triggeraudit": "needs an auditor; tests/unit/cli/test_autorecovery_commands.py",
    "index rebuild files": "needs another storage; tests/unit/cli/test_index_convert.py",
    "shell bookieformat": "deletes a bookie; tests/unit/cli/test_shell_disks.py",
    "shell bookiesanity": "needs the bookie of -conf; tests/integration/test_shell.py",
    "shell convert-to-interleaved-storage": "changes the storage; tests/unit/cli/test_shell_disks.py",
    "shell initbookie": "needs a new bookie; tests/unit/cli/test_shell_disks.py",
    "shell rebuild-db-ledger-locations-index": "changes the bookie; tests/unit/cli/test_shell_disks.py",
    "shell rebuild-db-ledgers-index": "changes the bookie; tests/unit/cli/test_shell_disks.py",
    "shell regenerate-interleaved-storage-index-file": "as above; tests/unit/cli/test_shell_disks.py",
    "cookie create": "needs a file; tests/unit/cli/test_shell_metadata.py",
    "cookie update": "needs a file; tests/unit/cli/test_shell_metadata.py",
    "cookie delete": "takes a bookie its cookie; tests/unit/cli/test_shell_metadata.py",
    "cookie generate": "writes a cookie; tests/unit/cli/test_shell_metadata.py",
    "shell cookie_create": "needs a file; tests/unit/cli/test_shell_metadata.py",
    "shell cookie_update": "needs a file; tests/unit/cli/test_shell_metadata.py",
    "shell cookie_delete": "takes a bookie its cookie; tests/unit/cli/test_shell_metadata.py",
    "shell cookie_generate": "writes a cookie; tests/unit/cli/test_shell_metadata.py",
    "shell updatecookie": "prints no rows; tests/unit/cli/test_shell_metadata.py",
    "cookie rename": "needs a configuration with another id; tests/unit/cli/test_shell_metadata.py",
    "shell metaformat": "deletes the cluster; tests/unit/cli/test_shell_metadata.py",
    "shell nukeexistingcluster": "deletes the cluster; tests/unit/cli/test_shell_metadata.py",
    "shell updateledgers": "needs a bookie with another id; tests/unit/cli/test_shell_metadata.py",
    "shell updateBookieInLedger": "needs a bookie with another id; tests/unit/cli/test_shell_metadata.py",
    "entrylog extract": "writes payloads as they are; tests/unit/cli/test_offline_commands.py",
    "context use": "prints no rows; tests/unit/cli/test_context.py",
    "context accept": "prints no rows; tests/unit/cli/test_cluster_identity.py",
    "context add": "prints no rows; tests/unit/cli/test_context.py",
    "context set": "prints no rows; tests/unit/cli/test_context.py",
    "context rm": "prints no rows; tests/unit/cli/test_context.py",
    "debug bundle": "runs twenty others; tests/unit/cli/test_debug_bundle.py",
    "exporter": "runs until SIGTERM; tests/integration/test_exporter.py",
    "generate k8s": "takes no store that is a file; tests/unit/cli/test_generate.py",
    "repl": "runs other commands; tests/integration/test_repl.py",
    "man": "prints a page; tests/unit/cli/test_generated_files.py",
    "completion": "prints a script; tests/unit/cli/test_generated_files.py",
}

LOCAL = {  # commands that do not use the metadata store
    "bookie files", "journal list", "journal mark", "journal dump", "journal verify",
    "entrylog list", "entrylog show", "entrylog dump", "entrylog verify", "index show",
    "index stats", "index verify", "index rebuild locations", "index rebuild ledgers", "gc explain",
    "index compact", "index convert", "shell convert-to-db-storage", "shell check-db-ledgers-index",
    "shell localconsistencycheck",
    "gc simulate", "bench journal", "bench compare", "context list", "context show", "doctor",
    "shell readlog", "shell readlogmetadata", "shell readjournal", "shell lastmark",
    "shell listfilesondisc", "shell ledger", "shell help", "version", "journal replay", "bookie du",
    "undo list", "metadata verify",
    "bookie id", "bookie config get", "bookie config diff", "bookie config lint", "bookie config set",
    "debug decode", "explain", "generate systemd", "generate compose", "generate grafana", "generate alerts",
    "generate image", "cluster certificates",
}  # fmt: skip


@dataclass(frozen=True, slots=True)
class Samples:
    """The commands' arguments: one running and two stopped bookies, and a closed ledger with two replicas."""

    uri: str
    directory: Path
    ledger: int

    def command_line(self, command: str, *, uri: str | None = None) -> list[str]:
        noun, *verbs = command.split()
        before = ["-conf", str(self.directory / "bookie-2.conf")] if noun == "shell" else []
        words = [self._word(word) for word in COMMAND_LINES[command].split()]
        words = [part for word in words for part in word.split("\n")]
        return [noun, *before, *verbs, *words, "-u", uri or self.uri]

    def _word(self, word: str) -> str:
        if not word.startswith("{"):
            return word
        stopped = self.directory / STOPPED
        match word[1:-1]:
            case "exported" | "backup" | "doomed_stream" as name:
                return self._made(name)
            case "ledger":
                return str(self.ledger)
            case "new_ledger":
                made = ["ledger", "create", "-u", self.uri, "-E", "1", "-w", "1", "-a", "1", "-o", "name"]
                return run(made)[1].strip()
            case "new_file":
                return str(self.directory / f"{time.monotonic_ns()}.gz")
            case "dump":
                run(
                    ["metadata", "export", str(self.ledger), name := self._word("{new_file}"), "-u", self.uri]
                )
                return name
            case "undo":  # needs an earlier command that changed something
                for rack in ("/r1", "/r2"):
                    run(["rack", "set", rack, RUNNING, "-u", self.uri, "--yes"])
                return run(["undo", "list", "-o", "name"])[1].split()[-1]
            case "offline":
                return f"-j\n{stopped / 'journal'}\n-l\n{stopped / 'ledgers'}"
            case "journal" | "ledgers" as name:
                return str(stopped / name)
            case "journal_file":
                return str(min((stopped / "journal/current").glob("*.txn")))
            case "log":
                return str(min((stopped / "ledgers/current").glob("*.log")))
            case "conf":
                return str(self.directory / "bookie-2.conf")
            case "directory":
                return str(self.directory)
            case name:
                return str(self.directory / name)

    def _made(self, name: str) -> str:
        """Create an export, a backup, or a stream to delete, and return the arguments that name it."""
        if name == "doomed_stream":
            run(["log", "create", "doomed", "-u", self.uri])
            return "doomed\n--confirm\ndoomed"
        file = self._word("{new_file}")
        if name == "exported":
            run(["ledger", "export", str(self.ledger), "--to", file, "-u", self.uri])
        else:
            run(["rack", "set", "/r9", RUNNING, "-u", self.uri, "--yes"])
            run(["metadata", "backup", file, "-u", self.uri])
        return file


@contextlib.contextmanager
def samples(directory: Path) -> Iterator[Samples]:
    uri = f"sqlite://{directory}/metadata.db"
    with Cluster(directory, uri=uri) as cluster:
        (directory / "running.conf").touch()
        cluster.add(RUNNING, ledgers=2).arguments += ["-c", str(directory / "running.conf")]
        second, empty = cluster.add(STOPPED), cluster.add(EMPTY)
        cluster.start()
        empty.stop()
        shape = ["-E", "2", "-Q", "2", "-A", "2", "-o", "name"]
        meta = ["--meta", f"pulsar/managed-ledger={HOSTILE}", "--meta", f"{HOSTILE}=key"]
        entries = f"one\ntwo\n{HOSTILE}\n".encode()
        written = bkctl("ledger", "write", "-u", uri, *shape, *meta, stdin=entries)
        assert written.returncode == 0, written.stderr
        assert bkctl("log", "bind", "-u", uri).returncode == 0
        for _ in range(3):  # so that the first segment can be truncated
            streamed = bkctl("log", "write", "orders", "-u", uri, *shape[:-2], stdin=entries)
            assert streamed.returncode == 0, streamed.stderr
        second.stop()
        stopped = directory / STOPPED
        common = f"metadataServiceUri={uri}\nallowLoopback=true\n"
        for name, bookie, place in (("bookie-2.conf", STOPPED, stopped), ("new", "new", directory / "empty")):
            conf = (
                f"bookieId={bookie}\njournalDirectories={place}/journal\nledgerDirectories={place}/ledgers\n"
            )
            (directory / name).write_text(common + conf)
        conf = (directory / "bookie-2.conf").read_text().replace(STOPPED, EMPTY)
        (directory / "expanding").write_text(conf.strip() + f",{directory}/more\n")
        (directory / "entries").write_bytes(b"an entry")
        bench = [
            "bench",
            "write",
            "-u",
            uri,
            "--seconds",
            "0.2",
            "-E",
            "1",
            "-w",
            "1",
            "-a",
            "1",
            "-o",
            "jsonl",
        ]
        (directory / "bench").write_text(run(bench)[1])
        run(["context", "add", "here", uri])
        asyncio.run(_add_topic(uri, int(written.stdout)))
        yield Samples(uri, directory, int(written.stdout))


async def _add_topic(uri: str, ledger_id: int) -> None:
    """Store a topic's metadata as a Pulsar broker would."""
    store = await MetadataStore.open(uri)
    path = "/managed-ledgers/public/default/persistent/orders"
    await store.tree.create(path, managed_ledger([(ledger_id, 3, 50)]), parents=True)
    await store.tree.create(f"{path}/{encode_name(HOSTILE)}", cursor((ledger_id, 1)))
    await store.tree.create("/admin/clusters/here", b"{}", parents=True)
    await store.close()


def run(words: list[str]) -> tuple[int, str, str]:
    """Run a command in this process, and return its exit code, stdout and stderr."""
    out, err = io.StringIO(), io.StringIO()
    with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err), all_changes_kept():
        code = main(words)
    return code, out.getvalue(), err.getvalue()


def shape_of(document: dict[str, Any]) -> dict[str, Any]:
    """Return the document's kind, and the keys of all its items in order."""
    keys = dict.fromkeys(key for item in document["items"] for key in item)
    return {"kind": document["kind"], "keys": list(keys)}


def _shapes() -> dict[str, Any]:
    with tempfile.TemporaryDirectory() as name, samples(Path(name)) as made:
        shapes = {}
        for command in COMMAND_LINES:
            code, out, err = run([*made.command_line(command), "-o", "json"])
            try:
                shapes[command] = shape_of(json.loads(out))
            except ValueError:
                sys.stderr.write(f"{command}: {code} {out[:200]} {err[:300]}\n")
        return shapes


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as config:
        os.environ["XDG_CONFIG_HOME"] = config
        shapes = _shapes()
    lines = [f"{json.dumps(command)}: {json.dumps(shape)}" for command, shape in shapes.items()]
    sys.stdout.write("{\n" + ",\n".join(lines) + "\n}\n")
