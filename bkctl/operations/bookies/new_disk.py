"""Writes the instructions for using a new disk on a bookie whose ledgers forbid another directory.

Neither way changes the bookie's cookie, or needs another machine or a second replica. Commands are indented,
and each one is a single line. Its steps are joined with `&&`, so that none of them follows a failed copy.
"""

import os
import shutil
from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import count
from pathlib import Path

from bkctl.config.bookie import BookieSettings, file_of, load_bookie_settings
from bkctl.errors import BadInputError
from bkctl.formats.cookie import Cookie
from bkctl.offline.directories import CURRENT
from bkctl.offline.repair.expansion import index_directories, ledger_directories
from bkctl.runtime.advice import Command, join_quoted
from bkctl.runtime.paths import is_regular_file, path_exists
from bkctl.runtime.text import format_bytes
from bkctl.server.mounts import mounted_points
from bkctl.storage.sparse import space_of


def describe_new_disk(cookie: Cookie, settings: BookieSettings, conf: Path | None) -> Iterator[str]:
    """Yield the lines for a stopped bookie whose `settings` have more ledger directories than its cookie."""
    old = ledger_directories(cookie)
    added = settings.ledger_directories[len(old) :]
    restored = {"ledgerDirectories": ",".join(old)}
    if settings.index_directories:
        restored["indexDirectories"] = ",".join(index_directories(cookie))
    if conf is None:
        yield "In these commands, FILE stands for a file with the bookie's settings."
        conf = Path("FILE")
    yield "First restore the configuration, because the bookie cannot start with the new directories:"
    by_file: dict[Path, dict[str, str]] = {}
    for key, value in restored.items():
        by_file.setdefault(_included_file(settings, key) or conf, {})[key] = value
    yield _command(*(_config_set(file, values) for file, values in by_file.items()))
    yield from _move(min(old, key=_free_bytes), max(added, key=_free_bytes))
    yield from _second_bookie(settings, len(old), conf)


def _move(old: str, new: str) -> Iterator[str]:
    old, new = os.path.abspath(old), os.path.abspath(new)
    usable_bytes = _free_bytes(old) + sum(space_of(each.lstat()) for each in Path(old, CURRENT).rglob("*"))
    if (gain_bytes := _free_bytes(new) - usable_bytes) <= 0:
        yield f"Moving {old} to the new disk would gain no space."
        return
    yield f"To gain {format_bytes(gain_bytes)}, move {old} to the new disk, as root:"
    # A running bookie holds this lock, and a copy of its files would be inconsistent.
    lock = ["flock", "--verbose", "-n", f"{old}/{CURRENT}"]
    # The second mkdir fails if the copy would overwrite the files of another bookie.
    create = ["mkdir", "-p", new], [*lock, "mkdir", f"{new}/{CURRENT}"]
    copy = *create, [*lock, "cp", "-a", f"{old}/.", new], ["sync", "-f", new]
    if old in mounted_points():
        yield _command(*copy, ["umount", old], ["mount", "--bind", new, old])
        yield f"Replace the old mount in /etc/fstab with '{new} {old} none bind', and start the bookie."
    else:
        yield _command(*copy, ["mv", "-T", old, f"{old}.old"], ["ln", "-s", new, old])
        unused = f"{old}.old/{CURRENT} and then the link {old}.old" if os.path.islink(old) else f"{old}.old"
        yield f"Start the bookie, and delete {unused} once it runs well."


def _second_bookie(settings: BookieSettings, old_count: int, conf: Path) -> Iterator[str]:
    ports, taken = _ports(settings), set(_ports(settings).values())
    for other in filter(is_regular_file, conf.parent.glob("bookie-*.conf")):
        with suppress(BadInputError):  # no bookie starts with that file
            taken.update(_ports(load_bookie_settings(other, {})).values())
    steps = (step for step in count(1) if taken.isdisjoint(port + step for port in ports.values()))
    files = ((step, conf.with_name(f"bookie-{settings.port + step}.conf")) for step in steps)
    step, second = next((step, file) for step, file in files if not path_exists(file))
    own = {key: str(port + step) for key, port in ports.items()}
    if settings.bookie_id:
        own["bookieId"] = f"{settings.bookie_id}-{step + 1}"
    added = settings.ledger_directories[old_count:]
    own |= {"journalDirectories": os.path.join(added[0], "journal"), "ledgerDirectories": ",".join(added)}
    if settings.index_directories:
        own["indexDirectories"] = ",".join(settings.index_directories[old_count:])
    yield "To use both disks instead, start the bookie, and run a second one on the new disk:"
    if included := sorted({str(file) for key in own if (file := _included_file(settings, key))}):
        yield f"Copy {conf} to {second}, and replace the include of {', '.join(included)} with its lines."
        yield "Then run:"
        yield _command(_config_set(second, own))
    else:
        yield _command(["cp", "-p", str(conf), str(second)], _config_set(second, own))
    yield _command(Command("bookie start -c", second))
    yield "While both are running, move closed ledgers to it:"
    yield _command(Command("cluster rebalance -c", conf))


def _ports(settings: BookieSettings) -> dict[str, int]:
    ports = {
        "bookiePort": settings.port,
        "bkctl.adminPort": settings.admin_port,
        "httpServerPort": settings.http_port,
        "prometheusStatsHttpPort": settings.prometheus_port,
    }
    return {key: port for key, port in ports.items() if port}


def _included_file(settings: BookieSettings, key: str) -> Path | None:
    """Return the file that sets a key, unless that is the bookie's main file."""
    file = file_of(settings, key)
    return None if file is None or Path(file) == settings.source.file else Path(file)


def _free_bytes(directory: str) -> int:
    """Return the free space of a directory that may not exist yet."""
    path = Path(directory).absolute()
    return shutil.disk_usage(next(each for each in (path, *path.parents) if path_exists(each))).free


def _config_set(conf: Path, values: Mapping[str, str]) -> Command:
    return Command("bookie config set --yes -c", conf, *map("=".join, values.items()))


def _command(*steps: Command | list[str]) -> str:
    return "  " + " && ".join(join_quoted(step) if isinstance(step, list) else str(step) for step in steps)
