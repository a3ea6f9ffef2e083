"""Stores the health codes that an operator has muted.

`$XDG_STATE_HOME/bkctl/mutes.json` contains `{"mutes": {INSTANCE ID: {CODE: EXPIRY}}}`, where the expiry is in
milliseconds since 1970, or null.

The mutes are repeated under the metadata URI, for earlier releases and for an unavailable store. That entry
names its cluster in the form of an expired mute, which earlier releases ignore. Without such a name, it
applies to any cluster at the URI.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from bkctl.config.json_file import find_mistakes, locked, read_object, write_object
from bkctl.errors import CorruptDataError
from bkctl.filters.quantities import parse_duration_ms
from bkctl.runtime.user_directories import user_directory

Mutes = Mapping[str, int | None]
"""Maps a code to the expiry of its mute in milliseconds since 1970, or to None if it never expires."""

_OWNER = "cluster "


def mutes_path() -> Path:
    return user_directory("state") / "mutes.json"


def read_mutes(uri: str, instance_id: str, now_ms: int) -> Mutes:
    """Return the active mutes of a cluster, whose id may be unknown. Raises CorruptDataError and OSError."""
    return _current(_mutes_of(_read(mutes_path())["mutes"], uri, instance_id), now_ms)


def _owner_of(mutes: Mutes) -> str:
    return next((code.removeprefix(_OWNER) for code in mutes if code.startswith(_OWNER)), "")


def _mutes_of(everywhere: Mapping[str, Mutes], uri: str, instance_id: str) -> Mutes:
    at_address = everywhere.get(uri, {})
    if owner := _owner_of(at_address):
        return everywhere.get(instance_id or owner, {})
    return {**everywhere.get(instance_id, {}), **at_address}


def parse_mutes(mute: Sequence[str], unmute: Sequence[str], now_ms: int) -> Mutes:
    """Return the expiries for each CODE or CODE=DURATION to mute, and for each code to unmute.

    Raises BadInputError for an unknown code.
    """
    for code in unmute:
        _require_code(code)
    return dict.fromkeys(unmute, 0) | dict(_parsed(text, now_ms) for text in mute)


def change_mutes(uri: str, instance_id: str, changes: Mutes, now_ms: int) -> None:
    """Apply the result of `parse_mutes` to a cluster. Raises CorruptDataError and OSError."""
    path = mutes_path()
    with locked(path):
        document = _read(path)
        everywhere: dict[str, Mutes] = document["mutes"]
        instance_id = instance_id or _owner_of(everywhere.get(uri, {}))
        active = _current({**_mutes_of(everywhere, uri, instance_id), **changes}, now_ms)
        everywhere[instance_id or uri] = active
        if instance_id:
            addresses = [each for each, mutes in everywhere.items() if _owner_of(mutes) == instance_id]
            for address in (uri, *addresses):
                everywhere[address] = {**active, _OWNER + instance_id: 0} if active else {}
        document["mutes"] = {each: mutes for each, mutes in everywhere.items() if mutes}
        write_object(path, document, sync=False)


def _parsed(text: str, now_ms: int) -> tuple[str, int | None]:
    code, separator, span = text.partition("=")
    _require_code(code)
    return code, now_ms + parse_duration_ms(span) if separator else None


def _require_code(code: str) -> None:
    from bkctl.monitoring.health_codes import explain_code

    explain_code(code)


def _current(mutes: Mutes, now_ms: int) -> dict[str, int | None]:
    return {code: until for code, until in mutes.items() if until is None or until > now_ms}


def _read(path: Path) -> dict[str, Any]:
    try:
        document = read_object(path) or {"mutes": {}}
        document["mutes"] = _checked(document["mutes"])
    except (ValueError, TypeError, KeyError, AttributeError) as error:
        raise CorruptDataError(f"cannot read the mutes, {path}: {error}; remove the file") from error
    for mistake in find_mistakes(document, {"mutes": dict}, str(path)):
        from bkctl.security.secrets import warn_once

        warn_once(mistake)  # the exporter reads the file for each scrape
    return document


def _checked(content: Any) -> dict[str, dict[str, int | None]]:
    checked = {
        str(uri): {str(code): until for code, until in mutes.items()} for uri, mutes in content.items()
    }
    for mutes in checked.values():
        for code, until in mutes.items():
            if until is not None and (not isinstance(until, int) or isinstance(until, bool)):
                raise TypeError(f"{code} is muted until {until!r}")
    return checked
