"""A condition that can be read in two ways is rejected with the right spelling."""

import pytest

from bkctl.errors import BadInputError
from bkctl.filters.conditions import require_unambiguous

KEYS = ("ledger_id", "ctime", "age")


@pytest.mark.parametrize(
    ("condition", "advice"),
    [
        ("ctime > 30d", "'age<30d' or 'age>30d'"),
        ("age >= 30", "30d or 30s"),
        ("ledger_id != 100,200", "repeat"),
    ],
)
def test_an_ambiguous_condition_is_rejected(condition, advice):
    with pytest.raises(BadInputError, match=advice):
        require_unambiguous(*condition.split(), KEYS)


@pytest.mark.parametrize("condition", ["ctime > 2026-01-31", "age > 30d", "age > 0", "ledger_id > 1,000"])
def test_a_clear_condition_is_accepted(condition):
    assert require_unambiguous(*condition.split(), KEYS) is None
