"""Parsers of streams, Pulsar, rack maps and recordings accept or clearly reject mutated input."""

import json
import zlib
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import cramjam
import pytest

from bkctl.cli.commands.log.app import segment_row
from bkctl.formats import dlsn, log_binding, log_segment, rack_map
from bkctl.formats.log_record import (
    RECORD_SET,
    Codec,
    control_record,
    pack_record,
    pack_records,
    pack_set,
    seal,
)
from bkctl.formats.log_segment import LogSegment
from bkctl.monitoring.recording import Recording
from bkctl.monitoring.serialization import to_document
from bkctl.monitoring.snapshot import Snapshot
from bkctl.pulsar import bundles, managed_ledgers, owners
from bkctl.pulsar.messages import decode_entry
from bkctl.pulsar.retention import decode_retention
from bkctl.pulsar.schema_entries import decode_schema
from bkctl.streams.reader_state import ReaderState
from bkctl.streams.segments import sorted_segments
from bkctl.types import LedgerId
from tests.support.fuzzing import Mutate, fuzz, mutated_bytes, mutated_json
from tests.unit.monitoring.full_snapshot import snapshot  # noqa: F401 a fixture
from tests.unit.pulsar import broker_bytes as broker
from tests.unit.pulsar.broker_bytes import pb

OPEN = LogSegment(LedgerId(3), 1, 5)
COMPLETED = replace(OPEN, completed_ms=1_700_000_000_000, records=4, last_entry_id=2, last_slot=1)
BATCH = broker.in_batch(b"one", (2, "key")) + broker.in_batch(b"two" * 30)
TOPIC = broker.managed_ledger([(1, 10, 100), (2, 5, 50)], 3, {"PULSAR.SHADOW_SOURCE": "a/b/c"})
COMPRESSED = {
    0: BATCH,
    1: bytes(cramjam.lz4.compress_block(BATCH, store_size=False)),
    2: zlib.compress(BATCH),
    3: bytes(cramjam.zstd.compress(BATCH)),
    4: bytes(cramjam.snappy.compress_raw(BATCH)),
}

Parser = tuple[Callable[[bytes], object], list[bytes]]


def read_stream_entry(data: bytes) -> None:
    reading = ReaderState()
    reading.listed([OPEN])
    reading.entry(0, data)


def stream_entry(codec: Codec, set_codec: Codec) -> bytes:
    together = pack_record(pack_set([b"b" * 40, b""], set_codec), 1, 2, RECORD_SET)
    return seal(pack_records([b"a"], [1], 1) + together + control_record(1, 3), codec)


def use_segment(data: bytes) -> None:
    segment = log_segment.decode(data)
    log_segment.decode(log_segment.encode(segment))
    segment_row(segment)
    if segment.version > 1:
        ReaderState(resumes=True, skip_gaps=True).listed(sorted_segments([segment]))


def use_owner(data: bytes) -> None:
    for component in owners.MANAGED_LEDGER, owners.SCHEMA, owners.DELAYED:
        made = broker.made_for(component, managed_ledger="", cursor="", schema_id="", delayed_key="")
        made |= {key: data for key, value in made.items() if not value}
        owners.describe_owner(made)
        owners.indexed_to(made)


def use_rack_map(data: bytes) -> None:
    rack_map.racks_of(rack_map.decode_groups(data))
    rack_map.encode(rack_map.decode_groups(data))


BINARY: dict[str, Parser] = {
    "stream entry": (read_stream_entry, [stream_entry(one, other) for one in Codec for other in Codec]),
    "segment": (
        use_segment,
        [log_segment.encode(replace(each, version=n)) for each in (OPEN, COMPLETED) for n in range(1, 6)],
    ),
    "position": (dlsn.decode, [dlsn.encode(dlsn.FIRST)]),
    "managed ledger": (
        lambda data: managed_ledgers.decode_managed_ledger(data).source,
        [TOPIC, b"\x47\x78" + broker.framed(pb((1, 2), (2, len(TOPIC)))) + zlib.compress(TOPIC)],
    ),
    "cursor": (
        managed_ledgers.decode_cursor,
        [broker.cursor((1, 2), 7, {"n": 1}, {"#pulsar.internal.delayed.bucket_1_2": "17"})],
    ),
    "cursor entry": (managed_ledgers.decode_progress, [broker.position(1, 2, {"n": 1})]),
    "schemas": (managed_ledgers.decode_schemas, [broker.schemas([4, 5])]),
    "schema entry": (
        lambda data: decode_schema(data).value(bytes(4)),
        [pb((2, pb((1, "a/b/c"), (3, 9), (4, b""))))],
    ),
    "message": (
        lambda data: list(decode_entry(data).messages()),
        [
            broker.entry(data, (8, kind), (9, len(BATCH)), (11, 2), checksum=False, broker=bool(kind % 2))
            for kind, data in COMPRESSED.items()
        ],
    ),
    "owner": (use_owner, [b"public/default/persistent/a%20b_1_2"]),
}
JSON: dict[str, Parser] = {
    "binding": (
        lambda data: log_binding.encode_binding(log_binding.decode_binding(data)),
        [log_binding.encode_binding(log_binding.Binding("zk:2181", "/ledgers", first_segment=3))],
    ),
    "bundles": (
        lambda data: bundles.bundle_of("t", bundles.decode_boundaries(data)),
        [b'{"bundles":{"boundaries":["0x0","0xffffffff"]}}'],
    ),
    "broker": (bundles.decode_broker, [b'{"nativeUrl":"pulsar://b:6650"}']),
    "retention": (
        decode_retention,
        [b'{"retention_policies":{"retentionTimeInMinutes":5,"retentionSizeInMB":-1}}'],
    ),
    "rack map": (use_rack_map, [b'{"default":{"b:3181":{"rack":"/r","hostname":"b"}}}']),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", BINARY | JSON)
def test_mutated_bytes(name: str) -> None:
    fuzz(*(BINARY | JSON)[name], mutated_bytes)


@pytest.mark.parametrize("name", JSON)
def test_odd_json_values(name: str) -> None:
    fuzz(*JSON[name], mutated_json, rounds=500)


@pytest.mark.system
@pytest.mark.parametrize("mutate", [mutated_bytes, mutated_json])
def test_mutated_recordings(tmp_path: Path, mutate: Mutate, snapshot: Snapshot) -> None:  # noqa: F811
    def replay(line: bytes) -> None:
        (tmp_path / "r").write_bytes(b'{"kind":"TopRecording"}\n' + line + b"\n")
        recording = Recording(tmp_path / "r")
        try:
            recording.snapshot(0)
        finally:
            recording.close()

    fuzz(replay, [json.dumps(to_document(snapshot)).encode()], mutate, rounds=600)


def test_numbers_with_thousands_of_digits_are_handled() -> None:
    digits = "9" * 5000
    assert owners.indexed_to({"pulsar/delayedIndexBucketKey": digits.encode()}) == float("inf")
    cursor = broker.cursor((1, 2), properties={"#pulsar.internal.delayed.bucket_1_2": digits})
    assert managed_ledgers.decode_cursor(cursor, complete=False).delayed == ()
