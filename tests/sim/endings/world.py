"""What a case needs from its cluster, whether that is real or virtual."""

import abc
from collections import Counter
from contextlib import AbstractContextManager

from tests.sim.endings.cases import Case, Loss, Request
from tests.sim.endings.loops import ObservedLoop

NAMESPACE = "/endings-logs"


class World(abc.ABC):
    """A cluster with three bookies.

    Attributes:
        uri: Reaches the store reliably.
        lossy_uri: Reaches the store over the connection that loses a message.
        requests: What that connection has carried since `arm`.
        lost: The request that the loss has hit.
    """

    uri: str
    lossy_uri: str
    is_virtual: bool

    def __init__(self) -> None:
        self.arm(None)

    def arm(self, case: Case | None) -> None:
        """Start to count the requests of a case."""
        self._case = case
        self.requests: list[Request] = []
        self.lost: Request | None = None

    def disarm(self) -> None:
        self._case = None

    def record(self, request: Request) -> Loss | None:
        """Count a request, and return what is lost of it."""
        if (case := self._case) is None:
            return None
        self.requests.append(request)
        if case.loss is None or len(self.requests) - 1 != case.request:
            return None
        self.lost = request
        return case.loss

    @abc.abstractmethod
    def empty(self) -> AbstractContextManager[None]:
        """Return the context of one case, which starts with a namespace and without streams or ledgers."""

    @abc.abstractmethod
    def new_loop(self) -> ObservedLoop: ...

    @abc.abstractmethod
    def ephemeral_nodes(self) -> list[str]:
        """Return those of the clients."""

    @abc.abstractmethod
    def process_resources(self) -> Counter[str]:
        """Count what the clients hold outside their event loop, such as connections."""

    def leaked_since(self, before: Counter[str]) -> Counter[str]:
        return self.process_resources() - before
