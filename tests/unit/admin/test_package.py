"""A program that looks for the admin library in `bkctl.admin` learns where it is."""

import pytest


def test_the_wrong_import_names_the_library():
    with pytest.raises(ImportError, match=r"from bkctl\.operations import"):
        from bkctl.admin import BookKeeperAdmin  # noqa: F401
