"""The text format, and which latencies its quantiles are about."""

import pytest
from prometheus_client.parser import text_string_to_metric_families

from bkctl.admin.metrics import summaries
from bkctl.admin.metrics.exposition import MetricsText
from bkctl.runtime.histogram import Histogram


def test_labels_are_escaped_and_samples_of_a_name_stand_together() -> None:
    out = MetricsText()
    path = 'a "b" \\ c\nd'
    out.gauge("size", 1, {"dir": path})
    out.counter("count", 2.5)
    out.gauge("size", 3, {"dir": "other"})
    assert out.text().splitlines()[0] == "# TYPE size gauge"
    families = {family.name: family for family in text_string_to_metric_families(out.text())}
    assert [(s.labels, s.value) for s in families["size"].samples] == [
        ({"dir": path}, 1),
        ({"dir": "other"}, 3),
    ]
    assert families["count"].type == "counter"


def test_quantiles_are_those_of_the_last_complete_window(monkeypatch: pytest.MonkeyPatch) -> None:
    now_s = 0.0
    monkeypatch.setattr(summaries.time, "monotonic", lambda: now_s)
    window, total = summaries._Window(60), Histogram()
    total.record(1_000_000, 10)
    assert window.recent(total).count == 10  # so far
    now_s = 60
    assert window.recent(total).count == 10
    total.record(9_000_000, 3)
    now_s = 100
    assert window.recent(total).count == 10  # the second one is not complete
    now_s = 121
    shown = window.recent(total)
    assert shown.count == 3
    assert shown.percentile_ns(50) == pytest.approx(9_000_000, rel=0.01)
    now_s = 200
    assert window.recent(total).count == 0
