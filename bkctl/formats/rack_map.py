"""Pulsar's rack mapping: the node `/bookies`, JSON of group -> bookie id -> rack and host name.

Source: Pulsar BookieRackAffinityMapping, BookiesRackConfiguration.
"""

import json
from collections.abc import Collection, Mapping

from bkctl.errors import CorruptDataError
from bkctl.formats.bounded_json import parse_json

RACK_MAP_PATH = "/bookies"  # relative to Pulsar's metadata prefix; see `paths`
MAX_RACK_MAP_BYTES = 16 << 20

Groups = dict[str, dict[str, dict[str, object]]]
"""The fields by group and bookie id: `rack`, `hostname`, and any that newer versions add."""


def paths(root: str) -> tuple[str, ...]:
    """Return where the mapping of the cluster at `root` may be, in order of precedence.

    With a metadata prefix, Pulsar keeps it beside the ledger root: `/prod/bookies` for `/prod/ledgers`. A
    cluster that only has its ledger root elsewhere uses `/bookies`.
    """
    beside = root.rpartition("/")[0] + RACK_MAP_PATH
    return (RACK_MAP_PATH,) if beside in (RACK_MAP_PATH, root) else (beside, RACK_MAP_PATH)


def racks_of(groups: Groups) -> dict[str, str | None]:
    """Return the racks of a mapping, keyed by bookie id, by the host in the id, and by host name.

    A rack has a leading `/`, and None stands for the default rack.
    """
    racks: dict[str, str | None] = {}
    for bookies in groups.values():
        for bookie_id, fields in bookies.items():
            rack, host = rack_in(fields), fields.get("hostname")
            for name in (bookie_id, bookie_id.rpartition(":")[0], host):
                if isinstance(name, str) and name.strip():
                    racks[name.strip()] = rack
    return racks


def decode_groups(data: bytes) -> Groups:
    """Parse the mapping without interpreting it. Raises CorruptDataError."""
    if len(data) > MAX_RACK_MAP_BYTES:
        raise CorruptDataError(f"rack mapping of {len(data)} bytes")
    try:
        groups = parse_json(data or b"{}")
    except ValueError as exc:
        raise CorruptDataError(f"rack mapping is not JSON: {exc}") from None
    return {
        group: {
            bookie_id: _object(fields, f"rack of {bookie_id}")
            for bookie_id, fields in _object(bookies, "rack group").items()
        }
        for group, bookies in _object(groups, "rack mapping").items()
    }


def encode(groups: Groups) -> bytes:
    """Serialize the mapping with sorted groups and bookies, as Pulsar does."""
    in_order = {group: dict(sorted(bookies.items())) for group, bookies in sorted(groups.items())}
    return json.dumps(in_order, separators=(",", ":"), ensure_ascii=False).encode(errors="backslashreplace")


def with_rack(groups: Groups, bookie_id: str, rack: str, group: str, hostname: str | None) -> Groups:
    """Return the mapping with a bookie moved to `group` and `rack`, keeping its other fields."""
    before = next((bookies[bookie_id] for bookies in groups.values() if bookie_id in bookies), {})
    fields = {"rack": rack, "hostname": hostname} | before | {"rack": rack}
    others = without(groups, [bookie_id])
    return others | {group: others.get(group, {}) | {bookie_id: fields}}


def without(groups: Groups, bookie_ids: Collection[str]) -> Groups:
    return {
        group: {bookie_id: fields for bookie_id, fields in bookies.items() if bookie_id not in bookie_ids}
        for group, bookies in groups.items()
    }


def rack_in(fields: Mapping[str, object]) -> str | None:
    """Return the rack in a bookie's fields with a leading `/`, or None for the default rack."""
    rack = fields.get("rack")
    if not isinstance(rack, str) or rack.strip() in ("", "/"):
        return None
    return "/" + rack.strip().removeprefix("/")


def _object(value: object, what: str) -> dict[str, object]:
    if not isinstance(value, dict):
        raise CorruptDataError(f"{what} is not a JSON object")
    return value
