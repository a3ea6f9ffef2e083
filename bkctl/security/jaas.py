"""Parses JAAS configuration files, which list a program's login modules and their options.

    Bookie {                                                       // a section
        org.apache.zookeeper.server.auth.DigestLoginModule required
        user_hd="secret";                                          /* its options, up to the semicolon */
    };

`parse` accepts what the JDK's parser accepts, including its quirks: a single `/` also starts a comment,
numbers must be quoted, and an unclosed quote ends at the end of its line. Properties such as `${user.home}`
are expanded, but only the Java properties that describe the machine and the user are available.

Source: the JDK's ConfigFile and StreamTokenizer.
"""

import os
import re
import tempfile
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from bkctl.errors import BadInputError
from bkctl.runtime.text import one_line
from bkctl.runtime.user import login_name

_BYTES_MAX = 1 << 20
_TOKENS_MAX = 100_000
_TEXT_CHARS_MAX = 64 << 10  # per name or value
_ERROR_CHARS_MAX = 300
_FLAGS = ("required", "requisite", "sufficient", "optional")

_TOKEN = re.compile(
    r"""
    (?P<space> [\0-\x20]+ )
    | (?P<comment> /\*.*?(?:\*/|\Z) | /[^\r\n]* )
    | (?P<number> -?(?=[0-9.])[0-9]*(?:\.[0-9]*)? )
    | (?P<word> [A-Za-z$_*\xa0-\U0010ffff][A-Za-z0-9.$_*\xa0-\U0010ffff-]* )
    | "(?P<quoted> (?:\\.|[^"\\\r\n])*+ )(?:"|(?=[\r\n])|\\?\Z)
    | (?P<sign> . )
    """,
    re.VERBOSE | re.DOTALL,
)
_ESCAPE = re.compile(r"\\([0-3][0-7]{0,2}|[4-7][0-7]?|.)", re.DOTALL)
_ESCAPES = {"a": "\a", "b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v"}
_PROPERTY_START = re.compile(r"\$\{(?!\{)")


@dataclass(frozen=True, slots=True)
class LoginModule:
    """One login module of a section, named by its Java class.

    `repr` omits the options, which may be secret.
    """

    class_name: str
    flag: str
    options: Mapping[str, str] = field(repr=False)

    @property
    def is_kerberos(self) -> bool:
        return self.class_name.endswith("Krb5LoginModule")

    @property
    def principal(self) -> str:
        """The Kerberos principal, or a description of it, for use in messages."""
        return self.options.get("principal", "the owner of the Kerberos ticket")


Sections = dict[str, tuple[LoginModule, ...]]


class _Token(NamedTuple):
    """A token of a JAAS file and its line number."""

    kind: str  # "text", "number", "end", or the punctuation character itself
    text: str
    line: int


def read(path: Path) -> Sections:
    """Read a JAAS file. Raises BadInputError if it is unreadable or invalid, with the line number if any."""
    try:
        with path.open("rb") as file:
            data = file.read(_BYTES_MAX + 1)
    except OSError as error:
        raise BadInputError(f"{path}: cannot read the JAAS file: {error.strerror}") from error
    if len(data) > _BYTES_MAX:
        raise BadInputError(f"{path}: larger than {_BYTES_MAX >> 20} MiB; is this a JAAS file?")
    return parse(data.decode("utf-8-sig", "replace"), str(path))


def parse(text: str, where: str) -> Sections:
    """Parse a JAAS file into its sections.

    Raises BadInputError with the line number, but never with a value.
    """
    return _Parser(text, where).sections()


class _Parser:
    """A recursive descent parser for JAAS files."""

    def __init__(self, text: str, where: str) -> None:
        self._where = where
        self._tokens = _tokens(text, where)
        self._next = next(self._tokens)

    def sections(self) -> Sections:
        found: Sections = {}
        while self._next.kind != "end":
            line = self._next.line
            name = self._text("the name of a section")
            if name in found:
                raise self._error(line, f"duplicate section {name}")
            self._sign("{", f"after the section's name, {name}")
            modules = []
            while self._next.kind != "}":
                modules.append(self._module())
            self._sign("}", f"at the end of {name}")
            self._sign(";", f"after the last brace of {name}")
            found[name] = tuple(modules)
        return found

    def _module(self) -> LoginModule:
        class_name = self._text("the class of a login module, or a closing brace")
        line = self._next.line
        flag = self._text(f"one of {', '.join(_FLAGS)}").lower()
        if flag not in _FLAGS:
            raise self._error(line, f"after {class_name}, expected one of {', '.join(_FLAGS)}")
        options = {}
        while self._next.kind != ";":
            name = self._text(f"an option of {class_name}, or a semicolon after the last one")
            self._sign("=", f"after the option {name}")
            line = self._next.line
            options[name] = self._expanded(line, self._text(f"the value of {name}; numbers need quotes"))
        self._sign(";", "")
        return LoginModule(class_name, flag, options)

    def _expanded(self, line: int, value: str) -> str:
        """Replace `${property}`. Each character is scanned once."""
        parts, at, size = [], 0, len(value)
        while (start := _PROPERTY_START.search(value, at)) and (end := value.find("}", start.end())) >= 0:
            name = value[start.end() : end]
            if name not in _PROPERTIES:
                message = "is a Java property that bkctl does not support; write the value instead"
                raise self._error(line, f"${{{name[:60]}}} {message}")
            parts += [value[at : start.start()], _PROPERTIES[name]()]
            at, size = end + 1, size + len(parts[-1])
            if size > 2 * _TEXT_CHARS_MAX:
                raise self._error(line, "a value is too long after its properties are replaced")
        return "".join(parts) + value[at:]

    def _text(self, wanted: str) -> str:
        token = self._next
        if token.kind != "text":
            raise self._error(token.line, f"expected {wanted}")
        self._next = next(self._tokens)
        return token.text

    def _sign(self, sign: str, where: str) -> None:
        if self._next.kind != sign:
            raise self._error(self._next.line, f"expected '{sign}' {where}")
        self._next = next(self._tokens)

    def _error(self, line: int, message: str) -> BadInputError:
        return BadInputError(f"{self._where}:{line}: {one_line(message[:_ERROR_CHARS_MAX])}")


_PROPERTIES = {
    "/": lambda: os.sep,
    "file.separator": lambda: os.sep,
    "user.home": lambda: os.path.expanduser("~"),
    "user.name": login_name,
    "user.dir": os.getcwd,
    "java.io.tmpdir": tempfile.gettempdir,
}


def _tokens(text: str, where: str) -> Iterator[_Token]:
    line = 1
    for count, match in enumerate(_TOKEN.finditer(text)):
        kind = match.lastgroup
        if count > _TOKENS_MAX:
            raise BadInputError(f"{where}:{line}: more than {_TOKENS_MAX:,} tokens; is this a JAAS file?")
        if kind in ("word", "quoted") and len(match[0]) > _TEXT_CHARS_MAX:
            raise BadInputError(
                f"{where}:{line}: a name or value has more than {_TEXT_CHARS_MAX:,} characters"
            )
        if kind == "word":
            yield _Token("text", match[0], line)
        elif kind == "quoted":
            yield _Token("text", _ESCAPE.sub(_unescaped, match["quoted"]), line)
        elif kind in ("number", "sign"):
            yield _Token("number" if kind == "number" else match[0], match[0], line)
        line += len(re.findall(r"\r\n|\r|\n", match[0]))
    while True:
        yield _Token("end", "", line)


def _unescaped(match: re.Match[str]) -> str:
    escape = match[1]
    return chr(int(escape, 8)) if escape[0] in "01234567" else _ESCAPES.get(escape, escape)
