"""The interface through which `bkctl top` switches to the cluster of another context."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol


@dataclass(frozen=True, slots=True)
class ContextChoice:
    """One entry of the context menu."""

    name: str
    metadata_uri: str
    read_only: bool = False
    current: bool = False


class Contexts(Protocol):
    """The contexts to which the view can switch."""

    def choices(self) -> Sequence[ContextChoice]:
        """Return all contexts. Raises BkctlError or OSError."""

    async def try_out(self, name: str) -> str:
        """Connect to the cluster of a context, and return the error message or "". Raises OSError."""
