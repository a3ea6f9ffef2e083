"""Decodes user-supplied text, and formats text safely for terminals and logs.

Any client that creates a ledger or sends a request chooses text that operators see. Control characters in it
could move the cursor, rename the window or reverse a line.
"""

import codecs
import re
import sys
import textwrap
import unicodedata
from collections.abc import Collection
from itertools import islice, pairwise

TIMEOUT_REASON = "no response in time"

_SECONDS = ((86_400, "d"), (3_600, "h"), (60, "m"), (1, "s"))
_MARKS = (
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF32_LE, "utf-32-le"),  # must precede UTF-16, whose mark is a prefix of this one
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)

# C0, C1, and the Unicode characters that hide text or change its direction. All have zero display width.
_CONTROLS = re.compile("[\x00-\x1f\x7f-\x9f\u061c\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff]")

_COLOR = re.compile(r"\x1b\[[\d;]*m")
_UNBREAKABLE_COMMAND = re.compile(r"(?<![`\w/.-])bkctl [a-z-]")

# A quotation counts as one word. An apostrophe after a letter does not open one, and neither does that
# before a command, because its arguments may be quoted themselves.
_WORD_OR_SPACES = re.compile(r"""(?:(?<!\w)'(?!bkctl )[^']*'|"[^"]*"|\\.|[^ ])+| +""")

# Python decodes the invalid bytes of a name to U+DC80 to U+DCFF, and can encode no other surrogate.
_UNUSABLE = re.compile("[\0\ud800-\udc7f\udd00-\udfff]")

UNUSABLE = "contains a NUL or an incomplete character"


def one_line(text: str) -> str:
    """Escape all control characters, including line breaks."""
    return text if text.isprintable() else "".join(c if c.isprintable() else ascii(c)[1:-1] for c in text)


def escape_lines(text: str) -> str:
    """Apply `one_line` to each line of a text."""
    return "\n".join(map(one_line, text.split("\n")))


def without_controls(text: str) -> str:
    """Remove all control characters, which leaves the display width unchanged."""
    return text if text.isprintable() else _CONTROLS.sub("", text)


def mark_of(data: bytes) -> bytes:
    """Return the byte-order mark at the start of `data`, or b"" if there is none."""
    return next((mark for mark, _ in _MARKS if data.startswith(mark)), b"")


def decode(data: bytes) -> str:
    """Decode text according to its byte-order mark, or else as UTF-8 with a fallback to Latin-1.

    Raises UnicodeDecodeError if the data does not match its byte-order mark.
    """
    for mark, encoding in _MARKS:
        if data.startswith(mark):
            return data[len(mark) :].decode(encoding)
    try:
        return data.decode("utf-8")
    except UnicodeDecodeError:
        return data.decode("latin-1")


def encode_as(text: str, data: bytes) -> bytes:
    """Encode `text` with the encoding and byte-order mark of `data`. Raises UnicodeEncodeError."""
    for mark, encoding in _MARKS:
        if data.startswith(mark):
            return mark + text.encode(encoding)
    try:
        data.decode("utf-8")
    except UnicodeDecodeError:
        return text.encode("latin-1")
    return text.encode("utf-8")


def without_mark(data: bytes) -> bytes:
    """Convert text with a byte-order mark to plain UTF-8. Other data is returned unchanged.

    Raises UnicodeDecodeError if the data does not match its byte-order mark.
    """
    return decode(data).encode() if any(data.startswith(mark) for mark, _ in _MARKS) else data


def format_bytes(count: int) -> str:
    """Format a size for display, such as '1.5 KiB' for 1536."""
    size, unit, larger_units = float(count), "B", ["PiB", "TiB", "GiB", "MiB", "KiB"]
    while abs(size) >= 1024 and larger_units:
        size, unit = size / 1024, larger_units.pop()
    return f"{count} B" if unit == "B" else f"{size:.1f} {unit}"


def format_short_bytes(count: float) -> str:
    """Format a size in at most eight characters, such as 12 B, 1.5 KiB or 400 GiB."""
    for unit in ("B", "KiB", "MiB", "GiB", "TiB", "PiB"):
        if abs(count) < 999.5 or unit == "PiB":
            short = unit == "B" or abs(count) >= 99.95
            return f"{count:.0f} {unit}" if short else f"{count:.1f} {unit}"
        count /= 1024
    raise AssertionError("unreachable")


def format_percent(share: float) -> str:
    """Format a share with one decimal, such as 12.5% for 0.125."""
    return f"{share:.1%}"


def format_span(span_ms: float) -> str:
    """Format a duration with its two largest units, such as 45s, 3m20s, 5h or 2d4h."""
    seconds = int(max(span_ms, 0) // 1000)
    for (length, unit), (smaller_length, smaller) in pairwise(_SECONDS):
        if seconds >= length:
            whole, rest = divmod(seconds, length)
            below = rest // smaller_length
            return f"{whole}{unit}" + (f"{below}{smaller}" if below and whole < 100 else "")
    return f"{seconds}s"


def count_of(count: int, singular: str, plural: str = "") -> str:
    """Return a count with its noun, such as "1 ledger" or "1,200 entries".

    Pass `plural` if it is irregular, or to include a verb: `count_of(n, "ledger is", "ledgers are")`.
    """
    plural = plural or re.sub("(?<=[^aeou])y$", "ie", singular) + "s"
    return f"{count:,} {singular if count == 1 else plural}"


def first_of(items: Collection[object], limit: int) -> str:
    """List the first `limit` items and count the others, such as "a, b and 3 more"."""
    shown = ", ".join(map(str, islice(items, limit)))
    return f"{shown} and {len(items) - limit:,} more" if len(items) > limit else shown


def format_range(first: int, last: int) -> str:
    """Format an inclusive range of ids as `1-3`, or as `7` if it has only one."""
    return str(first) if first == last else f"{first}-{last}"


def wrap_text(text: str, width: int, first: str, margin: str) -> list[str]:
    """Wrap an escaped line so that its paths, its ids and its commands can still be pasted.

    A command in backticks continues after a backslash. With any other, the terminal must wrap the line.
    """
    if _UNBREAKABLE_COMMAND.search(re.sub("`.*?`", "", text)):
        return [soft_wrap(first + text, width)]

    def join_quoted(command: re.Match[str]) -> str:
        return re.sub("'.*?'", lambda quoted: quoted[0].replace(" ", "\0"), command[0])

    text, commands = re.subn("`bkctl .*?`", join_quoted, text)
    lines = textwrap.wrap(
        text,
        max(1, width - 2) if commands else width,
        initial_indent=first,
        subsequent_indent=margin,
        break_long_words=False,
        break_on_hyphens=False,
    )
    if not commands:
        return lines
    continued = re.sub(r"`bkctl\s[^`]*`", lambda command: command[0].replace("\n", " \\\n"), "\n".join(lines))
    return continued.replace("\0", " ").split("\n")


def soft_wrap(text: str, columns: int) -> str:
    """Pad a line with spaces, so that a terminal of this width wraps it between words.

    This suits free text with commands in it, because a line break would split a pasted command in two.
    """
    pieces, column = [], 0
    for word in _WORD_OR_SPACES.findall(text):
        width = sum(map(_cells, _COLOR.sub("", word)))
        if column + width > columns >= width and not word.isspace():
            pieces.append(" " * (columns - column))
            column = 0
        pieces.append(word)
        column = (column + width) % columns
    return "".join(pieces)


def _cells(character: str) -> int:
    if unicodedata.combining(character):
        return 0
    return 2 if unicodedata.east_asian_width(character) in ("W", "F") else 1


def strip_bookie_prefix(error: str | None, bookie_id: str) -> str:
    """Return the reason in an error message, without the leading bookie id."""
    text = (
        (error or TIMEOUT_REASON)
        .removeprefix(f"bookie {bookie_id}: ")
        .removeprefix(f"bookie {bookie_id} is ")
    )
    about = f"bookie {bookie_id} "
    return f"it {text.removeprefix(about)}" if text.startswith(about) else text


def is_usable(text: str) -> bool:
    """Return whether a system call can receive the text if the locale is UTF-8."""
    return _UNUSABLE.search(text) is None


def path_problem(text: str) -> str:
    """Return why this process cannot use the text as a path, or ""."""
    if not is_usable(text):
        return UNUSABLE
    try:
        text.encode(sys.getfilesystemencoding(), "surrogateescape")
    except UnicodeEncodeError as error:
        return f"contains {text[error.start]!a}, which the locale cannot encode; set PYTHONUTF8=1"
    return ""
