"""Mutants of the client's connections, which only modes B and C run."""

from contextlib import AbstractContextManager
from typing import Any
from unittest.mock import patch

from bkctl.client.transport.connection import BookieConnection
from bkctl.formats.bookie_identity import BookieIdentity
from tests.sim.mutant import Mutant


def without_proof() -> AbstractContextManager[Any]:
    """Make clients and bookies accept any identity."""
    return patch.object(BookieIdentity, "matches", lambda _self, _other: True)


def _keeps_silent_connections() -> AbstractContextManager[Any]:
    return patch.object(BookieConnection, "_close_silent", lambda _self: None)


OF_CONNECTIONS = [
    Mutant("N01", "any bookie at an address counts", without_proof, "moving bookies", 200, "b"),
    Mutant("N02", "a silent connection is kept", _keeps_silent_connections, "moving bookies", 200, "b"),
]
