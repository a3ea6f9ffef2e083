"""Streams: named, unbounded logs that are stored in ledgers in the format of Apache DistributedLog.

`LogNamespace` is the asyncio entry point:

    from bkctl.streams import LogNamespace

`BlockingLogNamespace` provides a synchronous interface for programs without an event loop. See
docs/library/streams.md for a tutorial.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from bkctl.formats.dlsn import Dlsn
    from bkctl.formats.log_record import Codec
    from bkctl.streams.blocking import BlockingLogNamespace
    from bkctl.streams.namespace import LogNamespace
    from bkctl.streams.options import LedgerShape, WriterOptions
    from bkctl.streams.reader import LogReader
    from bkctl.streams.reader_state import LogRecord
    from bkctl.streams.start import NEWEST, OLDEST, AtTime, AtTxid, Last
    from bkctl.streams.statistics import NamespaceStatistics
    from bkctl.streams.writer import LogWriter

__all__ = [
    "NEWEST",
    "OLDEST",
    "AtTime",
    "AtTxid",
    "BlockingLogNamespace",
    "Codec",
    "Dlsn",
    "Last",
    "LedgerShape",
    "LogNamespace",
    "LogReader",
    "LogRecord",
    "LogWriter",
    "NamespaceStatistics",
    "WriterOptions",
]

_MODULES = {
    "NEWEST": "streams.start",
    "OLDEST": "streams.start",
    "AtTime": "streams.start",
    "AtTxid": "streams.start",
    "BlockingLogNamespace": "streams.blocking",
    "Codec": "formats.log_record",
    "Dlsn": "formats.dlsn",
    "Last": "streams.start",
    "LedgerShape": "streams.options",
    "LogNamespace": "streams.namespace",
    "LogReader": "streams.reader",
    "LogRecord": "streams.reader_state",
    "LogWriter": "streams.writer",
    "NamespaceStatistics": "streams.statistics",
    "WriterOptions": "streams.options",
}


if not TYPE_CHECKING:  # otherwise a type checker would accept any attribute name

    def __getattr__(name: str) -> Any:
        """Import exports lazily, because commands import parts of this package and must start fast."""
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(f"bkctl.{_MODULES[name]}"), name)
