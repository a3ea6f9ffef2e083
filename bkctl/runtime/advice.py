"""Renders the commands that messages suggest, so that they reach the right cluster when they are pasted.

A message never spells out a command. It embeds a `Command`, which adds the options of the selected cluster:

    f"see '{Command('gc status', bookie_id)}'"    # see 'bkctl -C prod gc status b1:3181'

A suggested option, or an argument of another program, passes through `quote`.

The command line installs that selection with `addressing`. It applies to the whole process, like the
credentials. In an application that uses the library, commands have no such options.
"""

import contextlib
import re
import shlex
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import NamedTuple

PROGRAM = "bkctl"
PROXY_FROM_VARIABLE = '"$BKCTL_PROXY_URL"'  # for a URL with a password; the user's shell expands it

# These lists repeat what the commands declare, because an error message must not import them. A test compares
# both. A group stands for those of its commands that are not listed themselves.
WITHOUT_CLUSTER = frozenset({
    "bench compare", "bench journal", "cluster certificates", "cluster up", "completion", "context",
    "debug decode", "demo", "explain", "generate", "man", "version",
})  # fmt: skip
ON_FILES = frozenset({
    "bookie config set", "bookie files", "entrylog", "gc simulate", "generate systemd", "index", "journal",
})  # fmt: skip
# For these, -c selects the file's bookie as well as its cluster.
ON_BOOKIE = frozenset({
    "autorecovery start", "bookie config", "bookie du", "bookie expand", "bookie flush", "bookie format",
    "bookie id", "bookie init", "bookie layout", "bookie log-level", "bookie probe", "bookie readonly",
    "bookie start", "bookie why-readonly", "cookie diff", "cookie generate", "cookie rename", "debug bundle",
    "doctor", "entrylog live", "gc", "scrub",
})  # fmt: skip

_SELECTING = frozenset({"-C", "-u", "-c", "--dir", "--standalone", "--pid", "--replay", "--help"})
_NOT_ONE_BOOKIE = frozenset({"--all", "--deletions"})
# Servers put commands in quotes, with their own selection or, in earlier releases, with none. A quote
# after a space or a dollar sign begins an argument, and such a command stays as it is.
_RECEIVED = re.compile(
    r"(?<=(['`]))bkctl(?: (?:-[Cuc]|--proxy-url) (?:'[^']*'|[^\s'])+)* ([a-z][^'`]*)(?<![ $])(?=\1)"
)
_REMOTE = ("gc ", "scrub ", "bookie why-readonly", "bookie readonly")  # these also reach another machine
_REMOTE_ON_BOOKIE = re.compile(r"(?:gc|scrub|bookie why-readonly) ?\w*")


class Addressee(NamedTuple):
    """The options that select a cluster. They contain no password.

    Attributes:
        cluster: -C, -u or -c, with its value.
        by_uri: Replaces a -c that would also select a bookie which the message does not mean.
        proxy: --proxy-url with its value, unless the context has that proxy.
        bookie: -c with its value, if the running command works on that file's bookie.
    """

    cluster: tuple[str, ...] = ()
    by_uri: tuple[str, ...] = ()
    proxy: tuple[str, ...] = ()
    bookie: tuple[str, ...] = ()


_addressee: Callable[[], Addressee] = Addressee


@contextlib.contextmanager
def addressing(addressee: Callable[[], Addressee]) -> Iterator[None]:
    """Address all commands that are rendered during the block. `addressee` is called for each of them."""
    global _addressee
    previous, _addressee = _addressee, addressee
    try:
        yield
    finally:
        _addressee = previous


class Command:
    """A command that a message suggests. `str` renders it, so a constant must keep the value itself.

    Args:
        words: The names of the command and any constant words, separated by spaces.
        arguments: Further words, such as ids and paths, which are quoted as needed.
    """

    __slots__ = ("_has_arguments", "words")

    def __init__(self, words: str, *arguments: object) -> None:
        self.words = (*words.split(), *map(str, arguments))
        self._has_arguments = bool(arguments)

    def __str__(self) -> str:
        selection = _selection_for(self.words, self._has_arguments)
        quoted = (word if word == PROXY_FROM_VARIABLE else quote(word) for word in selection)
        return " ".join([PROGRAM, *quoted, *map(quote, self.words)])

    def __repr__(self) -> str:
        return f"Command({shlex.join(self.words)!r})"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Command) and other.words == self.words

    def __hash__(self) -> int:
        return hash(self.words)

    @property
    def unaddressed(self) -> str:
        """The command without a cluster, for a text that only mentions it or applies to any cluster."""
        return join_quoted([PROGRAM, *self.words])


class Advice:
    """A text with a command for each `{}`. `str` renders it, so it can be a constant."""

    __slots__ = ("commands", "text")

    def __init__(self, text: str, *commands: Command) -> None:
        self.text, self.commands = text, commands

    def __str__(self) -> str:
        return self.text.format(*self.commands) if self.commands else self.text


def quote(value: object) -> str:
    """Return a word that a shell reads as exactly this value, also after a message has been formatted.

    Messages escape invisible characters and merge spaces, so such a value gets the form `$'a\\011b'`.
    """
    text = str(value)
    if text.isprintable() and "  " not in text:
        return shlex.quote(text)
    return f"$'{''.join(map(_escape_for_shell, text))}'"


def _escape_for_shell(character: str) -> str:
    if character.isprintable() and character not in " '\\":
        return character
    errors = "surrogateescape" if "\udc80" <= character <= "\udcff" else "surrogatepass"
    return "".join(f"\\{byte:03o}" for byte in character.encode(errors=errors))


def join_quoted(words: Iterable[object]) -> str:
    """Return the command line of another program."""
    return " ".join(map(quote, words))


def literal(argument: str) -> tuple[str, ...]:
    """Return the words for a command's last argument, which must not be taken for an option."""
    return ("--", argument) if argument.startswith("-") else (argument,)


def readdress(text: str, bookie_id: str = "") -> str:
    """Address the commands in a text from a server, which has rendered them for its own machine.

    A command that needs a bookie and names none gets `bookie_id`. Commands that work only on the server's
    machine stay as they are.
    """

    def render(found: re.Match[str]) -> str:
        name, *arguments = found[2].split()
        if bookie_id and _REMOTE_ON_BOOKIE.fullmatch(found[2]):
            return str(Command(found[2], bookie_id))
        if kind_of([name, *arguments]) is None or found[2].startswith(_REMOTE):
            return str(Command(name, *arguments))
        return found[0]

    return _RECEIVED.sub(render, text)


def kind_of(words: Sequence[str]) -> Collection[str] | None:
    """Return the list above that names a command most exactly, or None if it needs only a cluster."""
    names = (" ".join(words[:count]) for count in (3, 2, 1))
    lists = (WITHOUT_CLUSTER, ON_FILES, ON_BOOKIE)
    return next((each for name in names for each in lists if name in each), None)


def _selection_for(words: Sequence[str], has_arguments: bool) -> tuple[str, ...]:
    kind = kind_of(words)
    if kind is WITHOUT_CLUSTER or not _SELECTING.isdisjoint(words):
        return ()
    to = _addressee()
    if kind is ON_FILES:
        return to.bookie
    if kind is ON_BOOKIE and to.bookie:
        return (*(() if to.cluster == to.bookie else to.cluster), *to.bookie, *to.proxy)
    if kind is ON_BOOKIE and not has_arguments and _NOT_ONE_BOOKIE.isdisjoint(words):
        return *to.by_uri, *to.proxy
    return *to.cluster, *to.proxy
