"""A query whose `!=` would exclude nothing because of a mistake is rejected."""

import pytest

from bkctl.cli.options import Output
from bkctl.cli.query import query_text
from bkctl.errors import BadInputError

DOCUMENT = {"items": [{"ledger_id": 0, "state": "CLOSED"}, {"ledger_id": 1, "state": "OPEN", "owner": "a"}]}


def ids(condition, document=DOCUMENT):
    return query_text(f"items[?{condition}].ledger_id", document, Output.NAME).split()


@pytest.mark.parametrize(
    "condition",
    [
        'state!="CLOSED"', "stat!='CLOSED'", "ledger_id!='0'", "owner=='b' || state!=CLOSED",
        "state!='closed'", "!(ledger_id=='0')",
    ],
)  # fmt: skip
def test_a_mistaken_exclusion_is_rejected(condition):
    with pytest.raises(BadInputError, match=r"single quotes|backticks"):
        ids(condition)


@pytest.mark.parametrize("condition", ["state!='CLOSED'", "ledger_id!=`0`", "owner!=`null`"])
def test_a_correct_exclusion_applies(condition):
    assert (ids(condition), ids(condition, {"items": []})) == (["1"], [])
