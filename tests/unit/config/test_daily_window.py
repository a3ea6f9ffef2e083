"""A daily window follows the local time, and its setting is validated."""

import random
import time
from datetime import datetime

import pytest

from bkctl.config.bookie import load_bookie_settings
from bkctl.config.daily_window import DAY_S, DailyWindow
from bkctl.errors import BadInputError


@pytest.fixture
def central_europe():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.usefixtures("central_europe")
@pytest.mark.parametrize(
    ("text", "now", "is_open", "description"),
    [
        ("22-6", "2026-01-10T20:59:59Z", False, "22:00-06:00 CET"),
        ("22-6", "2026-01-10T21:00:00Z", True, "22:00-06:00 CET"),
        ("22-6", "2026-01-10T04:59:59Z", True, "22:00-06:00 CET"),
        ("22-6", "2026-07-10T04:00:00Z", False, "22:00-06:00 CEST"),
        ("09:30 - 24:00", "2026-01-10T08:29:00Z", False, "09:30-00:00 CET"),
        ("09:30 - 24:00", "2026-01-10T22:59:00Z", True, "09:30-00:00 CET"),
        ("0-24", "2026-01-10T23:00:00Z", True, ""),
        ("", "2026-01-10T22:59:59Z", True, ""),
    ],
)
def test_a_window_follows_the_local_time(text, now, is_open, description):
    window, now_ms = DailyWindow.parse("key", text), int(datetime.fromisoformat(now).timestamp() * 1000)
    assert (window.is_open(now_ms), window.describe(now_ms)) == (is_open, description)


@pytest.mark.parametrize("text", ["22", "3-3", "24-3", "1-24:01", "1:60-3", "night", "1-2,4-5", "10pm-6am"])
def test_invalid_scrub_hours_are_rejected(text, tmp_path):
    (conf := tmp_path / "bookie.conf").write_text(f"bkctl.scrubHours={text}\n")
    with pytest.raises(BadInputError, match=r"bkctl\.scrubHours needs one range"):
        load_bookie_settings(conf, {})


def test_random_text_is_rejected_or_gives_a_valid_window():
    choose = random.Random(1)
    for _ in range(3000):
        try:
            window = DailyWindow.parse("key", "".join(choose.choices("01249:-- ²", k=choose.randrange(9))))
        except BadInputError:
            continue
        assert 0 <= window.start_s < DAY_S
        assert 0 < window.length_s <= DAY_S
