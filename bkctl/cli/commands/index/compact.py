"""`bkctl index compact`: compacts a bookie's entry location index."""

from pathlib import Path

from bkctl.cli.dry_run import check_offline_change, require_files_writable
from bkctl.cli.options import is_dry_run
from bkctl.cli.progress import counting_progress
from bkctl.cli.render import Column, Row, emit
from bkctl.cli.shared.bookie_options import StorageOptions
from bkctl.cli.traits import Traits
from bkctl.errors import BadInputError
from bkctl.runtime.paths import is_directory
from bkctl.runtime.text import format_bytes

_BLOCK_CACHE_BYTES = 8 << 20
_COLUMNS = [
    Column("directory"),
    Column("state"),
    Column("size_before_bytes", text=format_bytes),
    Column("size_bytes", text=format_bytes),
]


@Traits(changes=True, cluster=False, dry_run="Only show the sizes.", columns=lambda: _COLUMNS, timeout=True)
def compact(local: StorageOptions) -> None:
    """Compact the location index of a stopped bookie: `bkctl index compact -c bk_server.conf`.

    The command rewrites the RocksDB index `locations` without deleted entries. A running bookie does this
    after deletions, or every `entryLocationCompactionInterval` seconds. Exit code 4: the bookie is running.
    """
    from bkctl.offline.repair.preconditions import exclusive_access
    from bkctl.storage.index import LOCATIONS_NAME, LocationsIndex
    from bkctl.storage.index.database import new_block_cache

    directories = local.directories(only_looking=is_dry_run())
    found = [index / LOCATIONS_NAME for index in directories.indexes if is_directory(index / LOCATIONS_NAME)]
    if not found:
        raise BadInputError("no index in RocksDB here; name the bookie's directories with -c FILE or -l DIR")
    check_offline_change(directories)
    sizes = [*map(_data_bytes, found)]
    if not is_dry_run():
        require_files_writable(directories)
        with (
            exclusive_access(directories, databases=False),
            counting_progress("compacting", "indexes", len(found)) as counted,
        ):
            for done, path in enumerate(found):
                counted(done, done)
                locations = LocationsIndex.open(path, new_block_cache(_BLOCK_CACHE_BYTES))
                try:
                    locations.compact(None, None)
                finally:
                    locations.close()
    rows: list[Row] = [
        {
            "directory": str(path.parent),
            "state": "not changed" if is_dry_run() else "compacted",
            "size_before_bytes": before,
            "size_bytes": _data_bytes(path),
        }
        for path, before in zip(found, sizes, strict=True)
    ]
    emit("IndexCompaction", rows, _COLUMNS)


def _data_bytes(index: Path) -> int:
    """Return the size of a RocksDB database's data files, excluding its own metadata and info logs."""
    return sum(path.stat().st_size for path in index.iterdir() if path.suffix in (".sst", ".log"))
