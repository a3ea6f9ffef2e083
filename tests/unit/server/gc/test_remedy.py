"""The remedy for a setting names the place in which a change has an effect."""

from pathlib import Path

import pytest

from bkctl.config.bookie import load_bookie_settings
from bkctl.server.gc.remedy import describe_remedy


@pytest.mark.parametrize(
    ("lines", "overrides", "expected"),
    [
        ("compactionRate=1 gcWaitTime=9", {}, "set compactionRate=auto gcWaitTime=auto -c {}/main &&"),
        ("compactionRate=1 gcOverreplicatedLedgerWaitTime=0", {}, "set compactionRate=auto -c"),
        ("include=rates", {}, "set compactionRate=auto -c {}/rates && bkctl bookie config reload b1`"),
        ("compactionRate=1", {"gcWaitTime": "9"}, "set compactionRate=50 -c"),
        ("compactionRate=1 minorCompactionThreshold=.85 majorCompactionThreshold=.9", {}, "Rate=50 -c"),
        ("compactionRate=1", {"compactionRate": "1"}, "and restart it: compactionRate=50"),
    ],
)
def test_the_remedy_fits_the_configuration(tmp_path, monkeypatch, lines, overrides, expected) -> None:
    monkeypatch.chdir(tmp_path)
    Path("rates").write_text("compactionRate=1")
    Path("main").write_text("\n".join(lines.split()))
    settings = load_bookie_settings(Path("main"), overrides)
    assert expected.format(tmp_path) in describe_remedy(settings, "b1", {"compactionRate": "50"})
