"""Warns about values and combinations of a bookie's keys that do not do what they appear to."""

import re
from collections.abc import Iterator
from dataclasses import fields
from typing import TYPE_CHECKING

from bkctl.config.fields import COMMENT
from bkctl.errors import BadInputError
from bkctl.formats import service_uri
from bkctl.formats.service_uri import Driver

if TYPE_CHECKING:
    from bkctl.config.security import SecuritySettings

_VALUE_MISTAKES = (
    (COMMENT, "the comment is part of the value; put it on a line of its own"),
    (re.compile("^[\"'\u2018\u201c\u201e]"), "the quotes are part of the value; remove them"),
    (re.compile(r"^~|(^|/)\$\w"), "~ and $NAME are not expanded; write the full text, or ${env:NAME}"),
    (re.compile("[\u00a0\u200b\ufeff\x00-\x08\x1a]"), "the value has an invisible character; type it again"),
)
_DIRECTORY_MISTAKE = re.compile(r"[\s;:]/|;$"), "only commas separate directories"
_STORE_NAMES = {Driver.SQLITE: "SQLite", Driver.ZOOKEEPER: "ZooKeeper", Driver.OXIA: "Oxia"}


def value_warnings(settings: "SecuritySettings", origins: dict[str, str]) -> Iterator[str]:
    """Warn about shell syntax in values. The values are omitted, because they may be misplaced secrets."""
    for each in fields(settings):
        key, value = each.metadata.get("key", ""), getattr(settings, each.name)
        if key not in origins or each.metadata["secret"] or not isinstance(value, str | tuple):
            continue
        mistakes = (*_VALUE_MISTAKES, _DIRECTORY_MISTAKE) if key.endswith("Directories") else _VALUE_MISTAKES
        for pattern, text in mistakes:
            if any(map(pattern.search, [value] if isinstance(value, str) else value)):
                yield f"{origins[key]}: {key}: {text}"
                break


def directory_mistake(name: str) -> str:
    """Return why a directory's name probably denotes another place than intended, or ""."""
    return next(
        (text for pattern, text in (*_VALUE_MISTAKES, _DIRECTORY_MISTAKE) if pattern.search(name)), ""
    )


def store_warnings(settings: "SecuritySettings", metadata_uri: str) -> Iterator[str]:
    """Warn about the keys of another kind of metadata store, which protect nothing."""
    try:
        uri = service_uri.parse(metadata_uri)
    except BadInputError:  # opening the store reports it
        return
    if uri.driver not in _STORE_NAMES:
        return
    # With Pulsar's form of a ZooKeeper URI, a bookie follows a migration to Oxia.
    used = {"zk": uri.driver is Driver.ZOOKEEPER, "oxia": uri.driver is Driver.OXIA or uri.pulsar}
    keys = [
        each.metadata["key"]
        for each in fields(settings)
        if not used.get(each.name.partition("_")[0], True)
        and each.name != "zk_timeout_ms"  # the session timeout of every store
        and getattr(settings, each.name) not in (each.default, False)
    ]
    if keys:
        verb = "has" if len(keys) == 1 else "have"
        text = f"{', '.join(keys)} {verb} no effect with {_STORE_NAMES[uri.driver]}"
        yield text + (": only file permissions protect the metadata" if uri.driver is Driver.SQLITE else "")
