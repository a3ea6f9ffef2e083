"""A user's files stay where `platformdirs` places them."""

from pathlib import Path

import platformdirs
import pytest

from bkctl.runtime.user_directories import user_directory


@pytest.mark.parametrize("kind", ["cache", "config", "data", "state"])
@pytest.mark.parametrize("value", [None, "", " ", "relative", "/some/where", "/some/where/", "/space "])
def test_the_directory_is_that_of_platformdirs(monkeypatch, tmp_path, kind, value):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv(f"XDG_{kind.upper()}_HOME", raising=False)
    if value is not None:
        monkeypatch.setenv(f"XDG_{kind.upper()}_HOME", value)
    assert user_directory(kind) == Path(getattr(platformdirs, f"user_{kind}_dir")("bkctl"))
