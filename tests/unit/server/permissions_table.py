"""Every operation of both protocols as a peer sends it, and the permission that it requires."""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from bkctl.formats import request_v2 as v2
from bkctl.formats.entry import HEADER_BYTES
from bkctl.formats.entry_batch import IdPattern
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.request_v3 import DEFERRED_SYNC
from bkctl.formats.result_code import ResultCode
from bkctl.security.permissions import Permission
from tests.support.embedded_bookie import KEY, Wire, add, entry, fence, read


class Operation(NamedTuple):
    """`v2`: the request; `v3`: its operation and fields. Each makes one for a ledger that has entry 0."""

    name: str
    v2: Any = None
    v3: Any = None

    async def refused(self, wire: Wire, protocol: str, ledger_id: int) -> bool:
        """Whether the bookie answers that the peer has no right to it."""
        if protocol == "v2":
            return bool((await wire.ask(self.v2(ledger_id))).rc == ResultCode.EUA.rc)
        operation, fields = self.v3(ledger_id)
        return bool((await wire.ask_v3(operation, **fields)).status == pb.EUA)


def _add_v3(ledger_id: int, **more: Any) -> tuple[int, dict[str, Any]]:
    body = entry(ledger_id, 1)
    return pb.ADD_ENTRY, {"ledgerId": ledger_id, "entryId": 1, "masterKey": KEY, "body": body, **more}


def _read_v3(ledger_id: int, **more: Any) -> tuple[int, dict[str, Any]]:
    return pb.READ_ENTRY, {"ledgerId": ledger_id, "entryId": 0, **more}


def _lac(ledger_id: int) -> tuple[int, dict[str, Any]]:
    body = entry(ledger_id, 0)[:HEADER_BYTES]
    return pb.WRITE_LAC, {"ledgerId": ledger_id, "lac": 0, "masterKey": KEY, "body": body}


OPERATIONS = (
    Operation("read an entry", lambda n: read(n, 0), _read_v3),
    Operation("batch read", lambda n: v2.BatchReadRequest(0, n, 0, 7, 10, 1 << 20)),
    Operation(
        "striped batch read",
        lambda n: v2.BatchReadRequest(v2.STRIPED, n, 0, 7, 10, 1 << 20, pattern=IdPattern(3, 3)),
    ),
    Operation(
        "long poll",
        None,
        lambda n: _read_v3(n, entryId=-1, previousLAC=-1, timeOut=1, flag=pb.ReadRequest.ENTRY_PIGGYBACK),
    ),
    Operation("read the last add confirmed", None, lambda n: (pb.READ_LAC, {"ledgerId": n})),
    Operation(
        "list the entries of a ledger",
        None,
        lambda n: (pb.GET_LIST_OF_ENTRIES_OF_LEDGER, {"ledgerId": n}),
    ),
    Operation("add an entry", lambda n: add(n, 1), _add_v3),
    Operation("add with deferred sync", None, lambda n: _add_v3(n, writeFlags=DEFERRED_SYNC)),
    Operation("force deferred adds", None, lambda n: (pb.FORCE_LEDGER, {"ledgerId": n})),
    Operation("write an explicit LAC", None, _lac),
    Operation(
        "fencing read",
        fence,
        lambda n: _read_v3(n, masterKey=KEY, flag=pb.ReadRequest.FENCE_LEDGER),
    ),
    Operation("fencing batch read", lambda n: v2.BatchReadRequest(v2.FENCING, n, 0, 7, 10, 1 << 20, KEY)),
    Operation(
        "recovery add",
        lambda n: add(n, 1, flags=v2.RECOVERY_ADD),
        lambda n: _add_v3(n, flag=pb.AddRequest.RECOVERY_ADD),
    ),
    Operation(
        "delete an earlier ledger before joining an ensemble",
        None,
        lambda n: (pb.READ_LAC, {"ledgerId": n, "evict": True}),
    ),
    Operation("get bookie info", None, lambda n: (pb.GET_BOOKIE_INFO, {"requested": 3})),
    Operation(
        "request the space of deleted ledgers for a repair",
        None,
        lambda n: (pb.GET_BOOKIE_INFO, {"capacity": True, "awaitedBytes": [1]}),
    ),
)


def table(allowed: Mapping[tuple[str, str], Sequence[Permission]]) -> str:
    """`allowed`: {(operation, protocol): the rights that suffice for it}; as Markdown."""
    rows = [
        f"| Operation | Protocol | {' | '.join(right.word for right in Permission)} |",
        "|---|---|" + ":-:|" * len(Permission),
    ]
    for operation in OPERATIONS:
        protocols = [protocol for name, protocol in allowed if name == operation.name]
        [rights] = {tuple(allowed[operation.name, protocol]) for protocol in protocols}
        cells = ["✓" if right in rights else "" for right in Permission]
        rows.append(f"| {operation.name} | {', '.join(protocols)} | {' | '.join(cells)} |")
    return "\n".join(rows).replace("|  |", "| |").replace("|  |", "| |") + "\n"
