"""`bkctl debug decode`: bytes that Java wrote, in the forms that people have them."""

import base64
import json
from pathlib import Path
from typing import Any

import pytest

from bkctl.cli.commands.debug.decode import Kind, decoded, detect_kind
from bkctl.formats import entry_log, journal
from bkctl.formats import request_v2 as v2
from bkctl.formats.entry_batch import IdPattern
from tests.support.golden_data import vectors
from tests.unit.cli import json_output
from tests.unit.cli.conftest import Bkctl

WIRE = [v for v in vectors("wire")["vectors"] if v["kind"].startswith(("v2_", "v3_"))]
METADATA = vectors("metadata")


def items(bkctl: Bkctl, *words: str) -> list[dict[str, Any]]:
    return json_output.items(bkctl, "debug", "decode", *words)


@pytest.mark.slow
@pytest.mark.parametrize("vector", WIRE, ids=lambda vector: vector["id"])
def test_a_frame_shows_its_ids_and_no_key(vector: dict[str, Any]) -> None:
    (item,) = decoded(Kind.FRAME, bytes.fromhex(vector["expected_hex"]), None)
    fields, inputs = item["fields"], vector["inputs"]
    said = {**fields.get("entry", {}), **fields}
    for key in ("ledger_id", "entry_id", "rc", "txn_id", "request_id"):
        if key in inputs and key in said:
            assert said[key] == inputs[key]
    if "auth" not in vector["kind"]:
        assert fields["direction"] == ("response" if "response" in vector["id"] else "request")
    for name, value in inputs.items():
        if "key" in name and value:
            assert value not in json.dumps(fields)


def test_a_striped_batch_read_shows_its_flag_and_its_pattern() -> None:
    frames = v2.BatchReadRequest(v2.STRIPED, 7, 0, 1, 10, 1000, pattern=IdPattern(3, 5)).encode()
    frames += v2.BatchReadResponse(0, 7, 0, 1, v2.pack_records([bytes(32)]), striped=True).encode()
    request, response = (item["fields"] for item in decoded(Kind.FRAME, frames, None))
    assert (request["direction"], request["period"], request["mask"]) == ("request", 3, 5)
    assert (response["direction"], len(response["entries"])) == ("response", 1)
    assert request["flags"] == response["flags"] == ["striped"]


def test_the_kind_of_a_frame_shows() -> None:
    for vector in WIRE:
        if not vector["id"].startswith("v0-"):  # these begin as records do
            assert detect_kind(bytes.fromhex(vector["expected_hex"])) is Kind.FRAME, vector["id"]


def test_values_of_the_metadata_store_show_what_they_are(bkctl: Bkctl) -> None:
    mark = METADATA["underreplicated_ledger"]["encode"][0]
    info = METADATA["bookie_service_info"]["encode"][0]
    assert items(bkctl, mark["hex"])[0]["fields"]["missing"] == ["192.0.2.2:3181"]
    assert items(bkctl, info["hex"])[0]["fields"]["endpoints"] == {"bookie": "bookie-rpc://192.0.2.1:3181"}
    for ledger in METADATA["ledger_metadata"]:
        (item,) = items(bkctl, ledger["hex"])
        assert (item["kind"], item["fields"]["state"]) == ("ledger", ledger["input"]["state"])
        assert "password" not in json.dumps(item)
    cookie = METADATA["cookies"]["valid"][0]
    data = cookie["text"].encode() if "text" in cookie else bytes.fromhex(cookie["hex"])
    assert items(bkctl, data.hex())[0]["fields"]["instance_id"] == cookie["input"]["instance_id"]
    layout = METADATA["layout"]["valid"][0]["text"].encode()
    assert items(bkctl, layout.hex())[0]["kind"] == "layout"


def record(ledger_id: int, entry_id: int, rest: bytes) -> bytes:
    return entry_log.ENTRY_HEAD.pack(16 + len(rest), ledger_id, entry_id) + rest


RECORDS = (
    record(7, 0, (-1).to_bytes(8, signed=True) + (3).to_bytes(8) + b"abc")
    + record(7, journal.RecordKind.LEDGER_KEY, (20).to_bytes(4) + b"secret-master-key!!!")
    + record(7, journal.RecordKind.FENCE, b"")
    + entry_log.pack_ledgers_map({7: 51})
)


def test_records_of_both_kinds_of_file(bkctl: Bkctl) -> None:
    found = [item["fields"] for item in items(bkctl, (RECORDS + bytes(100)).hex(), "--payload", "text")]
    assert [fields["record"] for fields in found] == ["entry", "ledger_key", "fence", "ledgers_map"]
    assert (found[0]["ledger_id"], found[0]["lac"], found[0]["length"]) == (7, -1, 3)
    assert found[3]["ledger_bytes"] == {"7": 51}
    assert "secret" not in json.dumps(found)


@pytest.mark.parametrize("tool", ["cat", "xxd", "xxd -p", "hexdump -vC", "base64"])
def test_bytes_are_taken_as_tools_write_them(bkctl: Bkctl, tmp_path: Path, tool: str) -> None:
    raw, dump = tmp_path / "raw", tmp_path / "dump"
    raw.write_bytes(RECORDS)
    made = {  # as these tools would
        "cat": RECORDS,
        "xxd": "\n".join(xxd_line(at) for at in range(0, len(RECORDS), 16)).encode(),
        "xxd -p": b"\n".join(RECORDS[at : at + 30].hex().encode() for at in range(0, len(RECORDS), 30)),
        "hexdump -vC": "\n".join(hexdump_line(at) for at in range(0, len(RECORDS), 16)).encode(),
        "base64": base64.encodebytes(RECORDS),
    }[tool]
    dump.write_bytes(made)
    assert items(bkctl, str(dump)) == items(bkctl, RECORDS.hex())


def xxd_line(at: int) -> str:
    row = RECORDS[at : at + 16]
    groups = " ".join(row[n : n + 2].hex() for n in range(0, len(row), 2))
    return f"{at:08x}: {groups:39}  {printable(row)}"


def hexdump_line(at: int) -> str:
    row = RECORDS[at : at + 16]
    halves = "  ".join(row[n : n + 8].hex(" ") for n in (0, 8))
    return f"{at:08x}  {halves:48}  |{printable(row)}|"


def printable(row: bytes) -> str:
    return "".join(chr(byte) if 32 <= byte < 127 else "." for byte in row)


@pytest.mark.parametrize(
    ("given", "code", "said"),
    [
        ("no-such-file", 2, "neither hexadecimal digits nor a readable file"),
        ("424b4c47" + "00" * 20, 2, "bkctl journal dump FILE"),
        ("ffffffffffff", 2, "specify it with --kind"),
        (RECORDS[:38].hex(), 7, "the record at 0"),
        ("0000004102010000", 7, "the beginning of a longer frame"),
    ],
)
def test_what_cannot_be_decoded_is_reported_in_a_line(bkctl: Bkctl, given: str, code: int, said: str) -> None:
    result = bkctl("debug", "decode", given)
    assert (result.code, result.err.count("\n"), said in result.err) == (code, 1, True), result.err
