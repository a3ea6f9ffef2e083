"""Runs Textual applications in virtual time."""

import asyncio
from collections.abc import Coroutine
from typing import Any

import pytest
from textual.css.stylesheet import Stylesheet
from textual.notifications import Notification

from tests.support.virtual_time import InstantLoop

_CLOCKS = ("_time.get_time", "_wait.monotonic", "command.monotonic", "notifications.time")
_parse_rules = Stylesheet._parse_rules
_parsed: dict[str, Any] = {}


def _parse_rules_once(sheet: Stylesheet, *source: Any, **options: Any) -> Any:
    """Share parsed CSS between applications, because Textual caches it only within one."""
    key = repr((source, options, sheet._variables))
    if key not in _parsed:
        _parsed[key] = _parse_rules(sheet, *source, **options)
    return _parsed[key]


def run_app[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that drives an application. Time passes only when no widget has work left."""
    with pytest.MonkeyPatch.context() as patch, asyncio.Runner(loop_factory=InstantLoop) as runner:
        clock = runner.get_loop().time
        for name in _CLOCKS:
            patch.setattr(f"textual.{name}", clock)
        patch.setattr("textual.app.Notification", lambda *a, **k: Notification(*a, **k, raised_at=clock()))
        # The pilot infers idleness from the CPU time, which says nothing on a busy machine.
        patch.setattr("textual._wait.process_time", lambda: 0.0)
        patch.setattr(Stylesheet, "_parse_rules", _parse_rules_once)
        return runner.run(coroutine)
