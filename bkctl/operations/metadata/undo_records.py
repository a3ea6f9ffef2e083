"""Reads the records that `undo_log` writes."""

import base64
import os
import re
import time
from collections.abc import Generator, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from bkctl.config.instances import lineage_of, read_replacements
from bkctl.errors import BadInputError, CorruptDataError, NotFoundError, RefusedError
from bkctl.formats.bounded_json import parse_json
from bkctl.metadata.drivers.validation import check_write
from bkctl.metadata.recording_tree import DELETION_PAUSE
from bkctl.operations.metadata.changes import RecordedChange
from bkctl.operations.metadata.undo_log import BYTES_MAX, FORMAT, undo_files
from bkctl.runtime.advice import Command
from bkctl.runtime.paths import names_file
from bkctl.runtime.text import one_line

_CHUNK_BYTES = 1 << 20
_LINE_BYTES_MAX = 2 << 20  # a node has at most 1 MiB
_TEXT_MAX = 4096
_VERSION_MAX = 1 << 31
_PART = re.compile(r"(.+)\.([0-9]+)\.jsonl")


@dataclass(frozen=True, slots=True)
class UndoRecord:
    """Identifies the changes that one operation or command wrote to the undo log.

    Attributes:
        name: The name in the undo log, or the path of an undo file.
        started: The time of the first change, in ISO 8601.
        command: The command line, or the method of `BookKeeperAdmin`.
        metadata_uri: The metadata service URI of the cluster that was changed.
        instance_id: The instance id of that cluster, or None if it had none.
        parts: The files of the record that still exist, in order.
        backup: The backup file if the operation deleted the whole cluster, otherwise None.
        rollback_hint: What to do instead of an undo if the operation also changed files, otherwise None.
    """

    name: str
    started: str
    command: str
    metadata_uri: str
    instance_id: str | None
    parts: tuple[Path, ...]
    backup: str | None = None
    rollback_hint: str | None = None

    def change_count(self) -> int:
        """Return the number of changes. A node that changed twice counts twice. Raises OSError."""
        lines = 0
        for path in self.parts:
            with path.open("rb") as file:
                while piece := file.read(_CHUNK_BYTES):
                    lines += piece.count(b"\n")
        return lines - len(self.parts)

    def require_undoable(self) -> None:
        """Check that an undo can revert this record.

        Raises:
            RefusedError: The operation deleted a whole cluster, or it also changed files.
        """
        if self.backup:
            raise RefusedError(f"'{self.command}' deleted a whole cluster; restore its backup {self.backup}")
        if self.rollback_hint:
            raise RefusedError(
                f"'{self.command}' also changed files, so it cannot be undone; {self.rollback_hint}"
            )

    def belongs_to(self, metadata_uri: str, instance_id: str | None) -> bool:
        """Return whether the record is for this cluster: by instance id if both have one, else by URI."""
        if self.instance_id and instance_id:
            return self.instance_id == instance_id
        return self.metadata_uri == metadata_uri


def list_undo_records() -> list[UndoRecord]:
    """Return all records, oldest first. Unreadable files are skipped."""
    parts: dict[str, dict[int, Path]] = {}
    for path in undo_files():
        if match := _PART.fullmatch(path.name):
            parts.setdefault(match[1], {})[int(match[2])] = path
    found = []
    for name, by_number in parts.items():
        try:
            found.append(_read_record(name, tuple(by_number[number] for number in sorted(by_number))))
        except OSError, ValueError:
            continue
    return found


def records_of_cluster(metadata_uri: str, instance_id: str | None) -> list[UndoRecord]:
    """Return the records of one cluster, oldest first, and those that deleted its predecessors."""
    return [
        record
        for record in list_undo_records()
        if record.belongs_to(metadata_uri, instance_id)
        or (record.backup and _has_replaced(metadata_uri, instance_id, record))
    ]


def _has_replaced(metadata_uri: str, instance_id: str | None, removal: UndoRecord) -> bool:
    """Return whether a cluster has taken the place of the one that `removal` deleted."""
    if instance_id and removal.instance_id and removal.instance_id in read_replacements():
        return instance_id in lineage_of(removal.instance_id)
    return removal.metadata_uri == metadata_uri  # earlier releases recorded no replacements


def last_undo_record(metadata_uri: str, instance_id: str | None) -> UndoRecord:
    """Return the newest record of a cluster. Raises NotFoundError.

    Records of undos are skipped, so that repeating an interrupted undo resumes it instead of reverting it.
    So is a pause of deletions, which operators start to gain time for an undo. Reverting it instead would let
    the bookies delete the ledgers that they want back.
    """
    message = f"the undo log has no change of {metadata_uri}; see '{Command('undo list --all')}'"
    for record in reversed(records_of_cluster(metadata_uri, instance_id)):
        if _is_undo(record.command):
            continue
        if not _pauses_deletions(record):
            return record
        message = f"'last' never ends a pause of deletions; to end it: {Command('gc resume --deletions')}"
    raise NotFoundError(message)


def _pauses_deletions(record: UndoRecord) -> bool:
    with suppress(OSError, CorruptDataError), closing(read_changes(record)) as changes:
        first = next(changes, None)
        if first is not None and first.created_ms is not None:
            return first.path.endswith(DELETION_PAUSE)
    return False


def _is_undo(command: str) -> bool:
    words = command.split()
    if "undo" not in words[1:]:
        return command == "BookKeeperAdmin.undo"
    place = words.index("undo", 1)
    follows_options = place == 1 or words[1].startswith("-")
    return follows_options and "apply" in words[place:]


def find_undo_record(name: str) -> UndoRecord:
    """Return the record with this name or file path. Raises NotFoundError or BadInputError."""
    if "/" in name or names_file(name):
        try:
            return _read_record(name, (Path(name),))
        except FileNotFoundError:
            raise NotFoundError(f"there is no file {name}") from None
        except OSError as error:
            raise BadInputError(f"cannot read {name}: {error.strerror}") from error
        except ValueError:
            raise BadInputError(f"{name} is not an undo record: its first line is invalid") from None
    for run in list_undo_records():
        if run.name == name:
            return run
    raise NotFoundError(f"there is no undo record '{name}'; see '{Command('undo list')}'")


def _read_record(name: str, parts: tuple[Path, ...]) -> UndoRecord:
    """Read the header of a record. Raises OSError or ValueError."""
    with parts[0].open("rb") as file:
        head = _parse_object(file.readline(_LINE_BYTES_MAX))
    if head.get("format") != FORMAT:
        raise ValueError("another format")
    # Sanitize the values, because they are printed and `backup` is opened.
    head = {key: one_line(str(value)[:_TEXT_MAX]) for key, value in head.items() if value is not None}
    instance_id = head.get("instance_id")
    return UndoRecord(
        name,
        str(head.get("started")),
        str(head.get("command")),
        str(head.get("metadata_uri")),
        None if instance_id is None else str(instance_id),
        parts,
        str(head["backup"]) if "backup" in head else None,
        str(head["way_back"]) if "way_back" in head else None,
    )


def read_changes(run: UndoRecord) -> Generator[RecordedChange]:
    """Yield the changes in the order in which they were made.

    A torn last line is ignored, because its node was not changed. Raises CorruptDataError for any other line
    that cannot be read.
    """
    for path in run.parts:
        with path.open("rb") as file:
            if os.fstat(file.fileno()).st_size > BYTES_MAX:
                raise CorruptDataError(
                    f"{path} is larger than {BYTES_MAX >> 30} GiB, the limit of an undo record"
                )
            file.readline(_LINE_BYTES_MAX)
            for number, line in enumerate(iter(partial(file.readline, _LINE_BYTES_MAX), b""), 2):
                try:
                    change = _parse_change(_parse_object(line))
                except (BadInputError, KeyError, TypeError, ValueError) as error:
                    if not file.peek(1) and not line.endswith(b"\n"):
                        break
                    raise CorruptDataError(f"{path}: line {number} is corrupt: {str(error)[:100]}") from None
                yield change


def _parse_change(fields: dict[str, Any]) -> RecordedChange:
    """Validate one line of a record. Raises BadInputError, KeyError, TypeError or ValueError."""
    path, version, new = fields["path"], fields["version"], fields["new_sha256"]
    if not isinstance(path, str) or type(version) is not int or not isinstance(new, str | None):
        raise TypeError("a field has the wrong type")
    if (created_ms := fields.get("created_ms")) is not None and (type(created_ms) is not int or new is None):
        raise TypeError("a creation needs a time and a digest")
    if abs(version) > _VERSION_MAX:
        raise ValueError("the version is out of range")
    data = base64.b64decode(fields["data"], validate=True) if created_ms is None else b""
    check_write(path, data)
    return RecordedChange(path, data, version, new, created_ms)


def recent_changes(metadata_uri: str, instance_id: str | None, age_s: float) -> Iterator[tuple[str, bytes]]:
    """Yield the path and previous data of each node of this cluster that changed in the last `age_s`."""
    oldest_s = time.time() - age_s
    for run in list_undo_records():
        try:
            young = tuple(path for path in run.parts if path.stat().st_mtime >= oldest_s)
            if run.belongs_to(metadata_uri, instance_id):
                yield from ((change.path, change.data) for change in read_changes(replace(run, parts=young)))
        except OSError, CorruptDataError:
            continue


def _parse_object(line: bytes) -> dict[str, Any]:
    """Parse a line that must be a JSON object. Raises ValueError."""
    found = parse_json(line)
    if not isinstance(found, dict):
        raise ValueError("no object")
    return found
