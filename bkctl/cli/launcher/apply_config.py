"""`apply-config-from-env.py FILE...`: writes the settings of environment variables into configuration files.

Pulsar's script applies a variable without a prefix if its file mentions the key, even in a comment. The file
of this image lists only a few keys, so such a variable also applies if bkctl knows the key.

Source: docker/pulsar/scripts of Pulsar, and upstream docker/scripts.
"""

import argparse
import os
import re
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path

from bkctl.config import upstream_keys
from bkctl.config.bookie import BookieSettings, settings_as_text
from bkctl.config.file import ALIASES, read_data
from bkctl.errors import BadInputError
from bkctl.formats import properties
from bkctl.runtime import text as user_text

PULSAR_PREFIX = "PULSAR_PREFIX_"

_BOOKKEEPER_PREFIX = "BK_"
_KEY = re.compile(r"[\w.-]+", re.ASCII)
_MENTIONED_KEY = re.compile(r"^[ \t]*+#?[ \t]*([\w.-]+)[ \t]*=", re.ASCII | re.MULTILINE)


def apply_config(arguments: Sequence[str]) -> int:
    """Update the files that the command line names. Raises BadInputError or OSError."""
    parser = argparse.ArgumentParser(
        prog="apply-config-from-env.py", description="Write environment variables into configuration files."
    )
    parser.add_argument("--prefix", default=PULSAR_PREFIX, help="The prefix of variables that always apply.")
    parser.add_argument("files", nargs="+", type=Path, metavar="FILE")
    options = parser.parse_args(arguments)
    for path in options.files:
        if path.suffix == ".sh":
            _report(path, "unchanged, because the scripts read their variables from the environment")
        else:
            _update(path, options.prefix)
    return 0


def settings_from(environment: Mapping[str, str], keys: Collection[str], prefix: str) -> dict[str, str]:
    """Return the values by key: `PREFIXkey` overrides `BK_key`, which overrides `key`.

    Only a variable with `prefix` can set a key that is not among `keys`.
    """
    found: dict[str, str] = {}
    for start in ("", _BOOKKEEPER_PREFIX):
        found |= {key: environment[start + key] for key in keys if start + key in environment}
    found |= {
        name.removeprefix(prefix): text for name, text in environment.items() if name.startswith(prefix)
    }
    return {key: found[key].strip() for key in sorted(found)}


def _update(path: Path, prefix: str) -> None:
    data = read_data(path)
    text = user_text.decode(data)
    keys = set(_MENTIONED_KEY.findall(text))
    if prefix == PULSAR_PREFIX:  # another prefix is for a file that is not a bookie's configuration
        keys |= upstream_keys.KNOWN | ALIASES.keys() | settings_as_text(BookieSettings()).keys()
    settings = settings_from(os.environ, keys, prefix)
    try:
        for key, value in settings.items():
            text = properties.with_value(text, key, _unescaped(key, value))
        new = user_text.encode_as(text, data)
    except BadInputError as error:
        raise BadInputError(f"{path} is unchanged: {error}") from error
    except UnicodeEncodeError as error:
        raise BadInputError(
            f"{path} is unchanged: its encoding has no {error.object[error.start]!a}; use UTF-8 for the file"
            " and the variables"
        ) from error
    if new != data:
        path.write_bytes(new)  # in place, because the file may be a mount point
    _report(path, f"set {', '.join(settings) or 'no key'}")  # without the values, which may be secrets


def _report(path: Path, text: str) -> None:
    print(user_text.one_line(f"[{path}] {text}"))


def _unescaped(key: str, value: str) -> str:
    """Return the value that a variable stands for. Upstream copies it into the file, so it has escapes."""
    if not _KEY.fullmatch(key):
        raise BadInputError(f"a variable names the invalid key {key!r}; use only letters, digits and ._-")
    if "\n" in value or "\r" in value:
        raise BadInputError(f"the variable for {key} has more than one line; join the lines")
    try:
        return properties.parse(f"{key}={value}")[0].value
    except BadInputError:
        raise BadInputError(f"the variable for {key} has a malformed \\u escape; double the \\") from None
