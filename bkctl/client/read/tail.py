"""The iterator of `LedgerReader.tail` and of a stream's reader."""

import weakref
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass
from operator import attrgetter
from typing import Any


@dataclass(slots=True)
class TailPosition:
    """The next entry of a tailing iteration, and whether the iteration has ended."""

    next_id: int
    ended: bool = False


class Tail[T](AsyncGenerator[T]):
    """Resumes at the next item after a cancellation or an error.

    A plain generator is exhausted after either, which its caller would mistake for the end of the data.
    """

    def __init__(self, follow: Callable[[TailPosition], AsyncGenerator[T]], first: int = 0) -> None:
        self._follow = follow
        self._position = TailPosition(first)
        self._entries: Any = follow(self._position)

    def __anext__(self) -> Coroutine[Any, Any, T]:
        if self._entries.ag_frame is None and not self._position.ended:
            self._entries = self._follow(self._position)
        return self._entries.__anext__()  # type: ignore[no-any-return]

    def asend(self, value: None) -> Coroutine[Any, Any, T]:
        return self.__anext__()

    def athrow(self, *error: Any) -> Coroutine[Any, Any, T]:
        self._position.ended = True
        return self._entries.athrow(*error)  # type: ignore[no-any-return]

    async def aclose(self) -> None:
        self._position.ended = True
        await self._entries.aclose()


class DirectTail[T](Tail[T]):
    """A `Tail` for items so cheap that a Python call for each would take a fifth of the time.

    Its generator receives a context manager, inside which `anext` goes to the generator directly.
    """

    _step: Any = Tail.__anext__
    __anext__: Any = property(attrgetter("_step"))

    def __init__(
        self, follow: Callable[[AbstractContextManager[None], TailPosition], AsyncGenerator[T]]
    ) -> None:
        owner = weakref.proxy(self)  # a reference cycle would keep a dropped reader open
        super().__init__(lambda position: follow(_stepping_directly(owner), position))


@contextmanager
def _stepping_directly(owner: DirectTail[Any]) -> Iterator[None]:
    with suppress(ReferenceError):
        owner._step = owner._entries.__anext__
    try:
        yield
    finally:
        with suppress(ReferenceError):
            del owner._step
