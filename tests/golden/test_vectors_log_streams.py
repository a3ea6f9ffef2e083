"""Every vector that was made by running Apache DistributedLog: decoded, and written again byte for byte."""

from hashlib import sha256
from typing import Any

import pytest

from bkctl.errors import BadInputError, CorruptDataError
from bkctl.formats import dlsn, log_binding, log_record, log_segment
from bkctl.formats.log_binding import Binding
from bkctl.formats.log_record import CONTROL, END_OF_STREAM, Codec, open_entry
from bkctl.formats.log_segment import LogSegment, is_segment_name
from bkctl.streams import lock
from tests.support.golden_data import vectors

VECTORS = vectors("log-streams")
STREAMS: dict[str, Any] = VECTORS["streams"]
EMPTY = ("compression_zstd", "compression_LZ4")  # Java stored nothing


def _segments() -> list[tuple[str, str, str]]:
    return [
        (name, path.rpartition("/")[2], data)
        for name, stream in STREAMS.items()
        for nodes in ("znodes", "closed", "znodes_after")
        for path, data in (stream.get(nodes) or {}).items()
        if "/ledgers/" in path
    ]


@pytest.mark.parametrize(("stream", "name", "data"), _segments())
def test_a_segment_is_written_as_it_was_read(stream: str, name: str, data: str) -> None:
    segment = log_segment.decode(data.encode())
    assert log_segment.encode(segment).decode() == data
    assert is_segment_name(name)
    if stream not in ("old_names", "version1"):
        assert segment.name == name


def test_the_fields_of_a_segment() -> None:
    assert log_segment.decode(b"8589934853;161;3;4;1797824310034;2;2;0;2;0;2") == LogSegment(
        ledger_id=161,
        number=2,
        first_txid=3,
        last_txid=4,
        completed_ms=1797824310034,
        records=2,
        last_entry_id=2,
        last_slot=0,
        min_entry_id=2,
        min_slot=0,
        start_sequence_id=2,
        truncation=log_segment.Truncation.PARTIAL,
    )


def _entries(stream: dict[str, Any]) -> list[tuple[bytes, bool]]:
    """Return each entry, and whether it has an envelope header."""
    ledgers = stream.get("ledgers", ())
    versions = {log_segment.decode(d.encode()).ledger_id: d for _, _, d in _segments()}
    return [
        (bytes.fromhex(entry), log_segment.decode(versions[ledger["id"]].encode()).enveloped)
        for ledger in ledgers
        for entry in ledger["entries"]
        if isinstance(entry, str)
    ]


@pytest.mark.parametrize("name", [name for name in STREAMS if name not in EMPTY])
def test_entries_are_written_as_they_were_read(name: str) -> None:
    for entry, enveloped in _entries(STREAMS[name]):
        records = open_entry(entry, enveloped=enveloped)
        assert records
        if "set" in name or name == "from_spec":
            continue  # members of sets are written by themselves
        packed = b"".join(log_record.pack_record(r.payload, r.txid, r.position, r.flags) for r in records)
        codec = Codec.LZ4 if name == "lz4" else Codec.NONE
        again = log_record.seal(packed, codec) if enveloped else packed
        assert open_entry(again, enveloped=enveloped) == records
        if codec is Codec.NONE:  # compressed output may differ
            assert again == entry


@pytest.mark.parametrize("name", ["plain", "lz4", "sets_none", "sets_lz4", "ended", "from_spec"])
def test_records_are_those_that_java_read(name: str) -> None:
    stream = STREAMS[name]
    wanted = [row for row in stream.get("read_back", []) if isinstance(row, list)]
    found = []
    for ledger in stream["ledgers"][: 1 if name == "from_spec" else None]:
        for entry_id, entry in enumerate(ledger["entries"]):
            records = open_entry(bytes.fromhex(entry))
            users = [r for r in records if not r.flags & (CONTROL | END_OF_STREAM)]
            found += [[1, entry_id, r.slot, r.txid, r.position] for r in users]
    assert found
    if name != "from_spec":
        assert found == [row[:5] for row in wanted]


@pytest.mark.parametrize("name", EMPTY)
def test_an_entry_that_java_lost_is_corruption(name: str) -> None:
    with pytest.raises(CorruptDataError, match="empty"):
        open_entry(bytes.fromhex(STREAMS[name]["ledgers"][0]["entries"][0]))


def test_record_sets_are_written_as_java_does() -> None:
    entry = bytes.fromhex(STREAMS["sets_none"]["ledgers"][0]["entries"][0])
    assert log_record.pack_set([b"a", b"bb", b""]) in entry


def test_the_records_of_one_entry_are_packed_together() -> None:
    entry = bytes.fromhex(STREAMS["plain"]["ledgers"][0]["entries"][0])
    records = log_record.pack_records([b"one", b"two", b""], [10, 20, 20], 1)
    assert log_record.seal(records) == entry


def test_the_special_records() -> None:
    commit, end = (bytes.fromhex(STREAMS["ended"]["ledgers"][0]["entries"][i]) for i in (1, 2))
    assert log_record.seal(log_record.control_record(1, 1)) == commit
    assert log_record.seal(log_record.end_record(1)) == end


@pytest.mark.parametrize("name", ["written", "all_fields"])
def test_a_binding_is_written_as_it_was_read(name: str) -> None:
    data = VECTORS["binding"][name].encode()
    assert log_binding.encode_binding(log_binding.decode_binding(data)) == data


def test_the_fields_of_a_binding() -> None:
    assert log_binding.decode_binding(VECTORS["binding"]["all_fields"].encode()) == Binding(
        servers="bkw:1",
        ledgers_path="/ledgers",
        check_txids=False,
        encode_region=True,
        reader_servers="bkr:1",
        log_servers="dlw:1",
        reader_log_servers="dlr:1",
        acl_path=".acl",
        first_segment=7,
        federated=True,
    )


@pytest.mark.parametrize(("text", "stored"), VECTORS["dlsn"].items())
def test_positions(text: str, stored: str) -> None:
    position = dlsn.decode(stored.encode())
    assert str(position) == text.removeprefix("version 0 of ")
    assert dlsn.parse(stored) == dlsn.parse(str(position)) == position
    if not text.startswith("version 0"):
        assert dlsn.encode(position).decode() == stored


def test_names_are_those_that_java_takes() -> None:
    for name, answer in VECTORS["names"].items():
        name = "con\x01trol" if name == "control" else name
        if answer == "created":
            assert log_binding.check_name(name) == name.removeprefix("/")
        elif "InvalidStreamName" in str(answer):
            with pytest.raises(BadInputError):
                log_binding.check_name(name)


def test_an_access_list_is_written_as_it_was_read() -> None:
    [data] = VECTORS["acl"].values()
    assert log_binding.decode_struct(data.encode()) == {"1": True, "3": False}
    assert log_binding.encode_struct({"1": True, "2": None, "3": False}).decode() == data


@pytest.mark.parametrize(
    "data",
    [
        "",
        "2",
        "1\nBKDL\n",
        "1\nBKDL\n[]",
        '1\nBKDL\n{"1":{"str":7}}',
        '1\nBKDL\n{"1":{"str":"zk"}}',
        '{"1":2}',
    ],
)
def test_a_node_that_binds_nothing_is_refused(data: str) -> None:
    with pytest.raises(CorruptDataError):
        log_binding.decode_binding(data.encode())


def test_positions_of_subscribers() -> None:
    found = {
        path.rpartition("/")[2]: data
        for path, data in STREAMS["subscribers"]["znodes"].items()
        if "/subscribers/" in path and data and "member" not in path
    }
    assert {name: dlsn.decode(data.encode()) for name, data in found.items()} == {"sub-1": dlsn.Dlsn(1, 2, 0)}


def test_the_members_of_a_lock_are_ordered_by_their_numbers() -> None:
    names = [p.rpartition("/")[2] for p in STREAMS["waiting_lock"]["znodes"] if "/lock/" in p]
    assert [member.sequence for member in lock.sorted_members(names)] == [0, 1]


def test_the_largest_entries() -> None:
    letters = [(b"m", 1040364), (b"f", 4063), (b"m", 1040364), (b"n", 4064)]
    payloads = [letter * size for letter, size in letters]
    stored = STREAMS["limits"]["ledgers"][0]["entries"]
    for entry, first, end in (stored[0], 0, 2), (stored[1], 2, 3), (stored[2], 3, 4):
        txids = list(range(first + 1, end + 1))
        made = log_record.seal(log_record.pack_records(payloads[first:end], txids, first + 1))
        assert (len(made), sha256(made).hexdigest()) == (entry["length"], entry["sha256"])
    assert letters[0][1] == log_record.PAYLOAD_BYTES_MAX
