"""Batches of rows have the same bytes as rows that the standard library encodes one by one."""

import csv
import io
import json
import random
from dataclasses import replace

import pytest

from bkctl.cli import compact_json
from bkctl.cli.commands.ledger.sinks import RowSink
from bkctl.cli.commands.log import read as log_read
from bkctl.cli.options import GlobalOptions, Output
from bkctl.cli.render import Column, RowWriter
from bkctl.cli.row_batch import RowBatch
from bkctl.cli.rows.columns import name_line
from bkctl.cli.shared import payload_sinks
from bkctl.errors import CorruptDataError
from bkctl.formats.dlsn import Dlsn
from bkctl.streams.reader_state import LogRecord
from tests.support.sweeps import sweep
from tests.unit.cli.terminal_output import Terminal

CHARACTERS = '"\\/%,{} !#[]~\0\b\t\n\f\r\x1b\x1f\x7f\x80é\u07ff\u0800\u2028\uffff\U00010000😀\U0010ffff'
INTEGERS = [0, -1, 9, 10, 2**63 - 1, -(2**63), 2**63, -(2**63) - 1, 10**30]
OTHERS = [None, True, False, 0.1, -0.0, float("inf"), float("nan"), "a\udc80", Output.CSV, [], (1, "é")]
KEYS = ["id", "text", '%"é', "other"]


def plain_json(value):
    return json.dumps(value, separators=(",", ":"))


def random_text(chance):
    share = chance.choice([0, 0.05, 0.5])
    length = chance.randrange(40)
    return "".join(chance.choice(CHARACTERS if chance.random() < share else "az09") for _ in range(length))


def random_value(chance):
    integer = chance.randint(-(2**63), 2**63) >> chance.randrange(64)
    nested = {"a": [{"b": random_text(chance)}, chance.random(), {}], chance.choice(["c", 1, None]): 1e22}
    return chance.choice(
        [random_text(chance), integer, nested, None, *map(chance.choice, (INTEGERS, OTHERS))]
    )


def random_rows(chance):
    """Return rows, and the same rows as a batch."""
    count, optional = chance.choice([0, 1, 2, 30]), chance.sample(KEYS, chance.randrange(len(KEYS) + 1))
    columns = {key: [random_value(chance) for _ in range(count)] for key in KEYS}
    rows = [
        {key: columns[key][n] for key in KEYS if key not in optional or columns[key][n] is not None}
        for n in range(count)
    ]
    return rows, RowBatch(columns, optional)


def plain_output(rows, form, keys):
    if form is Output.NAME:
        key = (keys or KEYS)[0]
        return "".join(name_line(row.get(key), key) for row in rows)
    if form is Output.CSV:
        stream = io.StringIO()
        writer = csv.writer(stream, lineterminator="\n")
        writer.writerow(keys or KEYS)
        for row in rows:
            values = map(row.get, keys or KEYS)
            writer.writerow(json.dumps(v) if isinstance(v, list | tuple | dict) else v for v in values)
        return stream.getvalue()
    texts = [plain_json({key: row.get(key) for key in keys} if keys else row) for row in rows]
    if form is Output.JSONL:
        return "".join(text + "\n" for text in texts)
    return '{"apiVersion":"bkctl/v1","kind":"List","items":[' + ",\n".join(texts) + "]}\n"


def written(parts, columns, options, stream):
    writer = RowWriter("List", columns, options, stream=stream)
    for part in parts:
        writer.write(part)
    writer.end()
    return stream.getvalue()


@pytest.mark.slow
@sweep("seeds", [range(6), range(6, 100)])
@pytest.mark.parametrize("form", [Output.JSONL, Output.JSON, Output.CSV, Output.NAME])
def test_lists_iterators_and_batches_have_the_plain_output(form, seeds, loops, monkeypatch):
    monkeypatch.setattr(compact_json, "json_objects", loops.json_objects)
    monkeypatch.setattr(compact_json, "json_value", loops.json_value)
    for seed in seeds:
        chance = random.Random(seed)
        lists, batches = zip(*(random_rows(chance) for _ in range(3)), strict=True)
        keys, limit = chance.choice([(), (), ("other", "id"), ("text",)]), chance.choice([None, None, 1, 31])
        expected = plain_output([row for rows in lists for row in rows][:limit], form, keys)
        options = GlobalOptions(output=form, columns=keys, limit=limit)
        for parts in lists, map(iter, lists), batches:
            assert written(parts, list(map(Column, KEYS)), options, io.StringIO()) == expected, seed


def test_every_character_is_escaped_at_every_offset(loops):
    characters = [*map(chr, range(0x100)), *CHARACTERS]
    texts = ["x" * offset + each + "x" * (17 - offset) for each in characters for offset in range(18)]
    found = loops.json_objects((("a", texts, False),), "\n", plain_json)
    assert found.split("\n") == [plain_json({"a": text}) for text in texts]


def test_deep_values_are_formatted_and_circular_ones_rejected(loops):
    deep = innermost = []
    for _ in range(50):
        deep = [1, {"a": deep}]
    assert loops.json_value(deep, plain_json) == plain_json(deep)
    innermost.append(deep)
    with pytest.raises(ValueError, match="Circular"):
        loops.json_value(deep, plain_json)


def test_invalid_columns_are_rejected(loops):
    with pytest.raises(ValueError):  # noqa: PT011 # the two implementations word it differently
        loops.json_objects((("a", [1, 2], False), ("b", [1], False)), "", plain_json)
    with pytest.raises(TypeError, match="not JSON serializable"):
        loops.json_objects((("a", [1, b""], False),), "", plain_json)
    with pytest.raises(TypeError):
        loops.json_objects((1,), "", plain_json)
    assert loops.json_objects((), "\n", plain_json) == ""


def test_positions_are_formatted_like_str(loops):
    positions = [Dlsn(1, 0, -1), Dlsn(2, 300, 4), Dlsn(*[-(2**63)] * 3), Dlsn(*[2**63 - 1] * 3)]
    assert loops.format_positions(positions) == list(map(str, positions))
    assert loops.format_positions([]) == []


@pytest.mark.parametrize("form", [Output.JSONL, Output.JSON, Output.CSV, Output.NAME])
def test_rows_before_a_failure_are_written(form):
    def rows():
        yield {"id": 1234}
        raise CorruptDataError("the next record is corrupt")

    stream = io.StringIO()
    with pytest.raises(CorruptDataError):
        written([rows()], [Column("id")], GlobalOptions(output=form), stream)
    assert "1234" in stream.getvalue()


@pytest.mark.parametrize(
    ("stream", "text"), [(Terminal, ""), (io.StringIO, "x" * 10_000)], ids=["live", "large"]
)
def test_an_iterator_is_not_read_ahead(stream, text):
    shown, lines = stream(), []

    def rows():
        while True:
            lines.append(shown.getvalue().count("\n"))
            yield {"text": text}

    written([rows()], [Column("text")], GlobalOptions(output=Output.JSONL, limit=3), shown)
    assert lines == [0, 1, 2]


def payload_field(payload, hexadecimal):
    is_text = not hexadecimal and payload.decode(errors="ignore").encode() == payload
    return {"payload": payload.decode()} if is_text else {"payload_hex": payload.hex()}


@sweep("seeds", [range(6), range(6, 60)])
@pytest.mark.parametrize("form", [None, *Output])
def test_sinks_print_what_a_dict_for_each_row_would(form, seeds, monkeypatch):
    monkeypatch.setattr(payload_sinks, "_BATCH_BYTES", 100)
    monkeypatch.setattr(payload_sinks, "_LARGE_BYTES", 120)
    for seed in seeds:
        chance = random.Random(seed)
        share, hexadecimal = chance.choice([0, 0.3, 1]), chance.random() < 0.2
        payloads = [
            random_text(chance).encode() * chance.choice([1, 1, 9]) + b"\xff" * (chance.random() < share)
            for _ in range(20)
        ]
        options = GlobalOptions(
            output=form,
            columns=chance.choice([(), (), ("payload_hex", "length"), ("payload",)]),
            filters=chance.choice([(), (), ("length>9", "length<200")]),
            sort=chance.choice([None, None, "-length"]),
            limit=chance.choice([None, None, 12]),
            query=chance.choice([None, None, None, "items[].payload"]) if form is Output.JSON else None,
        )
        if options.query and "payload_hex" in options.columns:  # a query must not name an omitted column
            options = replace(options, columns=(*options.columns, "payload"))
        kind = chance.choice([io.StringIO, Terminal])
        monkeypatch.setattr(payload_sinks, "global_options", lambda options=options: options)
        monkeypatch.setattr("sys.stdout", stream := kind())
        fields = [{"length": len(each)} | payload_field(each, hexadecimal) for each in payloads]
        if seed % 2:
            sink, twin = (RowSink(hexadecimal=hexadecimal, marked=True) for _ in range(2))
            items = range(len(payloads))
            rows = [{"entry_id": n, "length": 0, "confirmed": True} | each for n, each in enumerate(fields)]
        else:
            sink, twin = (log_read._RowSink(hexadecimal=hexadecimal) for _ in range(2))
            items = [LogRecord(Dlsn(1, 7, n), 5, each, n) for n, each in enumerate(payloads)]
            rows = [{"dlsn": f"1,7,{n}", "txid": 5, "sequence_id": n} | each for n, each in enumerate(fields)]
        for part in slice(1), slice(0), slice(1, None):
            sink.write(items[part], payloads[part])
        sink.end()
        found = stream.getvalue()
        twin._rows.write(rows)
        twin.end()
        assert stream.getvalue() == found * 2, seed
