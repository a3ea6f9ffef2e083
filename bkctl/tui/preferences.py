"""The display options that `bkctl top` remembers between runs."""

import json
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from bkctl.runtime.files import replace_file
from bkctl.runtime.user_directories import user_directory
from bkctl.tui.feed import REFRESH_MS_MAX, REFRESH_MS_MIN

_FILE_BYTES_MAX = 64 * 1024


@dataclass(slots=True)
class TableLayout:
    """The order and the hidden columns of one table. An empty `sort` is the table's default order."""

    sort: str = ""
    descending: bool = False
    hidden: list[str] = field(default_factory=list)


@dataclass(slots=True)
class Preferences:
    """The user's choices. They are saved only if they have a `path`."""

    theme: str = ""
    refresh_ms: int = 2_000
    wide: bool = False
    tables: dict[str, TableLayout] = field(default_factory=dict)
    path: Path | None = None

    def save(self) -> None:
        """Replace the file. Raises OSError."""
        if self.path is not None:
            document = {name: value for name, value in asdict(self).items() if name != "path"}
            self.path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            replace_file(self.path, json.dumps(document, indent=2) + "\n", sync=False)


def preferences_path() -> Path:
    return user_directory("config") / "top.json"


def read_preferences(path: Path) -> Preferences:
    """Read the file. Whatever is missing or invalid has its default, so that `top` always starts."""
    document: Any = None
    with suppress(OSError, ValueError, RecursionError), path.open("rb") as file:
        document = json.loads(file.read(_FILE_BYTES_MAX))
    defaults = Preferences()
    refresh_ms = _value(document, "refresh_ms", defaults.refresh_ms)
    return Preferences(
        theme=_value(document, "theme", defaults.theme),
        refresh_ms=min(max(refresh_ms, REFRESH_MS_MIN), REFRESH_MS_MAX),
        wide=_value(document, "wide", defaults.wide),
        tables={name: _table(each) for name, each in _value(document, "tables", defaults.tables).items()},
        path=path,
    )


def _table(document: Any) -> TableLayout:
    hidden = [key for key in _value(document, "hidden", []) if isinstance(key, str)]
    return TableLayout(_value(document, "sort", ""), _value(document, "descending", False), hidden)


def _value(document: Any, name: str, default: Any) -> Any:
    found = document.get(name) if isinstance(document, dict) else None
    return found if type(found) is type(default) else default
