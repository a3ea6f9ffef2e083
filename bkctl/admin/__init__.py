"""Administrative endpoints of a bookie and their clients: gRPC, the HTTP admin API and Prometheus metrics.

This package is internal. The library for administration is `bkctl.operations`.
"""

from typing import TYPE_CHECKING

if not TYPE_CHECKING:  # a type checker would otherwise accept any name

    def __getattr__(name: str) -> object:
        if name.endswith("Admin"):
            raise ImportError(
                "bkctl.admin is part of the bookie; use 'from bkctl.operations import BookKeeperAdmin'"
            )
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
