"""Derives the members of a blocking class from those of its asyncio class.

    class BlockingLedgerReader(Wrapper[LedgerReader]):
        length: Forwarded[int] = Forwarded(LedgerReader.length)
        read = waiting(LedgerReader.read)

A derived member has the parameters, types and docstring of its original, so that docstring must be true for
both forms. Write a method by hand only if its parameters or its behaviour differ. `docs/derived_members.py`
applies the same derivation to the manual.
"""

import functools
import inspect
import sys
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import AbstractAsyncContextManager
from types import GenericAlias, TracebackType
from typing import TYPE_CHECKING, Any, Concatenate, Never, Self, TypeVar, cast, get_args

from bkctl.client.loop_thread import LoopThread

type _AsyncMethod[**P, T] = Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]
type _Method[**P, T] = Callable[Concatenate[Wrapper[Any], P], T]

# These are not type parameters, because those would make `Generic` a base of the wrappers.
_Wrapped = TypeVar("_Wrapped")
_Writer = TypeVar("_Writer", bound=AbstractAsyncContextManager[Any, None])

if TYPE_CHECKING:
    from typing import Generic as _Generic
else:

    class _Generic:
        """Replaces `Generic` at run time, so that a program's subclass may list that base first."""

        __class_getitem__ = classmethod(GenericAlias)


class Wrapper(_Generic[_Wrapped]):
    """The base of the blocking classes, which holds an asyncio object and the loop that it belongs to."""

    def __init__(self, loop: LoopThread, wrapped: _Wrapped) -> None:
        self._loop = loop
        self._wrapped = wrapped

    def __init_subclass__(cls, **options: object) -> None:
        """Name the derived methods as if the class had defined them, for `help` and `pickle`."""
        super().__init_subclass__(**options)
        for name, member in vars(cls).items():
            method = member.__func__ if isinstance(member, staticmethod) else member
            if inspect.isfunction(method) and method.__module__ == __name__:
                method.__module__ = cls.__module__
                method.__name__ = name
                method.__qualname__ = f"{cls.__qualname__}.{name}"


class WriterWrapper(Wrapper[_Writer]):
    """A context manager that lets the wrapped writer decide how to end after an exception."""

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._loop.exit_context(self._wrapped.__aexit__(kind, error, trace), error)


class Forwarded[T](property):
    """A read-only property of the wrapped object. It is read on the caller's thread, also after a close."""

    def __init__(self, original: Callable[[Any], T] | property) -> None:
        getter = original.fget  # type: ignore[union-attr]  # mypy treats a property as its getter
        assert getter is not None
        name = getter.__name__
        super().__init__(_described(lambda wrapper: getattr(wrapper._wrapped, name), getter))

    if TYPE_CHECKING:

        def __get__(self, instance: object, owner: type | None = None, /) -> T: ...  # type: ignore[override]
        def __set__(self, instance: object, value: Never, /) -> None: ...


def waiting[**P, T](method: _AsyncMethod[P, T]) -> _Method[P, T]:
    """Derive a method that waits for the result."""
    return _derived(method, LoopThread.wait)


def immediate[**P, T](method: Callable[Concatenate[Any, P], T]) -> _Method[P, T]:
    """Derive a thread-safe method, which runs on the caller's thread, also after a close."""
    return _derived(method, lambda _loop, result: cast(T, result))


def releasing[**P](method: _AsyncMethod[P, None]) -> _Method[P, None]:
    """Derive a method that only releases resources, and therefore does nothing once the client is closed."""
    return _derived(method, LoopThread.release)


def opening[**P, T](method: _AsyncMethod[P, Any], handle: Callable[[LoopThread, Any], T]) -> _Method[P, T]:
    """Derive a method that waits for a new handle, and wraps it in the blocking class `handle`."""
    return _derived(method, lambda loop, call: handle(loop, loop.wait(call)), returns=handle)


def iterating[**P, T](method: Callable[Concatenate[Any, P], AsyncIterator[T]]) -> _Method[P, Iterator[T]]:
    """Derive a method whose iterator waits for each item."""
    item = get_args(method.__annotations__["return"])[0]
    return _derived(method, LoopThread.iterate, returns=GenericAlias(Iterator, item))


def standalone[**P, T](function: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, T]:
    """Derive the function of a static method. Each call runs on an event loop of its own."""

    def call(*args: P.args, **kwargs: P.kwargs) -> T:
        loop = LoopThread()
        try:
            return loop.wait(function(*args, **kwargs))
        finally:
            loop.stop()

    return _described(call, function)


def _derived[**P, T](
    method: Callable[Concatenate[Any, P], Any], run: Callable[[LoopThread, Any], T], returns: object = None
) -> _Method[P, T]:
    name = method.__name__  # the wrapped object may belong to a subclass that overrides the method

    def call(self: Wrapper[Any], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return run(self._loop, getattr(self._wrapped, name)(*args, **kwargs))

    return _described(call, method, returns)


def _described[Function: Callable[..., Any]](
    function: Function, original: Callable[..., Any], returns: object = None
) -> Function:
    """Give `function` the docstring and the signature of `original`, optionally with another result type.

    `functools.wraps` would also set `__wrapped__`, from which `Mock(spec=...)` infers a coroutine function.
    """
    returns = returns or original.__annotations__["return"]
    function.__name__ = original.__name__
    function.__doc__ = original.__doc__
    function.__annotations__ = original.__annotations__ | {"return": returns}
    vars(function)["__signature__"] = inspect.signature(original).replace(return_annotation=returns)
    return function


# Jedi cannot follow a ParamSpec, so editors that use it would show no parameters and no docstrings. It does
# follow these forms. Only Jedi reads them, because it does not evaluate `sys.platform`, unlike type checkers.
if sys.platform == "jedi":

    def _forwarding(method, handle=None):
        def call(*args, **kwargs):
            method(None, *args, **kwargs)
            return handle()

        return staticmethod(functools.wraps(method)(call))  # Jedi drops the docstring when it binds a method

    def _forwarding_static(function):
        def call(*args, **kwargs):
            function(*args, **kwargs)

        return functools.wraps(function)(call)

    # A type checker that covers all platforms prefers a definition to these assignments.
    waiting = immediate = releasing = opening = iterating = _forwarding
    standalone = _forwarding_static
