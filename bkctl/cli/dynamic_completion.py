"""Looks up values for shell completion: bookies, ledgers, streams, contexts and a bookie's files.

Completion must finish within 300 ms of the process start, or just after the start if that alone takes longer.
It must never write to stderr or prompt. The process therefore only reads a cache file. If the file is stale,
a child process queries the metadata store for up to 5 s and replaces it. The parent waits until its deadline
and then uses whichever file exists. This module must not import anything heavy.
"""

import os
import re
import signal
import sys
import time
from collections import deque
from collections.abc import Sequence
from contextlib import aclosing
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING

from bkctl.runtime.text import one_line
from bkctl.runtime.user_directories import user_directory

if TYPE_CHECKING:
    from bkctl.config.contexts import Context
    from bkctl.metadata.store import MetadataStore

COMMAND = "__values"  # bkctl __values KIND WORD...: the words are the command line so far
FRESH_COMMAND = "__fresh-values"  # the same without the cache and the deadline, for `bkctl repl`

_ANSWER_S_MAX = 0.2  # the rest of the 0.3 s is for the interpreter's exit and the shell
_READ_S = 0.05
_READ_SHARE = 0.3  # of the start-up time, because a slow machine needs longer for the rest too
_FRESH_S = 10.0
_REFRESH_S_MAX = 5
_POLL_S = 0.01
_VALUES_MAX = 1_000
_CACHE_BYTES_MAX = 1 << 20
_VALUE = re.compile(r"[A-Za-z0-9_.:\[\]-]{1,255}")  # other values would need quotes, and are not offered

Value = tuple[str, str]  # the value and its description, which may be empty


def print_completions(words: Sequence[str]) -> int:
    """Print one value per line, followed by a tab and its description. Always return 0."""
    import_module("bkctl.config.contexts")  # before the clock is read, so that a slow machine gets more time
    start_s, now_s = _process_start_s(), time.monotonic()
    deadline_s = start_s + _ANSWER_S_MAX
    # Even if the start-up has used all the time, read the cache and start a child that refreshes it.
    left_s = max(deadline_s - now_s, _READ_S, _READ_SHARE * (now_s - start_s))
    signal.signal(signal.SIGALRM, lambda *_: os._exit(0))  # a file system may hang, too
    signal.setitimer(signal.ITIMER_REAL, left_s + 2 * _POLL_S)
    try:
        kind, *line = words
        text = "".join(f"{value}\t{one_line(what)}\n" for value, what in _values(kind, line, deadline_s))
        sys.stdout.write(text)
        sys.stdout.flush()
    except Exception:  # an error message would land in the middle of the command line
        pass
    signal.setitimer(signal.ITIMER_REAL, 0)
    return 0


def print_fresh_values(words: Sequence[str]) -> int:
    """Print a cluster's values like `print_completions`, but ask the cluster and wait for it."""
    from bkctl.cli.context import configure_client_security

    kind, *line = words
    context = _context_of(line)
    configure_client_security(context)
    found = _asked(kind, context.metadata_uri)
    sys.stdout.writelines(f"{value}\t{one_line(what)}\n" for value, what in found if _VALUE.fullmatch(value))
    return 0


def _process_start_s() -> float:
    """Return the start time of this process on the clock of `time.monotonic`."""
    try:
        fields = Path("/proc/self/stat").read_text().rpartition(")")[2].split()
        age_s = time.clock_gettime(time.CLOCK_BOOTTIME) - int(fields[19]) / os.sysconf("SC_CLK_TCK")
    except OSError, AttributeError:  # not Linux
        age_s = 0.1
    return time.monotonic() - age_s


def _values(kind: str, line: Sequence[str], deadline_s: float) -> list[Value]:
    found = local_values(kind, line)
    return _of_cluster(kind, _context_of(line), deadline_s) if found is None else found


def _context_of(line: Sequence[str]) -> "Context":
    from bkctl.config.contexts import select_context, selection_of_parent

    uri, conf = _option(line, "-u", "--metadata-uri"), _option(line, "-c", "--conf")
    name = _option(line, "-C", "--context")
    context = select_context(uri, name, Path(conf) if conf else None, selection_of_parent())
    return context.with_proxy(_option(line, "--proxy-url", "--proxy-url"))


def local_values(kind: str, line: Sequence[str]) -> list[Value] | None:
    """Return the values that are known locally, or None if they must come from a cluster."""
    if kind == "contexts":
        from bkctl.config.contexts import read_contexts

        return [(context.name, context.metadata_uri) for context in read_contexts().by_name.values()]
    if kind == "journals":
        return _files(line, ("-j", "--journal"), "journalDirector(?:y|ies)", ".txn")
    if kind == "entry_logs":
        return _files(line, ("-l", "--ledgers"), "ledgerDirectories", ".log")
    return None


def _option(line: Sequence[str], short: str, long: str) -> str | None:
    """Return the last value of an option on the command line, without quotes."""
    found = None
    for word, following in zip(line, [*line[1:], ""], strict=False):
        if word in (short, long):
            found = following
        elif word.startswith(f"{long}="):
            found = word.partition("=")[2]
    return found.strip("'\"") if found else None


def _files(line: Sequence[str], names: tuple[str, str], key: str, suffix: str) -> list[Value]:
    """List the files in the directories that the command line or its configuration file specifies."""
    directory, conf = _option(line, *names), _option(line, "-c", "--conf")
    directories = [directory] if directory else []
    if conf and not directories:
        with open(conf, encoding="utf-8", errors="replace") as file:
            lines = re.findall(rf"(?m)^[ \t]*{key}[ \t]*[=:](.*)", file.read(_CACHE_BYTES_MAX))
        directories = [name.strip() for text in lines for name in text.split(",")]
    found = (name for path in directories for name in os.listdir(Path(path, "current")))
    return [(name, "") for name in sorted(found) if name.endswith(suffix)][:_VALUES_MAX]


def _of_cluster(kind: str, context: "Context", deadline_s: float) -> list[Value]:
    import hashlib

    route = context.metadata_uri + context.proxy_url.rpartition("@")[2]  # two networks may use the same names
    name = f"{kind}-{hashlib.sha256(route.encode()).hexdigest()[:16]}"
    path = user_directory("cache") / "completion" / name
    if not _is_fresh(path) and os.fork() == 0:
        _refresh_and_end(path, kind, context)
    while not _is_fresh(path) and time.monotonic() < deadline_s:
        time.sleep(_POLL_S)
    return _cached(path)


def _is_fresh(path: Path) -> bool:
    try:
        return 0 <= time.time() - path.stat().st_mtime < _FRESH_S
    except OSError:
        return False


def _cached(path: Path) -> list[Value]:
    try:
        with path.open(encoding="utf-8") as file:
            lines = file.read(_CACHE_BYTES_MAX).splitlines()
    except OSError:
        return []
    return [(value, what) for value, _, what in (line.partition("\t") for line in lines)]


def _refresh_and_end(path: Path, kind: str, context: "Context") -> None:
    """Query the cluster, write the cache file and exit. This runs in a child process."""
    try:
        os.setsid()  # Ctrl-C at the prompt must not reach it
        nowhere = os.open(os.devnull, os.O_RDWR)
        for descriptor in (0, 1, 2):
            os.dup2(nowhere, descriptor)  # the shell waits until every writer has closed its pipe
        os.closerange(nowhere, 64)
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.alarm(_REFRESH_S_MAX)
        _refresh(path, kind, context)
    finally:
        os._exit(0)


def _refresh(path: Path, kind: str, context: "Context") -> None:
    import fcntl

    from bkctl.cli.context import configure_client_security
    from bkctl.runtime.files import create_private_directory, replace_file

    create_private_directory(path.parent)
    with path.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)  # another child may already be refreshing
        try:
            configure_client_security(context)
            values = _asked(kind, context.metadata_uri)
        except Exception:
            values = _cached(path)  # keep the old values, and do not query the store again for a while
        replace_file(
            path,
            "".join(f"{value}\t{one_line(what)}\n" for value, what in values if _VALUE.fullmatch(value)),
            sync=False,
        )


def _asked(kind: str, uri: str) -> list[Value]:
    import asyncio

    return asyncio.run(fetch_cluster_values(kind, uri))


async def fetch_cluster_values(kind: str, uri: str) -> list[Value]:
    """List a cluster's ledgers (the newest, if there are many), streams or bookies. Raises BkctlError."""
    import asyncio

    from bkctl.client.factory import open_store

    found: deque[Value] = deque(maxlen=_VALUES_MAX)
    try:
        async with asyncio.timeout(_REFRESH_S_MAX - 1):
            store = await open_store(uri)
            try:
                await {"ledgers": _ledgers, "streams": _streams}.get(kind, _bookies)(store, found)
            finally:
                await store.close()
    except TimeoutError:
        if not found:
            raise
    return list(found)


async def _ledgers(store: "MetadataStore", found: "deque[Value]") -> None:
    async with aclosing(store.ledgers.ranges(lambda _stray: None, newest_first=True)) as batches:
        async for ledger_ids in batches:
            found.extendleft((str(ledger_id), "") for ledger_id in ledger_ids[: _VALUES_MAX - len(found)])
            if len(found) == _VALUES_MAX:
                return


async def _streams(store: "MetadataStore", found: "deque[Value]") -> None:
    names, _ = await store.tree.children(os.environ.get("BKCTL_LOG_NAMESPACE", "/logs"))
    found.extend((name, "") for name in sorted(names) if name[0] not in ".<")


async def _bookies(store: "MetadataStore", found: "deque[Value]") -> None:
    from bkctl.runtime.tasks import together

    sets, cookies = await together(store.registration.sets(), store.cookies.list())
    labels = {"rw": "writable", "ro": "read-only", "lost": "lost"}
    found.extend((b, labels[sets.state_of(b)]) for b in sorted(sets.registered.union(cookies)))
