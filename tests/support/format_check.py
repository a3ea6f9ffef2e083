"""Checks that a command's output is valid in the format that `-o` has selected."""

import csv
import io
import json

import yaml

from bkctl.cli.options import Output


def check_format(form: Output, text: str, kind: str) -> list[str]:
    """Assert that `text` has this form, and return its keys. Names and tables have none."""
    match form:
        case Output.JSON | Output.YAML:
            loader = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
            document = json.loads(text) if form is Output.JSON else yaml.load(text, loader)
            assert (document["apiVersion"], document["kind"]) == ("bkctl/v1", kind)
            assert text.startswith("{") == (form is Output.JSON)  # JSON is also valid YAML
            items = document["items"]
        case Output.JSONL:
            items = [json.loads(line) for line in text.splitlines()]
        case Output.CSV:
            header, *records = csv.reader(io.StringIO(text, newline=""), strict=True)
            assert all(key.isidentifier() for key in header), header
            items = [dict(zip(header, record, strict=True)) for record in records]
        case Output.NAME:
            assert text.splitlines() == text.split("\n")[:-1]
            return []
        case Output.TABLE | Output.WIDE:
            assert text.replace("\n", "").isprintable()
            return []
    return list(dict.fromkeys(key for item in items for key in item.keys()))  # noqa: SIM118 (must be a dict)


def check_all_formats(results: dict[Output, tuple[int, str]]) -> None:
    """Assert that the exit code and the stdout of a run in each format agree with those of JSON."""
    code, text = results[Output.JSON]
    kind = json.loads(text)["kind"]
    keys = check_format(Output.JSON, text, kind)
    for form in Output:
        assert results[form][0] == code, form
        found = check_format(form, results[form][1], kind)
        assert found == keys or form not in (Output.JSONL, Output.YAML), form
