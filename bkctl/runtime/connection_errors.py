"""Describes why a server does not respond, with the same wording on the terminal, in JSON and in logs."""

import os
import re
import socket
from collections.abc import Collection, Mapping

from bkctl.runtime.text import TIMEOUT_REASON, first_of

_NAMED_MAX = 5  # bookies that one line lists by name
_NUMBERS = re.compile(r"\[Errno (-?\d+)\]")  # asyncio joins the errors of a host's addresses in one text
_NO_SUCH_HOST = (socket.EAI_NONAME, getattr(socket, "EAI_NODATA", socket.EAI_NONAME))


class NameLookupError(socket.gaierror):
    """A failed lookup. Its arguments are the error number and the host."""

    def __str__(self) -> str:
        number, host = self.args
        if number in (*_NO_SUCH_HOST, socket.EAI_AGAIN):
            return _words(number, host)
        return f"host {host} cannot be looked up: {os.strerror(number) if number > 0 else f'error {number}'}"


class ProxyError(ConnectionError):
    """The proxy itself has failed, which is no evidence about the server behind it."""


def cause_of_timeout(error: TimeoutError) -> NameLookupError | ProxyError | None:
    """Return the step that a timeout has interrupted, if the server had not been contacted yet."""
    interrupted = error.__context__ and error.__context__.__cause__  # see `resolver.Lookup.wait`
    return interrupted if isinstance(interrupted, NameLookupError | ProxyError) else None


def reason(error: Exception, host: str = "", *, late: str = TIMEOUT_REASON) -> str:
    """Describe a failed connection or request to `host` in one line. `late` is the text for a timeout."""
    if isinstance(error, TimeoutError) and error.errno is None:
        return str(cause_of_timeout(error) or late)
    if isinstance(error, OSError) and (numbers := _NUMBERS.findall(str(error))):
        return "; ".join(dict.fromkeys(_words(int(number), host) for number in numbers))
    return " ".join(str(error).split()) or type(error).__name__


def within(ms: float, what: str = "response") -> str:
    """Describe a timeout of `ms` milliseconds while waiting for `what`."""
    return f"no {what} within {ms / 1000:g} s"


def _words(number: int, host: str) -> str:
    if number in _NO_SUCH_HOST:
        return f"unknown host {host}".rstrip()
    if number == socket.EAI_AGAIN:
        return (
            f"host {host} cannot be looked up: no name server responds" if host else "no name server responds"
        )
    words = os.strerror(number)
    return words[:1].lower() + words[1:]


def describe_unresponsive[Name: str](reasons: Mapping[Name, str]) -> str:
    """Describe unresponsive bookies in one line, grouped by reason."""
    by_reason: dict[str, list[str]] = {}
    for bookie_id, why in reasons.items():
        by_reason.setdefault(why, []).append(bookie_id)
    return "; ".join(f"{names(who)} {not_responding(why, len(who))}" for why, who in by_reason.items())


def not_responding(why: str, count: int = 1) -> str:
    """Turn a reason into the predicate of a sentence about `count` unresponsive bookies."""
    when = why.removeprefix("no response ")
    return f"{'does' if count == 1 else 'do'} not respond{': ' if when == why else ' '}{when}"


def names(bookie_ids: Collection[str]) -> str:
    """List the first few bookies, followed by the number of the others."""
    return first_of(bookie_ids, _NAMED_MAX)
