"""`bkctl health` on a stream in a real metadata store, one of whose ledgers is deleted."""

import json
from pathlib import Path

import pytest

from tests.unit.cli.small_cluster import small_cluster

pytestmark = pytest.mark.slow


def test_a_deleted_ledger_is_reported_until_its_segment_is_truncated(tmp_path: Path) -> None:
    with small_cluster(tmp_path) as cluster:

        def reported() -> list[str]:
            rows = json.loads(cluster.run("health", "-o", "json", "--timeout", "120").out)["items"]
            return [row["text"] for row in rows if row["code"] == "STREAM_LEDGER_MISSING"]

        (cluster.work / "records").write_text("one\n")
        for line in ("log bind", *2 * ["log write orders {work}/records --entry-per file"]):
            cluster.done(line)
        assert reported() == []
        cluster.store("00/0000/L0001", None)
        (text,) = reported()
        assert text.startswith("ledger 1 does not exist (stream orders in /logs, segment 2)")
        # The newest completed segment stays in the metadata, marked as truncated.
        cluster.done("log truncate orders --before 3,0,0 --confirm orders")
        assert reported() == []
