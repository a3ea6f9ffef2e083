"""Temporary clusters of real bookies, for the tests of an application.

    from bkctl.testing import BlockingTemporaryCluster

`TemporaryCluster` is the asyncio form, and the pytest plugin `bkctl.testing.fixtures` provides the fixture
`bkctl_cluster`. See docs/library/testing.md for a tutorial.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from bkctl.testing.blocking import BlockingTemporaryCluster
    from bkctl.testing.cluster import TemporaryCluster

__all__ = ["BlockingTemporaryCluster", "TemporaryCluster"]

_MODULES = {"BlockingTemporaryCluster": "blocking", "TemporaryCluster": "cluster"}


if not TYPE_CHECKING:  # otherwise a type checker would accept any attribute name

    def __getattr__(name: str) -> Any:
        """Import exports lazily, because pytest loads the plugin even if no selected test needs a cluster."""
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(f"{__name__}.{_MODULES[name]}"), name)
