"""Decides what a changed configuration file means for a running process. Performs no I/O."""

from dataclasses import dataclass, replace

from bkctl.config.bookie import SETTINGS, BookieSettings
from bkctl.config.fields import is_auto, nominal, value_as_text
from bkctl.errors import BadInputError
from bkctl.formats.grace_periods import GRACE_PERIOD_S

APPLIED, NEEDS_RESTART, OVERRIDDEN = "applied", "needs restart", "overridden"
RELOADABLE = tuple(key for key, each in SETTINGS.items() if each.metadata["reloadable"])

# A bookie that has data does not start with other values than its cookie has, or starts as another bookie.
IDENTITY_KEYS = frozenset(
    (
        "metadataServiceUri", "bookieId", "bookiePort", "advertisedAddress", "listeningInterface",
        "useHostNameAsBookieID", "useShortHostName", "journalDirectories", "ledgerDirectories",
        "indexDirectories",
    )
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class SettingChange:
    """A setting whose value in the file differs from that of the running process.

    Attributes:
        key: Its key in the file.
        before: Its value before the reload. A secret is hidden.
        value: Its value in the file, or the default.
        state: "applied", "needs restart", or "overridden" by the command line, the environment or an
            earlier line.
        origin: Where the new value or the override is set.
    """

    key: str
    before: str
    value: str
    state: str
    origin: str

    def __str__(self) -> str:
        if self.state == OVERRIDDEN:
            return f"{self.key}: stays {self.before} ({self.origin}), which overrides the file's {self.value}"
        change = f"{self.key}: {self.before or '(empty)'} -> {self.value or '(empty)'}"
        return change if self.state == APPLIED else f"{change} (needs a restart)"


@dataclass(frozen=True, slots=True)
class ConfigReload:
    """The result of a reload, or of its dry run.

    Attributes:
        file: The configuration file, on the bookie's machine.
        changes: The settings that differed.
        warnings: New mistakes in the file, risky changes, and the directories that its thresholds make full.
    """

    file: str
    changes: list[SettingChange]
    warnings: list[str]


def merge_settings(running: BookieSettings, loaded: BookieSettings) -> BookieSettings:
    """Return `running` with the reloadable settings of `loaded`.

    Raises BadInputError if no bookie would start with `loaded`, or if its file seems to be truncated.
    """
    if loaded.startup_errors:
        raise BadInputError("; ".join(loaded.startup_errors))
    defaults = BookieSettings()
    lost = _differing_identity(running, defaults) - _differing_identity(loaded, defaults)
    # A default that the file spells out is intended, but a bookie always needs a metadata store.
    if lost := lost - (loaded.origins.keys() - {"metadataServiceUri"}):
        raise BadInputError(
            f"{loaded.source.file} no longer sets {', '.join(sorted(lost))}; is it complete?"
            " If so, restart instead"
        )
    origins = {key: where for key, where in running.origins.items() if key not in RELOADABLE}
    origins |= {key: where for key, where in loaded.origins.items() if key in RELOADABLE}
    names = [SETTINGS[key].name for key in RELOADABLE]
    return replace(running, origins=origins, **{name: getattr(loaded, name) for name in names})


def find_risks(running: BookieSettings, loaded: BookieSettings) -> list[str]:
    """Return warnings about changes with effects that their keys do not suggest."""
    risks = [
        f"{key} is part of a bookie's identity, so one that has data may not start with this file"
        for key in sorted(_differing_identity(running, loaded))
    ]
    wait_s = nominal(loaded.gc_wait_ms) / 1000
    if wait_s < min(GRACE_PERIOD_S, nominal(running.gc_wait_ms) / 1000):
        risks.append(f"gcWaitTime shortens the time for undo to {wait_s:g} s, also for earlier deletions")
    return risks


def _differing_identity(one: BookieSettings, other: BookieSettings) -> set[str]:
    names = {key: SETTINGS[key].name for key in IDENTITY_KEYS}
    return {key for key, name in names.items() if getattr(one, name) != getattr(other, name)}


def find_changes(running: BookieSettings, loaded: BookieSettings) -> list[SettingChange]:
    """Return the differences, beginning with those that a reload applies."""
    changes = []
    for key, each in SETTINGS.items():
        old, new = getattr(running, each.name), getattr(loaded, each.name)
        before, value = value_as_text(running, each), value_as_text(loaded, each)
        origin = loaded.origins.get(key, "default")
        if key in RELOADABLE:
            if old != new:
                changes.append(SettingChange(key, before, value, APPLIED, origin))
            if (ignored := loaded.source.overridden.get(key, value)) != value:
                changes.append(SettingChange(key, value, ignored, OVERRIDDEN, origin))
        # A bookie drops an unusable client key when it starts, which is no change of the file.
        elif new not in (old, running.source.values.get(each.name)) and not (is_auto(old) and is_auto(new)):
            changes.append(SettingChange(key, before, value, NEEDS_RESTART, origin))
    return sorted(changes, key=lambda change: change.state)
