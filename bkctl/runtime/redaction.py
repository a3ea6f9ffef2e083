"""Redacts secrets from configurations, logs and JSON documents before they are shared.

Anything that might be a secret is replaced. The path of a secret file is kept, because it often explains a
fault.
"""

import re
from collections.abc import Iterable, Mapping, Sequence

REDACTED = "(hidden)"

_KNOWN_CHARS_MIN = 4  # shorter values would match unrelated text
_SUSPECT_CHARS_MIN = 8
_SECRET = re.compile(
    r"password|passwd|passphrase|secret|token|credential|(?:api|private|master)[-_.]?key|jaas"
    r"|auth(?:entication)?[-_.]?param|(?:^|[-_.])pass$|[-_.]pwd$",
    re.IGNORECASE,
)
_NO_SECRET = re.compile(
    r"(?:path|file|class|type|sectionname|allowedids|length|bytes|count|interval\w{0,50}|timeout\w{0,50})\Z",
    re.IGNORECASE,
)

_PAIR = re.compile(
    r"""(["']?)(?<![\w.-])([\w.-]++)(\1\s*[:=]\s*)("(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'|[^\s,;&"'{}\[\]]+)"""
)
_KEY_AND_VALUE = re.compile(r'("key"\s*:\s*"([^"]*)"\s*,\s*"value"\s*:\s*)"(?:[^"\\]|\\.)*"')
_FLAG = re.compile(r"(--?[\w-]{1,100}+)([ =])(\S+)")
_KEY_END = re.compile(r"-----END [A-Z ]*PRIVATE KEY-----")
_ALWAYS = (
    (
        re.compile(
            r"-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(?:-----END [A-Z ]*PRIVATE KEY-----|\Z)", re.DOTALL
        ),
        REDACTED,
    ),
    (re.compile(r"(\w://)[^/\s@\"':]++:[^/\s@\"']*+@"), rf"\1{REDACTED}@"),
    (re.compile(r"\b((?:bearer|basic)\s+)[\w.~+/=-]{8,}", re.IGNORECASE), rf"\1{REDACTED}"),
    (re.compile(r"(?<![\w-])eyJ[\w-]{10,}+\.[\w-]+\.[\w-]*"), REDACTED),  # a JSON web token
)


def is_secret(name: str) -> bool:
    """Return whether a setting with this name holds a secret."""
    return _SECRET.search(name) is not None and _NO_SECRET.search(name) is None


def secrets_in(settings: Mapping[str, Iterable[str]], suspects: Iterable[str] = ()) -> list[str]:
    """Return the values of secret settings, longest first, so that they can be redacted anywhere.

    `suspects` are values that may be secrets. A number or a short word among them would match unrelated text.
    """
    found = {value.strip() for name, values in settings.items() if is_secret(name) for value in values}
    found |= {value for value in suspects if len(value) >= _SUSPECT_CHARS_MIN and not value.isdigit()}
    return sorted((value for value in found if len(value) >= _KNOWN_CHARS_MIN), key=len, reverse=True)


def redact(text: str, known: Sequence[str] = ()) -> str:
    """Replace the secrets in a text. `known` is the result of `secrets_in`."""
    end = _KEY_END.search(text)
    if end is not None and "-----BEGIN" not in text[: end.start()]:  # the text starts inside a key
        text = REDACTED + text[end.end() :]
    for secret in known:
        text = text.replace(secret, REDACTED)
    for pattern, instead in _ALWAYS:
        text = pattern.sub(instead, text)
    text = _KEY_AND_VALUE.sub(lambda m: f'{m[1]}"{REDACTED}"' if is_secret(m[2]) else m[0], text)
    text = _FLAG.sub(lambda m: f"{m[1]}{m[2]}{REDACTED}" if is_secret(m[1].lstrip("-")) else m[0], text)
    return _PAIR.sub(_without_value, text)


def _without_value(pair: re.Match[str]) -> str:
    quote, name, between, value = pair.groups()
    if not is_secret(name) or value in ("null", "true", "false", '""', "''", REDACTED):
        return pair[0]
    mark = value[0] if value[0] in "\"'" else quote  # keeps JSON valid
    return f"{quote}{name}{between}{mark}{REDACTED}{mark}"
