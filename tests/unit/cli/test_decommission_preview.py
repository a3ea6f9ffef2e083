"""`bookie decommission --dry-run` needs one scan, and neither memory nor requests for each ledger."""

import json
from typing import Any

import pytest

from bkctl.cli.commands.bookie import decommission
from bkctl.cli.commands.bookie.recover import end_plan
from bkctl.cli.render import RowWriter
from bkctl.metadata.drivers.sqlite import SqliteTree
from bkctl.operations import AffectedLedgers
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.small_cluster import small_cluster


@pytest.mark.system
def test_the_moves_are_streamed(
    bkctl: Bkctl, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    plans, requests, read = list[AffectedLedgers](), list[None](), SqliteTree._read

    def ended(writer: RowWriter, ledgers: AffectedLedgers) -> None:
        plans.append(ledgers)
        end_plan(writer, ledgers)

    async def counted(*arguments: Any) -> Any:
        requests.append(None)
        return await read(*arguments)

    with small_cluster(tmp_path_factory.mktemp("cluster"), 3) as cluster:
        for ledger_id in range(150):
            cluster.ledger(ledger_id, sizes=(2, 2, 2), segments={0: "ab" if ledger_id % 3 else "ac"})
        for bookie in cluster.bookies.values():
            bookie.free_bytes = 1 << 29
        monkeypatch.setattr(decommission, "end_plan", ended)
        monkeypatch.setattr(SqliteTree, "_read", counted)
        result = bkctl("bookie", "decommission", "b", "--dry-run", "-o", "json", "-u", cluster.uri)
    moves = json.loads(result.out)["items"]
    assert [(move["ledger_id"], move["new_bookie_id"]) for move in moves] == [
        (ledger_id, "c") for ledger_id in range(150) if ledger_id % 3
    ]
    (plan,) = plans
    assert (result.code, plan.count, plan.sizes) == (0, 100, {})
    assert plan.size_bytes == sum(move["size_bytes"] for move in moves)
    assert len(requests) < len(moves)
