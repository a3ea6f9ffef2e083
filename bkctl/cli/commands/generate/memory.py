"""Checks the memory of generated bookies against their budget."""

from bkctl.cli.confirm import note
from bkctl.config.bookie import MIB, BookieSettings
from bkctl.config.memory_budget import TOTAL_KEY, plan_memory, total_among
from bkctl.errors import BadInputError
from bkctl.filters.quantities import parse_size
from bkctl.runtime.memory_limit import MemoryLimit, find_memory_limit

_COMMAND_BYTES = 32 * MIB  # for a health check or a stop hook, which runs bkctl in the bookie's container


def container_limit_mib(memory: str) -> int:
    """Return the limit of a bookie's container. Raises BadInputError if the default settings need more."""
    size_bytes = _checked_size(BookieSettings(), memory)
    if plan_memory(BookieSettings(), MemoryLimit(size_bytes)).reserve_bytes // 2 < _COMMAND_BYTES:
        note(
            f"warning: with --memory {memory}, a health check or stop hook can get a busy bookie killed;"
            f" allow more, or set {TOTAL_KEY} to {_COMMAND_BYTES // MIB} MiB below the limit",
            despite_quiet=True,
        )
    return size_bytes // MIB


def service_options(settings: BookieSettings | None, memory: str | None, count: int) -> str:
    """Return the options that give each of this host's bookies its budget. Raises BadInputError.

    The units have no MemoryMax, because that would also limit the page cache.
    """
    settings = settings or BookieSettings()
    if memory is None:
        total_bytes = total_among(count, settings, find_memory_limit(1)._replace(is_shared=True))
    else:
        total_bytes = _checked_size(settings, memory)
    return f" --set {TOTAL_KEY}={total_bytes}" if total_bytes else ""


def _checked_size(settings: BookieSettings, memory: str) -> int:
    size_bytes = parse_size(f"{memory}B" if memory.endswith("i") else memory)
    minimum_bytes = plan_memory(settings, MemoryLimit(size_bytes)).minimum_bytes
    if size_bytes < minimum_bytes:
        raise BadInputError(
            f"--memory {memory} is too little for a bookie; give at least {minimum_bytes // MIB}M"
        )
    return size_bytes
