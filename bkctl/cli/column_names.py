"""Derives a column's type and its title on a terminal from its key, so that all commands agree on them."""

import re

from bkctl.filters.values import ValueType

_TITLES = {
    "ensemble_size": "E",
    "write_quorum_size": "Qw",
    "ack_quorum_size": "Qa",
    "last_add_confirmed": "LAC",
    "ctime": "CREATED",
    "length": "SIZE",
    "instance_id": "INSTANCE ID",
    "sequence_id": "SEQUENCE ID",
    "next_id": "NEXT ID",
    "old_id": "OLD ID",
    "start_sequence_id": "START SEQUENCE ID",
    "custom_metadata": "METADATA",
    "digest_type": "DIGEST",
    "payload_bytes": "SIZE",
    "entry_bytes": "ENTRY SIZE",
    "file_bytes": "FILE SIZE",
    "log_bytes": "LOG SIZE",
    "closed_log_bytes": "CLOSED LOG SIZE",
    "mb_per_s": "MB/S",
    "copies": "REPLICAS",
    "damage_count": "CORRUPTIONS",
    "damage_position": "CORRUPT AT",
    "damaged_files": "CORRUPT FILES",
    "damaged_logs": "CORRUPT LOGS",
    "underreplicated": "UNDER-REPLICATED",
    "ledgers_in_work": "IN PROGRESS",
}

# The first pattern that matches the whole key applies. Keys such as `bookies` and `errors` match none,
# because they are numbers in some commands and lists in others.
_TYPES = (
    (ValueType.SIZE, r"(.*_)?bytes(_per_(s|day))?|length"),
    (ValueType.RATIO, r".*_ratio|share|usage|progress"),
    (ValueType.TIME, r"c?time|.*_(time|since|until|at)|since|until|last_(run|minor|major|pass)|marked_time"),
    (ValueType.NUMBER, r".*_per_s|changed_ms"),
    (ValueType.MILLISECONDS, r".*_ms"),
    (ValueType.SECONDS, r".*_s|(.*_)?seconds"),
    (
        ValueType.NUMBER,
        r"(.*_)?(ledger|entry|sequence)_id|.*_(size|count)|count|ledger_id_m(in|ax)|(.*_)?txid|(explicit_)?lac"
        r"|last_add_confirmed|lag|pid|format_version|(records|entries)_behind",
    ),
    (ValueType.TEXT, r"(.*_)?bookie_id|instance_id|name|path|owner|stream|topic|subscriber|subscription"),
)


def type_of(key: str) -> ValueType | None:
    """Return the type that a key implies, or None if only its values can show that."""
    return next((value_type for value_type, pattern in _TYPES if re.fullmatch(pattern, key)), None)


def full_title(key: str) -> str:
    """Return the title in pipes and with `-o`, such as `FREE BYTES`."""
    return key.upper().replace("_", " ")


def plain_title(key: str, *, has_unit: bool) -> str:
    """Return the title on a terminal, such as `FREE`. With `has_unit`, the cells show their own unit."""
    suffix = "id|bytes|ratio|s" if has_unit else "id"
    return _TITLES.get(key) or full_title(re.sub(f"_({suffix})$", "", key))
