"""The BookKeeper client library: create, write, read, tail and recover ledgers.

`BookKeeper` is the asyncio client and the entry point:

    from bkctl.client import BookKeeper

`BlockingBookKeeper` provides a synchronous interface for programs without an event loop. See
docs/library/ledgers.md for a tutorial.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from bkctl.client.blocking import (
        BlockingBookKeeper,
        BlockingLedgerReader,
        BlockingLedgerWriter,
        BlockingLedgerWriterAdv,
    )
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.client.reader import LedgerReader
    from bkctl.client.settings import ClientSettings
    from bkctl.client.statistics import ClientStatistics, Latencies, OperationStatistics
    from bkctl.client.writer import LedgerWriter
    from bkctl.client.writer_adv import LedgerWriterAdv

__all__ = [
    "BlockingBookKeeper",
    "BlockingLedgerReader",
    "BlockingLedgerWriter",
    "BlockingLedgerWriterAdv",
    "BookKeeper",
    "ClientSettings",
    "ClientStatistics",
    "Latencies",
    "LedgerReader",
    "LedgerWriter",
    "LedgerWriterAdv",
    "OperationStatistics",
]

_MODULES = {
    "BlockingBookKeeper": "blocking",
    "BlockingLedgerReader": "blocking",
    "BlockingLedgerWriter": "blocking",
    "BlockingLedgerWriterAdv": "blocking",
    "BookKeeper": "bookkeeper",
    "ClientSettings": "settings",
    "ClientStatistics": "statistics",
    "Latencies": "statistics",
    "LedgerReader": "reader",
    "LedgerWriter": "writer",
    "LedgerWriterAdv": "writer_adv",
    "OperationStatistics": "statistics",
}


if not TYPE_CHECKING:  # otherwise a type checker would accept any attribute name

    def __getattr__(name: str) -> Any:
        """Import exports lazily, because commands import parts of this package and must start fast."""
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(f"{__name__}.{_MODULES[name]}"), name)
