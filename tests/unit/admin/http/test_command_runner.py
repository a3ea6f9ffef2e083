"""Commands that are started over HTTP."""

import asyncio
import logging
import os
import sys
from pathlib import Path

import pytest

from bkctl.admin.http.command_runner import CommandRunner
from bkctl.formats.cookie import make_cookie
from bkctl.metadata.store import MetadataStore
from bkctl.security.child_process import ChildProcess
from bkctl.types import BookieId
from tests.support.polling import eventually_async


@pytest.mark.system
async def test_a_bookie_without_ledgers_is_removed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    caplog.set_level(logging.INFO)
    uri, name = f"sqlite://{tmp_path}/metadata.db", BookieId("b1:3181")
    store, errands = await MetadataStore.open(uri, create=True), CommandRunner(uri)
    try:
        await store.cookies.create(name, make_cookie(name, ["/j"], ["/l"], "instance"))
        assert errands.submit("bookie", "decommission", "--yes", "--", name)
        assert errands.submit("shell", "recover", "-f", "--", name)
        await eventually_async(lambda: caplog.text.count("exit code") == 2)
        assert await store.cookies.read_bytes(name) is None
    finally:
        await errands.close()
        await store.close()
    assert "exit code 0: bkctl bookie decommission --yes -- b1:3181" in caplog.text
    assert "no bookie b1:3181" in caplog.text


async def test_what_is_in_flight_ends_with_the_process_that_was_asked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    code = f"import pathlib, time; pathlib.Path({str(tmp_path)!r}, 'begun').touch(); time.sleep(600)"
    child = ChildProcess([sys.executable, "-c", code], dict(os.environ))
    monkeypatch.setattr("bkctl.admin.http.command_runner.child_bkctl", lambda *_: child)
    errands = CommandRunner("memory://")
    assert all(errands.submit("x") for _ in range(16))
    assert not errands.submit("one too many")
    await eventually_async((tmp_path / "begun").exists)
    async with asyncio.timeout(60):
        await errands.close()
