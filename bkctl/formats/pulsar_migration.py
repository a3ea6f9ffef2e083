"""The nodes with which Pulsar coordinates the migration of its metadata to another store (PIP-454).

They lie beside BookKeeper's root: a cluster at `/chroot/ledgers` has them below `/chroot/pulsar`.

Source: Pulsar's MigrationState, MigrationCoordinator, DualMetadataStore.
"""

import enum
from typing import NamedTuple

_ROOT_NAME = "/ledgers"
_FLAG_BYTES_MAX = 64 << 10
_TARGET_CHARS_MAX = 300
_HOLDER_PREFIXES = {False: b"bkctl ", True: b"bkctl+oxia "}  # by whether the process can follow
_HOLDER_BYTES_MAX = 300


class Phase(enum.StrEnum):
    """The phases, ordered by how much they restrict the use of the old store."""

    NOT_STARTED = "NOT_STARTED"
    FAILED = "FAILED"
    PREPARATION = "PREPARATION"
    COPYING = "COPYING"
    COMPLETED = "COMPLETED"


class Migration(NamedTuple):
    """The content of the migration flag. `fault` says why the flag is unusable; it then counts as COPYING."""

    phase: Phase = Phase.NOT_STARTED
    url: str = ""
    fault: str = ""

    @property
    def target(self) -> str:
        """The new store's URL for messages: on one line, and without parameters, which may be secret."""
        from bkctl.runtime.text import one_line

        return one_line(self.url.partition("?")[0][:_TARGET_CHARS_MAX])

    @property
    def writable(self) -> bool:
        """Whether the old store may be changed."""
        return self.phase in (Phase.NOT_STARTED, Phase.FAILED)

    @property
    def completed(self) -> bool:
        return self.phase is Phase.COMPLETED

    def describe(self) -> str:
        """State what the migration means for a store that is not `writable`."""
        target = self.target or "another store"
        if self.completed:
            return f"Pulsar has migrated this cluster's metadata to {target}, so this store is out of date"
        if self.fault:
            return f"Pulsar may be migrating this cluster's metadata to another store ({self.fault})"
        return f"Pulsar is migrating this cluster's metadata to {target} (phase {self.phase})"


class Holder(NamedTuple):
    """A bkctl process with a participant node. Unless it `follows`, it never releases that node."""

    name: str
    follows: bool


def flag_path(root: str) -> str | None:
    """Return the flag's path for the cluster at `root`, or None if that cannot be a Pulsar cluster."""
    if not root.endswith(_ROOT_NAME):
        return None
    return f"{root.removesuffix(_ROOT_NAME)}/pulsar/migration-coordinator/migration"


def participants_path(flag: str) -> str:
    """Return the parent of the participant nodes that belong to the flag at the path `flag`."""
    return f"{flag.rpartition('/')[0]}/participants"


def decode_flag(data: bytes, path: str) -> Migration:
    """Parse the flag that was read from `path`."""
    from bkctl.formats.bounded_json import parse_json

    try:
        content = parse_json(data) if len(data) <= _FLAG_BYTES_MAX else {}
        phase, target = Phase(content["phase"]), content.get("targetUrl")
    except ValueError, TypeError, KeyError:
        return Migration(Phase.COPYING, fault=f"its flag {path} cannot be parsed")
    return Migration(phase, target if isinstance(target, str) else "")


def encode_holder(holder: Holder) -> bytes:
    """Return the data of bkctl's participant node. Pulsar leaves its own empty, and never reads them."""
    return _HOLDER_PREFIXES[holder.follows] + holder.name.encode(errors="replace")


def decode_holder(data: bytes) -> Holder | None:
    """Return the bkctl process that holds a participant node, or None for Pulsar's nodes."""
    for follows, prefix in _HOLDER_PREFIXES.items():
        if data.startswith(prefix):
            return Holder(data.removeprefix(prefix)[:_HOLDER_BYTES_MAX].decode(errors="replace"), follows)
    return None
