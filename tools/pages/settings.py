"""Generates the tables of docs/reference/settings.md from the settings in the code (`make settings`)."""

from dataclasses import Field, fields
from itertools import compress
from textwrap import fill
from typing import Any

from bkctl.cli.commands.bookie.setting_descriptions import setting_descriptions
from bkctl.client.settings import ClientSettings
from bkctl.config import upstream_keys
from bkctl.config.bookie import BookieSettings
from bkctl.config.fields import Auto
from bkctl.config.security import CLIENT_KEYS
from tools.pages.markdown import DOCS, table, update_page

PAGE = DOCS / "reference/settings.md"

_SECTIONS = {  # by the first key of each
    "metadataServiceUri": "Cluster and address",
    "journalDirectories": "Directories",
    "nettyMaxFrameSizeBytes": "Client limits",
    "bkctl.adminEnabled": "Administration and metrics",
    "journalMaxSizeMB": "Journal",
    "dbStorage_writeCacheMaxSizeMb": "Caches and entry logs",
    "journalWriteData": "Lost data",
    "readOnlyModeEnabled": "Full disks",
    "gcWaitTime": "Garbage collection",
    "ensemblePlacementPolicy": "Placement of replicas",
    "autoRecoveryDaemonEnabled": "Autorecovery",
    "clientAuthProviderFactoryClass": "SASL authentication",
    "tlsProviderFactoryClass": "TLS",
    "zkEnableSecurity": "Access to ZooKeeper",
    "bkctl.oxiaTls": "Access to Oxia",
    "bkctl.adminToken": "Credentials for admin services",
    "clientKeyStore": "The bookie's internal client",
    "bkctl.tlsRequired": "Authentication and authorization",
    "httpServerKeyStorePath": "Protection of the admin services",
}

_HEADINGS = ["Key", "Argument", "Default", "Bounds", "Reload", "Effect"]

# The library's arguments that are described only in the row of their key. Its policy accepts other values.
_SHARED = {
    argument.name
    for argument in fields(ClientSettings)
    for key in CLIENT_KEYS
    if (argument.name, argument.default) == (key.name, key.default)
} - {"placement_policy"}


def parts() -> dict[str, str]:
    """Return the tables of settings, and the list of ignored keys."""
    ignored = ", ".join(f"`{key}`" for key in sorted(upstream_keys.WITHOUT_EFFECT, key=str.lower))
    return {
        **_bookie_tables(),
        "other keys": _other_keys_table(),
        "ignored keys": fill(ignored, 110, break_long_words=False) + "\n",
        "client": _client_table(),
    }


def _bookie_tables() -> dict[str, str]:
    texts = setting_descriptions(BookieSettings, links=True)
    sections: dict[str, list[list[str]]] = {}
    for setting in _own_first(BookieSettings):
        key = setting.metadata.get("key")
        if key is None:
            continue
        if key in _SECTIONS:
            rows = sections.setdefault(_SECTIONS[key], [])
        bounds = _bounds(setting.metadata["low"], setting.metadata["high"])
        rows.append(
            [
                f"`{key}`",
                f"`{setting.name}`" if setting.name in _SHARED else "",
                _default(setting.name, setting.default),
                bounds,
                "yes" if setting.metadata["reloadable"] else "",
                texts[setting.name],
            ]
        )
    return {title: _table_without_empty_columns(rows) for title, rows in sections.items()}


def _table_without_empty_columns(rows: list[list[str]]) -> str:
    used = [any(column) for column in zip(*rows, strict=True)]
    return table([*compress(_HEADINGS, used)], [[*compress(row, used)] for row in rows])


def _other_keys_table() -> str:
    effects = {
        "": upstream_keys.AUXILIARY,
        "prevents the start: ": upstream_keys.REJECTED,
        "warns: ": upstream_keys.UNSUPPORTED,
    }
    rows = [(f"`{key}`", effect + text) for effect, keys in effects.items() for key, text in keys.items()]
    return table(["Key", "In bkctl"], rows)


def _client_table() -> str:
    texts = setting_descriptions(ClientSettings, links=True)
    rows = [
        (f"`{setting.name}`", _default(setting.name, setting.default), texts[setting.name])
        for setting in _own_first(ClientSettings)
        if setting.name not in _SHARED
    ]
    return table(["Argument", "Default", "Effect"], rows)


def _own_first(settings: type) -> list[Field[Any]]:
    """Return the fields, with those that bookies and clients have in common at the end."""
    return sorted(fields(settings), key=lambda each: each.name not in settings.__annotations__)


def _bounds(low: float | None, high: float | None) -> str:
    if low is not None and high is not None:
        return f"{low} to {high}"
    return f"≥ {low}" if low is not None else f"≤ {high}" if high is not None else ""


def _default(name: str, value: Any) -> str:
    """Format a default as in a configuration file, with its unit."""
    if value is None or value in ("", ()):
        return ""
    if isinstance(value, bool | Auto):
        return f"`{str(value).lower()}`"
    if isinstance(value, tuple):
        return f"`{','.join(value)}`"
    words = name.removesuffix("_per_s").split("_")
    if "bytes" in words and value >= 1024 and value % 1024 == 0:
        if value % (1 << 30) == 0:
            return f"`{value}` ({value >> 30} GiB)"
        return (
            f"`{value}` ({value >> 20} MiB)" if value % (1 << 20) == 0 else f"`{value}` ({value >> 10} KiB)"
        )
    unit = next((unit for word, unit in (("ms", " ms"), ("s", " s"), ("mib", " MiB")) if word in words), "")
    return f"`{value}`{unit if value != -1 else ''}"


if __name__ == "__main__":
    update_page(PAGE, parts())
