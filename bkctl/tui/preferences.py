"""The display options that `bkctl top` remembers between runs."""

from collections.abc import Iterator
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from bkctl.config.json_file import find_mistakes, read_object, write_object
from bkctl.runtime.files import create_private_directory
from bkctl.runtime.user_directories import user_directory
from bkctl.tui.feed import REFRESH_MS_MAX, REFRESH_MS_MIN
from bkctl.tui.palette import PALETTES

_KEYS: dict[str, type] = {"theme": str, "refresh_ms": int, "wide": bool, "tables": dict}
_TABLE_KEYS: dict[str, type] = {"sort": str, "descending": bool, "hidden": list}


@dataclass(slots=True)
class TableLayout:
    """The order and the hidden columns of one table. An empty `sort` is the table's default order."""

    sort: str = ""
    descending: bool = False
    hidden: list[str] = field(default_factory=list)


@dataclass(slots=True)
class Preferences:
    """The user's choices. They are saved only if they have a `path`.

    `problems` describes the mistakes in the file. `saved` has the choices as they were last read or saved.
    """

    theme: str = ""
    refresh_ms: int = 2_000
    wide: bool = False
    tables: dict[str, TableLayout] = field(default_factory=dict)
    path: Path | None = None
    problems: tuple[str, ...] = ()
    saved: dict[str, Any] = field(default_factory=dict)

    def choices(self) -> dict[str, Any]:
        return {key: value for key, value in asdict(self).items() if key in _KEYS}

    def save(self) -> None:
        """Write the changed choices, and keep the rest of the file, which may have been edited meanwhile.

        Raises OSError, also if the file is malformed.
        """
        if self.path is None:
            return
        try:
            document = read_object(self.path)
        except ValueError as error:
            raise OSError(f"cannot read {self.path}: {error}") from error
        choices = self.choices()
        create_private_directory(self.path.parent)
        write_object(self.path, _merged(document, self.saved, choices), sync=False)
        self.saved = choices


def _merged(document: dict[str, Any], old: dict[str, Any], new: dict[str, Any]) -> dict[str, Any]:
    """Return `document` with the changes from `old` to `new`."""
    merged = {key: value for key, value in document.items() if key in new or key not in old}
    for key, value in new.items():
        if key in document and value == old.get(key):
            continue
        is_object = isinstance(value, dict)
        merged[key] = _merged(_value(document, key, {}), old.get(key, {}), value) if is_object else value
    return merged


def preferences_path() -> Path:
    return user_directory("config") / "top.json"


def read_preferences(path: Path) -> Preferences:
    """Read the file. Whatever is missing or invalid has its default, so that `top` always starts."""
    try:
        document = read_object(path)
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) else error
        return Preferences(problems=(f"cannot read {path}: {reason}; display options are not remembered",))
    defaults = Preferences()
    refresh_ms = _value(document, "refresh_ms", defaults.refresh_ms)
    preferences = Preferences(
        theme=_value(document, "theme", defaults.theme),
        refresh_ms=min(max(refresh_ms, REFRESH_MS_MIN), REFRESH_MS_MAX),
        wide=_value(document, "wide", defaults.wide),
        tables={name: _table(each) for name, each in _value(document, "tables", defaults.tables).items()},
        path=path,
        problems=tuple(_find_problems(document, path)),
    )
    preferences.saved = preferences.choices()
    return preferences


def _find_problems(document: dict[str, Any], path: Path) -> Iterator[str]:
    yield from find_mistakes(document, _KEYS, str(path))
    if not REFRESH_MS_MIN <= _value(document, "refresh_ms", REFRESH_MS_MIN) <= REFRESH_MS_MAX:
        yield f"{path}: 'refresh_ms' must be between {REFRESH_MS_MIN} and {REFRESH_MS_MAX}"
    themes = [palette.name for palette in PALETTES]
    if _value(document, "theme", "") not in ("", *themes):
        yield f"{path}: 'theme' must be one of {', '.join(themes)}"
    tables = _value(document, "tables", {})
    yield from find_mistakes(tables, dict.fromkeys(tables, dict), str(path))
    for name in tables:
        yield from find_mistakes(_value(tables, name, {}), _TABLE_KEYS, f"{path}, table '{name}'")


def _table(document: Any) -> TableLayout:
    hidden = [key for key in _value(document, "hidden", []) if isinstance(key, str)]
    return TableLayout(_value(document, "sort", ""), _value(document, "descending", False), hidden)


def _value(document: Any, name: str, default: Any) -> Any:
    found = document.get(name) if isinstance(document, dict) else None
    return found if type(found) is type(default) else default
