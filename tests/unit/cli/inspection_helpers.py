"""Corrupts replicas and parses results for the tests of the inspection commands."""

from tests.unit.inspection.scripted_cluster import ScriptedCluster


def flip(cluster: ScriptedCluster, bookie: str, ledger_id: int, entry_id: int) -> None:
    body = cluster[bookie].entries[ledger_id][entry_id]
    cluster[bookie].entries[ledger_id][entry_id] = body[:-1] + bytes([body[-1] ^ 0x10])
