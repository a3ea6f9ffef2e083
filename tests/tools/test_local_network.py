"""The unit tests cannot connect to other machines."""

import pytest

from tests.support.local_network import require_local


def test_only_the_addresses_of_this_machine_are_accepted():
    require_local("127.0.0.2")
    with pytest.raises(OSError, match="unreachable"):
        require_local("203.0.113.1")
