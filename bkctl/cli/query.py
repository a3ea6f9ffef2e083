"""Applies the JMESPath expression of --query to a command's JSON document."""

import json
from collections import Counter
from collections.abc import Iterator
from typing import Any

import jmespath
from jmespath.functions import Functions, signature

from bkctl.cli.options import GlobalOptions, Output
from bkctl.cli.rows.columns import LISTED, name_line
from bkctl.errors import BadInputError
from bkctl.runtime.text import one_line

_EXPRESSION_CHARS_MAX = 10_000
_ERRORS = (ValueError, TypeError, OverflowError, RecursionError)  # JMESPathError is a ValueError


def prepare_query(options: GlobalOptions) -> None:
    """Validate --query before the command runs, and make JSON the default format. Raises BadInputError."""
    assert options.query is not None
    if options.output in (Output.TABLE, Output.WIDE, Output.CSV):
        raise BadInputError(f"--query cannot print -o {options.output}; use json, jsonl, yaml or name")
    if len(options.query) > _EXPRESSION_CHARS_MAX:
        raise BadInputError(f"--query is longer than {_EXPRESSION_CHARS_MAX:,} characters")
    try:
        _check_calls(jmespath.compile(options.query).parsed)
    except _ERRORS as error:
        raise _invalid(error) from None
    options.output = options.output or Output.JSON


def query_text(expression: str, document: dict[str, Any], form: Output) -> str:
    """Return the formatted result of the expression. Raises BadInputError."""
    try:
        _check_exclusions(jmespath.compile(expression).parsed, document.get("items"))
        result = jmespath.search(expression, document)
        text = json.dumps(result, separators=(",", ":"))
    except _ERRORS as error:
        raise _invalid(error) from None
    if form is Output.YAML:
        import yaml

        return yaml.safe_dump(json.loads(text), sort_keys=False, allow_unicode=True).removesuffix("...\n")
    if form is Output.JSON:
        return f"{text}\n"
    values = result if isinstance(result, list) else [] if result is None else [result]
    items = document.get("items", ())
    keys = {item[key]: key for item in items for key in LISTED if isinstance(item.get(key), str)}
    return "".join(
        name_line(value, keys.get(value, ""))
        if form is Output.NAME and isinstance(value, str)
        else f"{json.dumps(value, separators=(',', ':'))}\n"
        for value in values
    )


def item_fields(expression: str) -> set[str]:
    """Return the names of the fields that a valid expression reads, if it reads the document's items."""
    names = {node["value"] for node in _nodes(jmespath.compile(expression).parsed) if node["type"] == "field"}
    return names if "items" in names else set()


def selects_items(expression: str, *, by_index: bool) -> bool:
    """Return whether a valid expression filters or slices a list, or with `by_index`, picks an element."""
    selecting = {"filter_projection", "slice", *(["index"] if by_index else [])}
    return any(node["type"] in selecting for node in _nodes(jmespath.compile(expression).parsed))


class _Unjoined(Functions):  # type: ignore[misc]  # jmespath has no annotations
    """Leaves the parts of `join` separate, so that each item's part can be found in the result."""

    @signature({"types": ["string"]}, {"types": ["array"]})  # type: ignore[untyped-decorator]
    def _func_join(self, _separator: str, parts: list[Any]) -> list[Any]:
        return parts


def keeps_all_items(expression: str, document: dict[str, Any]) -> bool:
    """Return whether every item contributes to the result of the expression. Raises BadInputError.

    An item's contribution consists of the values that the result gains if it is the document's only item.
    The expression's text cannot show this, because even `items[].payload` omits an item without that field.
    """
    compiled, unjoined = jmespath.compile(expression), jmespath.Options(custom_functions=_Unjoined())

    def values_for(items: list[Any]) -> Counter[Any]:
        return Counter(_scalars(compiled.search(document | {"items": items}, unjoined)))

    def values_or_none(items: list[Any]) -> Counter[Any]:
        try:
            return values_for(items)
        except _ERRORS:  # the expression needs other items
            return Counter()

    try:
        compiled.search(document)
    except _ERRORS as error:
        raise _invalid(error) from None
    printed = values_or_none(document["items"])
    constant = values_or_none([])
    expected: Counter[Any] = Counter()
    for item in document["items"]:
        contribution = values_or_none([item]) - constant
        if not contribution:
            return False
        expected.update(contribution)
    return expected <= printed


def _scalars(value: Any) -> Iterator[Any]:
    """Yield all strings, numbers and booleans in a JSON value."""
    if isinstance(value, dict):
        value = list(value.values())
    if isinstance(value, list):
        for each in value:
            yield from _scalars(each)
    elif value is not None:
        yield value


def _nodes(tree: Any) -> Iterator[dict[str, Any]]:
    """Yield the nodes of a parsed expression. The children of a slice are numbers instead."""
    waiting = [tree]
    while waiting:
        node = waiting.pop()
        yield node
        waiting.extend(child for child in node["children"] if isinstance(child, dict))


def _check_calls(tree: Any) -> None:
    """Raise ValueError for an invalid function call, which JMESPath detects only when it evaluates it."""
    for node in _nodes(tree):
        if node["type"] != "function_expression":
            continue
        name, count = node["value"], len(node["children"])
        if name not in Functions.FUNCTION_TABLE:
            raise ValueError(f"unknown function {name}()")
        parameters = Functions.FUNCTION_TABLE[name]["signature"]
        if count < len(parameters) or (count > len(parameters) and not parameters[-1].get("variadic")):
            raise ValueError(f"wrong number of arguments for {name}()")


def _check_exclusions(tree: Any, items: list[dict[str, Any]] | None) -> None:
    """Raise ValueError for a comparison that has one result for all items only because of a mistake."""
    conditions = (
        node["children"][2]
        for node in _nodes(tree)
        if node["type"] == "filter_projection" and node["children"][0].get("value") == "items"
    )
    waiting = list(conditions) if items else []
    while waiting:
        node = waiting.pop()
        if node["type"] in ("and_expression", "or_expression", "not_expression"):
            waiting += node["children"]
        elif node["type"] == "comparator" and node["value"] in ("eq", "ne"):
            _check_operands(node["children"], items or [], excludes=node["value"] == "ne")


def _check_operands(operands: list[dict[str, Any]], items: list[dict[str, Any]], *, excludes: bool) -> None:
    texts = [
        each["value"] for each in operands if each["type"] == "literal" and isinstance(each["value"], str)
    ]
    for name in (each["value"] for each in operands if each["type"] == "field"):
        if excludes and not any(name in item for item in items):
            raise ValueError(f"no item has the field {name}, and a text needs single quotes")
        values = [item.get(name) for item in items]
        if texts and any(isinstance(value, int | float) for value in values):
            raise ValueError(f"{name} is no text, so its value needs backticks")
        if name == "state" and texts and texts[0] not in values and texts[0].upper() in values:
            raise ValueError(f"a query does not ignore case, so write '{texts[0].upper()}' in single quotes")


def _invalid(error: Exception) -> BadInputError:
    reason = one_line(str(error).partition("\n")[0][:200].removesuffix(", for expression:").rstrip(":"))
    return BadInputError(f"invalid --query: {reason}; use a JMESPath expression such as 'items[].state'")
