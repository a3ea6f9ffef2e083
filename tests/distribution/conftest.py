"""Rules for the tests of built packages."""

import pytest

from tests.support.child_site import local_network


@pytest.fixture(autouse=True, scope="package")
def _installers_may_download():
    with pytest.MonkeyPatch.context() as patch:
        for name in local_network.VARIABLES:
            patch.delenv(name, raising=False)
        yield
