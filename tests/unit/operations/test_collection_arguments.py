"""No public argument that is a collection takes the characters or bytes of a string for its items."""

from dataclasses import fields

import pytest

from bkctl.client import ClientSettings
from bkctl.errors import BadInputError


@pytest.mark.parametrize("name", [each.name for each in fields(ClientSettings) if "tuple" in str(each.type)])
def test_a_list_setting_reads_a_string_as_a_configuration_file_does(name):
    for given, expected in (("gold", ("gold",)), ("a, b", ("a", "b")), ("", ()), (["gold"], ("gold",))):
        assert getattr(ClientSettings(**{name: given}), name) == expected
    for wrong in (b"gold", 3, [3]):
        with pytest.raises(BadInputError, match=f"{name} must be a str or a list"):
            ClientSettings(**{name: wrong})
