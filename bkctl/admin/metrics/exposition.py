"""Writes metrics in Prometheus' text exposition format.

The prometheus-client package cannot reproduce Apache BookKeeper's metrics, because its summaries have no
quantiles and it appends `_total` to every counter.

Source: upstream PrometheusTextFormat.
"""

import math
from collections.abc import Mapping

from bkctl.runtime.histogram import Histogram

_QUANTILES = (0.5, 0.75, 0.95, 0.99, 0.999, 0.9999, 1.0)
_NS_PER_MS = 1e6
NO_LABELS: Mapping[str, str] = {}


class MetricsText:
    """Collects samples, and renders them grouped by name under their TYPE lines."""

    def __init__(self) -> None:
        self._families: dict[str, list[str]] = {}

    def gauge(self, name: str, value: float, labels: Mapping[str, str] = NO_LABELS) -> None:
        self._simple("gauge", name, value, labels)

    def counter(self, name: str, value: float, labels: Mapping[str, str] = NO_LABELS) -> None:
        self._simple("counter", name, value, labels)

    def summary(
        self,
        name: str,
        window: Histogram,
        total: Histogram,
        failed: int | None = None,
        labels: Mapping[str, str] = NO_LABELS,
    ) -> None:
        """Add a latency summary with the quantiles of `window` and the count and sum of `total`.

        `failed` is the number of failed operations, or None if the operation cannot fail. The latencies of
        failed operations are not measured.
        """
        lines = self._family(name, "summary")
        outcomes = [("true", window, total.count, total.sum_ns)]
        if failed is not None:
            outcomes.insert(0, ("false", Histogram(), failed, 0))
        for success, recent, count, sum_ns in outcomes:
            own = {"success": success}
            for quantile in _QUANTILES:
                value = recent.percentile_ns(quantile * 100) / _NS_PER_MS if recent.count else math.nan
                lines.append(_sample(name, value, {**own, "quantile": str(quantile), **labels}))
            lines.append(_sample(f"{name}_count", count, {**own, **labels}))
            lines.append(_sample(f"{name}_sum", sum_ns / _NS_PER_MS, {**own, **labels}))

    def totals(self, name: str, count: int, total: float, labels: Mapping[str, str]) -> None:
        """Add a summary without quantiles, of `count` successful operations whose values sum to `total`."""
        labels = {"success": "true", **labels}
        samples = _sample(f"{name}_count", count, labels), _sample(f"{name}_sum", total, labels)
        self._family(name, "summary").extend(samples)

    def text(self) -> str:
        return "".join(f"{line}\n" for lines in self._families.values() for line in lines)

    def _simple(self, kind: str, name: str, value: float, labels: Mapping[str, str]) -> None:
        self._family(name, kind).append(_sample(name, value, labels))

    def _family(self, name: str, kind: str) -> list[str]:
        return self._families.setdefault(name, [f"# TYPE {name} {kind}"])


def _sample(name: str, value: float, labels: Mapping[str, str]) -> str:
    pairs = ",".join(f'{key}="{_escaped(text)}"' for key, text in labels.items())
    number = "NaN" if math.isnan(value) else repr(+value)
    return f"{name}{{{pairs}}} {number}" if pairs else f"{name} {number}"


def _escaped(text: str) -> str:
    return text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
