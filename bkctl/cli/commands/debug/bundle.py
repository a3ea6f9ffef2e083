"""`bkctl debug bundle`: collects diagnostic data into one archive, with secrets redacted."""

import contextlib
import io
import json
import os
import platform
import shutil
import subprocess
import sys
import tarfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from importlib.metadata import distributions
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from bkctl import __version__
from bkctl.cli.confirm import note
from bkctl.cli.context import metadata_uri
from bkctl.cli.description import emit_sentences
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import INHERITED, global_options
from bkctl.cli.progress import progress
from bkctl.cli.render import Column, Row
from bkctl.cli.shared.bookie_options import ConfFile
from bkctl.cli.traits import Traits
from bkctl.config.contexts import Selection
from bkctl.errors import BadInputError, BkctlError, ConflictError, NotFoundError
from bkctl.filters.quantities import parse_since
from bkctl.formats import properties
from bkctl.runtime import text as user_text
from bkctl.runtime.advice import Command
from bkctl.runtime.paths import is_directory, is_regular_file, path_exists
from bkctl.runtime.redaction import REDACTED, is_secret, redact, secrets_in
from bkctl.runtime.text import count_of, format_bytes
from bkctl.runtime.timestamps import now_ms
from bkctl.security.child_process import child_bkctl
from bkctl.types import BookieId

if TYPE_CHECKING:
    from bkctl.config.file import ConfigValues
    from bkctl.metadata.registration import RegistrationClient

_OF_CLUSTER = (  # read-only commands
    "cluster info",
    "cluster status",
    "health --detail",
    "cluster df",
    "bookie list",
    "cookie list",
    "rack show",
    "gc status",
    "autorecovery status",
    "autorecovery workers",
    "autorecovery list --limit 1000",
    "ledger list --limit 1000",
)
_OF_MACHINE = (
    "doctor",
    "cookie diff",
    "journal list",
    "entrylog list",
    "bookie files",
    "gc explain --limit 1000",
)

_ANSWER_S = 20  # for each command
_AT_ONCE = 4
_STATISTICS_MS = 1_000
_FILE_BYTES_MAX = 8 << 20  # per file; logs keep their end, other files their beginning
_ALL_BYTES_MAX = 128 << 20  # in total, before compression
_BOOKIES_MAX = 20  # limits the bookies whose metrics are collected

_COLUMNS = [
    Column("file"),
    Column("bytes", text=format_bytes),
    Column("files"),
    Column("missing"),
]


@dataclass(slots=True)
class _Bundle:
    """Accumulates the files of the archive. `missing` maps each omitted item to the reason."""

    secrets: Sequence[str] = ()
    texts: dict[str, bytes] = field(default_factory=dict)
    missing: dict[str, str] = field(default_factory=dict)
    _bytes: int = 0

    def add(self, name: str, text: str, *, end: bool = False) -> None:
        """Add a redacted file. If it is too long, keep its beginning, or with `end` its end."""
        data = redact(text, self.secrets).encode("utf-8", "replace")
        if len(data) > _FILE_BYTES_MAX:
            data = data[-_FILE_BYTES_MAX:] if end else data[:_FILE_BYTES_MAX]
            self.missing[f"a part of {name}"] = f"it is longer than {format_bytes(_FILE_BYTES_MAX)}"
        if self._bytes + len(data) > _ALL_BYTES_MAX:
            self.missing[name] = f"the bundle has {format_bytes(_ALL_BYTES_MAX)} already"
            return
        self.texts[name] = data
        self._bytes += len(data)

    def add_contents(self, made: str) -> None:
        about = {"made": made, "bkctl": __version__, "missing": self.missing}
        self.texts["bundle.json"] = redact(json.dumps(about, indent=2), self.secrets).encode()


@Traits(one_row=True)
def bundle(
    conf: ConfFile = None,
    logs: Annotated[
        list[Path] | None, typer.Option("--log", metavar="FILE", help="A log file to include. Repeatable.")
    ] = None,
    unit: Annotated[
        str,
        typer.Option("--unit", metavar="NAME", help="The systemd unit whose log is included."),
    ] = "bookie",
    since: Annotated[
        str, typer.Option("--since", metavar="TIME", help="The start of the unit's log: 4h, 2d, or a time.")
    ] = "24h",
    to: Annotated[
        Path | None, typer.Option("--to", metavar="FILE", help="The archive. Default: a new file here.")
    ] = None,
) -> None:
    """Collect diagnostic data into an archive: `bkctl debug bundle -c bk_server.conf`.

    `bkctl debug bundle --log /var/log/bookie.log --to /tmp/bundle.tar.gz`

    The archive contains versions, the cluster's state and the bookies' metrics. With -c, it also contains the
    local bookie's configuration and the output of `bkctl doctor`. It contains no entries. Passwords,
    tokens, keys and the values of unknown settings are redacted. Review it before you share it, because it
    names hosts, directories and ledgers.

    The command does not change the cluster. `bundle.json` lists the data that could not be collected.

    Exit code 9: the archive was written without the cluster's state.
    """
    moment = time.gmtime()
    name = time.strftime("bkctl-debug-%Y%m%dT%H%M%SZ", moment)
    file = to or Path(f"{name}.tar.gz")
    if not is_directory(file.parent):
        raise NotFoundError(f"there is no directory {file.parent}")
    if path_exists(file):
        raise ConflictError(f"{file} exists already; choose another name with --to")
    since_ms = parse_since(since, now_ms())
    for path in logs or ():
        if not (is_regular_file(path) and os.access(path, os.R_OK)):
            raise BadInputError(f"the log {path} cannot be read; correct --log")
    found = _configuration(conf)
    made = _Bundle(_secrets(found))
    uri = _cluster(made)
    with progress("collecting", None) as update:
        _add_versions(made)
        if found is not None:
            _add_files(found, made)
        cluster = global_options().target or BadInputError(made.missing["the cluster"])
        with ThreadPoolExecutor(_AT_ONCE) as threads:
            for line, ended in threads.map(partial(_run, cluster), _commands(uri, conf)):
                update(0, line)
                _add_command(line, ended, made)
        if uri:
            update(0, "metrics")
            _add_metrics(uri, made)
        update(0, "logs")
        _add_logs(logs or [], unit, since_ms // 1000, made)
    made.add_contents(time.strftime("%Y-%m-%dT%H:%M:%SZ", moment))
    _pack(file, name, made.texts)
    row: dict[str, Any] = {"file": str(file), "bytes": file.stat().st_size, "files": len(made.texts)}
    row["missing"] = list(made.missing)
    emit_sentences("DebugBundle", [row], _COLUMNS, _sentence)
    note("the archive names hosts, directories and ledgers; review it before you share it")
    if not uri:
        raise typer.Exit(ExitCode.PARTIAL)


def _configuration(conf: Path | None) -> "ConfigValues | None":
    """Read the configuration file, if there is one. Raises BadInputError if it is unreadable."""
    if conf is None:
        return None
    from bkctl.config import file as config_file

    return config_file.read(conf)


def _is_known(key: str) -> bool:
    """Return whether bkctl knows what a key holds. Any other key, such as a plugin's, may hold a secret."""
    from bkctl.config.bookie import SETTINGS
    from bkctl.config.file import ALIASES
    from bkctl.config.upstream_keys import KNOWN

    return key in SETTINGS or key in ALIASES or key in KNOWN or key.lower() in properties.INCLUDES


def _secrets(found: "ConfigValues | None") -> list[str]:
    """Return the values of the configuration and the environment to hide wherever they occur."""
    said: dict[str, list[str]] = {}
    suspects: list[str] = []
    if found is not None:
        for key, values in found.assignments.items():
            said[key] = [value for value, _ in values]
            with contextlib.suppress(BadInputError):  # an unresolved reference
                said[key] += [found.resolved([each]) for each in values]
            if not _is_known(key) and not found.refers_to(key):  # the referring key decides otherwise
                # A key without a value may be the rest of a secret that was wrapped without a backslash.
                suspects += said[key] if any(each.strip("=") for each in said[key]) else [key]
            suspects += (each.partition(" #")[2].strip() for each in said[key])  # meant as a comment
    return secrets_in(said | {name: [value] for name, value in os.environ.items()}, suspects)


def _cluster(made: _Bundle) -> str:
    """Return the metadata URI, or "" if there is none or its store is unreachable."""
    from bkctl.cli.shared.cluster_identity import identity_row

    try:
        uri = metadata_uri()
        run(identity_row(uri))
    except (BkctlError, OSError) as error:
        made.missing["the cluster"] = " ".join(str(error).split()) or "no answer in time"
        return ""
    return uri


def _add_versions(made: _Bundle) -> None:
    packages = {each.metadata["Name"]: each.version for each in distributions()}
    about = {
        "bkctl": __version__,
        "python": sys.version,
        "platform": platform.platform(),
        "processors": os.cpu_count(),
        "packages": dict(sorted(packages.items())),
    }
    made.add("versions.json", json.dumps(about, indent=2))


def _add_files(found: "ConfigValues", made: _Bundle) -> None:
    """Add the configuration file and the files that it includes."""
    places = {where.rpartition(":")[0] for values in found.assignments.values() for _, where in values}
    for number, place in enumerate(sorted(places)):
        text = _without_secrets(user_text.decode(Path(place).read_bytes()))
        made.add(f"configuration/{number}-{Path(place).name}", text)


def _without_secrets(configuration: str) -> str:
    """Return the keys on their lines. Comments are left out, because they often hold a disabled secret."""
    lines: list[str] = []
    for key, value, number in properties.parse(configuration):
        is_hidden = value and (is_secret(key) or not _is_known(key))
        lines += [""] * (number - 1 - len(lines))
        name = key if value or _is_known(key) else REDACTED  # it may be the rest of a wrapped secret
        lines.append(user_text.one_line(f"{name}={REDACTED if is_hidden else value}"))
    return "".join(f"{line}\n" for line in lines)


def _commands(uri: str, conf: Path | None) -> list[tuple[str, list[str]]]:
    """Return the name and the arguments of each command to run."""
    found = [(line, line.split()) for line in _OF_CLUSTER if uri]
    if conf is not None:
        found += [(line, [*line.split(), "-c", str(conf)]) for line in _OF_MACHINE]
    return found


def _run(
    cluster: Selection, command: tuple[str, list[str]]
) -> "tuple[str, subprocess.CompletedProcess[bytes] | str]":
    """Run a command in a subprocess, which isolates failures, and return its result or the error text."""
    line, words = command
    options = ["-o", "json", "--no-input", "--timeout", str(_ANSWER_S), INHERITED]
    child = child_bkctl([*options, *words], cluster)
    try:
        return line, subprocess.run(
            child.arguments,
            env=child.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=2 * _ANSWER_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        return line, str(error)


def _add_command(line: str, ended: "subprocess.CompletedProcess[bytes] | str", made: _Bundle) -> None:
    if isinstance(ended, str):
        made.missing[Command(line).unaddressed] = ended
        return
    name = line.partition(" --")[0].replace(" ", "-")
    said = ended.stderr.decode("utf-8", "replace").strip()
    if ended.stdout:
        made.add(f"{name}.json", ended.stdout.decode("utf-8", "replace"))
    else:
        made.missing[Command(line).unaddressed] = said.partition("\n")[0] or "it printed nothing"
    if said:
        made.add(f"{name}.txt", f"exit code {ended.returncode}\n{said}\n")


def _add_metrics(uri: str, made: _Bundle) -> None:
    for name, text in run(_metrics(uri, made)).items():
        made.add(f"metrics/{name.replace('/', '_')}", text)


async def _metrics(uri: str, made: _Bundle) -> dict[str, str]:
    """Return the metrics of the registered bookies by file name."""
    from bkctl.cli.context import metadata_store
    from bkctl.operations.bookies.control import CALLS_AT_ONCE
    from bkctl.runtime import connection_errors, running_time
    from bkctl.runtime.tasks import for_each

    texts: dict[str, str] = {}
    async with metadata_store(uri) as store:
        registered = sorted((await store.registration.sets()).registered)

        async def fetch(bookie_id: BookieId) -> None:
            try:
                async with running_time.timeout(_ANSWER_S):
                    suffix, text = await _metrics_of(store.registration, bookie_id)
                texts[f"{bookie_id}.{suffix}"] = text
            except (BkctlError, OSError) as error:
                made.missing[f"metrics of {bookie_id}"] = connection_errors.reason(error)

        await for_each(fetch, registered[:_BOOKIES_MAX], CALLS_AT_ONCE)
    return dict(sorted(texts.items()))


async def _metrics_of(registration: "RegistrationClient", bookie_id: BookieId) -> tuple[str, str]:
    """Return a file suffix and the bookie's metrics, from HTTP or else from the admin service."""
    from google.protobuf.json_format import MessageToJson

    from bkctl.admin.endpoint import find_endpoint
    from bkctl.admin.http.client import http_get
    from bkctl.admin.rpc.client import connect
    from bkctl.formats.service_info import ADMIN_GRPC, HTTP

    info = await registration.service_info(bookie_id)
    if (way := find_endpoint(info, HTTP)) is not None:
        return "prom", await http_get(way, "/metrics")
    if info.address_of(ADMIN_GRPC) is not None:
        async with await connect(registration, bookie_id) as admin:
            async for statistics in admin.watch_stats(_STATISTICS_MS):  # the first covers the whole uptime
                return "json", MessageToJson(statistics, preserving_proto_field_name=True)
    raise NotFoundError(f"bookie {bookie_id} offers metrics through neither HTTP nor an admin service")


def _add_logs(logs: Sequence[Path], unit: str, since_s: int, made: _Bundle) -> None:
    for path in logs:
        made.add(f"logs/{path.name}", _end_of(path), end=True)
    if shutil.which("journalctl"):
        form = ("--no-pager", "--output=short-iso", "--lines=50000")
        command = ["journalctl", *form, f"--unit={unit}", f"--since=@{since_s}"]
        ended = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False)
        text = ended.stdout.decode("utf-8", "replace")
        if ended.returncode == 0 and text and not text.startswith("-- No entries"):
            made.add(f"logs/{unit}.journal.txt", text, end=True)
    if not any(name.startswith("logs/") for name in made.texts):
        made.missing["logs"] = f"systemd has none of {unit}; name a file with --log"


def _end_of(path: Path) -> str:
    """Return the last lines of a log in any encoding.

    A partial first line is dropped, because it could contain part of a secret.
    """
    with open(path, "rb") as file:
        mark = user_text.mark_of(file.read(4))
        start = max(path.stat().st_size - _FILE_BYTES_MAX, 0) & ~3  # aligned to a UTF-16 or UTF-32 code unit
        file.seek(start)
        data = file.read(_FILE_BYTES_MAX + 4)
    try:
        text = user_text.decode(mark + data if start else data)
    except UnicodeDecodeError:
        text = data.decode("latin-1").replace("\0", "")
    return text.partition("\n")[2] if start else text


def _pack(file: Path, top: str, texts: dict[str, bytes]) -> None:
    """Write the archive, readable only by its owner, and remove it if writing fails."""
    descriptor = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    try:
        with open(descriptor, "wb") as out, tarfile.open(fileobj=out, mode="w:gz") as archive:
            for name, data in sorted(texts.items()):
                member = tarfile.TarInfo(f"{top}/{name}")
                member.size, member.mtime, member.mode = len(data), int(time.time()), 0o600
                archive.addfile(member, io.BytesIO(data))
    except BaseException:
        file.unlink(missing_ok=True)
        raise


def _sentence(row: Row) -> str:
    missing = f"; missing: {', '.join(row['missing'])}" if row["missing"] else ""
    return f"{row['file']}: wrote {count_of(row['files'], 'file')}, {format_bytes(row['bytes'])}{missing}"
