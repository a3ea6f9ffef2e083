"""Runs a load with either client, and returns a row like that of `bkctl bench -o json`.

A write load keeps its ledgers, which the row lists in `ledger_ids`. A failure raises AssertionError.
"""

import contextlib
import hashlib
import json
import os
import select
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO, Any

import psutil

from benchmarks.peers.cells import REPLICATION
from benchmarks.peers.worlds import CLIENT_MEMORY, World, java
from bkctl.bench.processes import Processes
from tests.interop.apache import Apache

Row = dict[str, Any]
_JAVA = Path(__file__).parent / "java"
_PYTHON_READS = Path(__file__).with_name("python_reads.py")
_CACHE = Path(__file__).parents[2] / ".cache" / "interop"
_TIMEOUT_S = 180.0


class BkctlClient:
    """Runs each load in a new process of the interpreter `python`."""

    def __init__(self, world: World, python: Sequence[str] = (sys.executable, "-P")) -> None:
        self._python = python
        self._uri = world.uri
        self._environment = world.environment()

    def write(self, load: Mapping[str, Any]) -> Row:
        return self._run(*self._write(load))

    def write_together(self, load: Mapping[str, Any], clients: int) -> list[Row]:
        """Run the same load in several clients concurrently."""
        return [_row(process) for process in [self._start(*self._write(load)) for _ in range(clients)]]

    def read(self, ledger_id: int, load: Mapping[str, Any]) -> Row:
        return self._run(str(_PYTHON_READS), self._uri, str(ledger_id), json.dumps(load))

    def _write(self, load: Mapping[str, Any]) -> list[str]:
        keys = ("size", "outstanding", "ledgers", "rate", "batch", "entries", "seconds")
        copies = {
            f"{key}-quorum" if key != "ensemble" else key: load.get(key, REPLICATION[key])
            for key in REPLICATION
        }
        command = ["-m", "bkctl", "-u", self._uri, "-q", "-o", "json", "bench", "write", "--keep"]
        return [*command, *_flags(load, keys), *_flags(copies, tuple(copies))]

    def _start(self, *arguments: str) -> "subprocess.Popen[bytes]":
        return subprocess.Popen(
            [*self._python, *arguments],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env=self._environment,
        )

    def _run(self, *arguments: str) -> Row:
        return _row(self._start(*arguments))


def _flags(load: Mapping[str, Any], keys: tuple[str, ...]) -> list[str]:
    flags = [f"--{key}={load[key]}" for key in keys if load.get(key) is not None]
    if load.get("warmup_entries"):
        flags.append(f"--warmup={load['warmup_entries']}")
    elif load.get("warmup_seconds"):
        flags.append(f"--warmup={load['warmup_seconds']}s")
    return flags


def _row(process: "subprocess.Popen[bytes]") -> Row:
    try:
        out, err = process.communicate(timeout=_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        process.kill()
        process.communicate()
        raise AssertionError(f"bkctl bench did not end within {_TIMEOUT_S:.0f} s") from None
    assert process.returncode == 0, f"bkctl bench ended with {process.returncode}: {err.decode()[-500:]}"
    [row] = json.loads(out)["items"]
    return dict(row)


def load_classes(apache: Apache) -> str:
    """Return a class path that includes `java/*.java`, which is compiled again only after a change."""
    sources = sorted(_JAVA.glob("*.java"))
    checksum = hashlib.sha256(b"".join(path.read_bytes() for path in sources) + apache.class_path.encode())
    home = _CACHE / f"bench-{checksum.hexdigest()[:16]}"
    if not home.exists():
        made = Path(f"{home}.{os.getpid()}")
        command = ["javac", "-d", str(made), "-cp", apache.class_path, *map(str, sources)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
        assert done.returncode == 0, done.stderr[-2000:]
        made.rename(home)
    return f"{home}:{apache.class_path}"


class LoadProcess:
    """A JVM that runs `java/Load.java`. The loads of all clusters share the work of its JIT compiler."""

    def __init__(self, apache: Apache, log: Path) -> None:
        self._log = log
        command = java(CLIENT_MEMORY, load_classes(apache), "Load")
        with log.open("ab") as errors:
            self._process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors
            )
        self.pid = self._process.pid
        self._answers: list[Row] = []
        self._buffer = b""
        self._calls = 0

    def call(self, request: Row) -> int:
        """Start a load, and return the number of the call."""
        self._calls += 1
        _pipe(self._process.stdin).write(json.dumps(request | {"id": self._calls}).encode() + b"\n")
        _pipe(self._process.stdin).flush()
        return self._calls

    def answer(self, call: int, key: str, timeout_s: float = _TIMEOUT_S) -> Row:
        """Return the next response to `call` that contains `key`."""
        deadline = time.monotonic() + timeout_s
        while True:
            for answer in self._answers:
                if answer["id"] == call and (key in answer or "error" in answer):
                    self._answers.remove(answer)
                    assert "error" not in answer, f"the Java client: {answer['error']}"
                    return answer
            answers = _pipe(self._process.stdout)
            ready, _, _ = select.select([answers], [], [], max(0, deadline - time.monotonic()))
            data = os.read(answers.fileno(), 1 << 16) if ready else b""
            assert data, f"no answer from the Java client:\n{self._log.read_text()[-2000:]}"
            *lines, self._buffer = (self._buffer + data).split(b"\n")
            self._answers += [json.loads(line) for line in lines]

    def close(self) -> None:
        self._process.kill()
        self._process.wait()
        for pipe in (self._process.stdin, self._process.stdout):
            with contextlib.suppress(BrokenPipeError):
                _pipe(pipe).close()


class JavaClient:
    """Runs loads on one cluster in `jvm`. A load uses the protocol `proto`, unless it names another."""

    def __init__(self, jvm: LoadProcess, world: World, proto: str) -> None:
        self._jvm = jvm
        self._world = world
        self._proto = proto
        self.pid = jvm.pid

    def write(self, load: Mapping[str, Any]) -> Row:
        return self._measured("write", load)

    def tail(self, load: Mapping[str, Any]) -> Row:
        row = self._measured("tail", load)
        assert row["entries"] == row["added_entries"], (
            f"{row['added_entries']} added, {row['entries']} delivered"
        )
        return row

    def read(self, ledger_id: int, load: Mapping[str, Any]) -> Row:
        return self._measured("read", {"ledger_id": ledger_id, **load})

    def catch_up(self, ledger_id: int, load: Mapping[str, Any]) -> tuple[Row, Row]:
        adding = self._call("write", {**load, "outstanding": 4000})
        self._jvm.answer(adding, "event")
        time.sleep(0.5)
        lasts = {"entries": load.get("read_entries"), "seconds": load.get("read_seconds")}
        reads = self.read(
            ledger_id, {"outstanding": load["outstanding"], "proto": load.get("proto"), **lasts}
        )
        return reads, self._jvm.answer(adding, "ok")["ok"]

    def _measured(self, op: str, load: Mapping[str, Any]) -> Row:
        call = self._call(op, load)
        processes = Processes(self._world.processes(), psutil.Process(self.pid))
        self._jvm.answer(call, "event")
        processes.begin()
        row = dict(self._jvm.answer(call, "ok")["ok"])
        costs = processes.result(row["entries"])
        cpu_s = costs["client_cpu_s"]
        per_entry = {"write": "cpu_us_per_add", "read": "cpu_us_per_read", "tail": "cpu_us_per_delivery"}[op]
        return row | {per_entry: round(cpu_s * 1e6 / max(1, row["entries"]), 2)} | costs

    def _call(self, op: str, load: Mapping[str, Any]) -> int:
        request: Row = {**REPLICATION, "proto": self._proto, "op": op}
        request |= {key: value for key, value in load.items() if value is not None}
        version2 = request["proto"] == "v2"
        settings = {"metadataServiceUri": self._world.uri, "useV2WireProtocol": version2, "throttle": 0}
        return self._jvm.call(
            request | {"batch_reads": version2, "client": {**settings, **self._world.client}}
        )


def _pipe(pipe: IO[bytes] | None) -> IO[bytes]:
    assert pipe is not None
    return pipe
