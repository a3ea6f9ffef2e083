"""Prints the rows of a command that has run once in every output format, and compares the results."""

import csv
import io
import json

import yaml

from bkctl.cli.options import GlobalOptions, Output
from bkctl.cli.rows.formats import DATA_FORMATS
from bkctl.cli.rows.table import TableFormat


def printed(form, kind, columns, rows):
    stream, options = io.StringIO(), GlobalOptions(output=form)
    if form in DATA_FORMATS:
        writer = DATA_FORMATS[form](kind, columns, options, stream)
    else:
        writer = TableFormat(kind, columns, options, stream, wide=form is Output.WIDE, empty="")
    writer.write(rows)
    writer.end()
    return stream.getvalue()


def check_formats(kind, columns, row):
    """Assert that each format can print the row, and that the data formats agree with JSON."""
    texts = {form: printed(form, kind, columns, [row]) for form in Output}
    document = json.loads(texts[Output.JSON])
    (item,) = document["items"]
    assert json.loads(texts[Output.JSONL]) == item
    in_yaml = yaml.load(texts[Output.YAML], getattr(yaml, "CSafeLoader", yaml.SafeLoader))
    assert in_yaml == document or "\\udc" in texts[Output.JSON]  # YAML has no surrogates
    if len(texts[Output.CSV]) < csv.field_size_limit():
        for key, cell in next(csv.DictReader(io.StringIO(texts[Output.CSV], newline=""))).items():
            value = item.get(key)
            if isinstance(value, list | dict):
                assert json.loads(cell) == value, key
            else:
                assert cell == ("" if value is None else str(value)), key
    for form in Output.TABLE, Output.WIDE:
        assert texts[form].replace("\n", "").isprintable()
        assert texts[form].count("\n") == 2
