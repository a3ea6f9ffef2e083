"""Rules for all unit tests."""

from tests.support.local_network import local_network  # noqa: F401 # a fixture
