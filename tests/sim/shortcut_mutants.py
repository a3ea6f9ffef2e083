"""One mutant for each condition of the credit of adds (K), and of a recovery's shortcut (F)."""

from functools import partial

from bkctl.server.admission.backpressure import Backpressure
from bkctl.server.bookie import Bookie
from bkctl.server.life_cycle.recovery_check import RecoveryCheck
from bkctl.server.life_cycle.tracker import LifeCycles
from bkctl.server.requests import add_intake, reads
from bkctl.server.requests.connection import Connection
from bkctl.server.requests.reads import ReadProcessor
from tests.sim.mutant import Mutant, edited


def _without(name, defect, owner, function, before, after=""):
    return Mutant(name, defect, partial(edited, owner, function, (before, after)), None, 1000)


MUTANTS = [
    _without(
        "K01",
        "credit inside a frame",
        Connection,
        "process_read",
        "self._is_between_frames()",
        "not (self._skipped_bytes or self.paused or self.closed)",
    ),
    _without(
        "K02",
        "credit inside an oversized add",
        Connection,
        "process_read",
        "self._is_between_frames()",
        "not (self._buffered or self.paused or self.closed)",
    ),
    _without("K03", "credit survives a pause", Connection, "update_reading", "self.uses_credit = False"),
    _without("K04", "credit survives the close", Connection, "_end", "True, False", "True, self.uses_credit"),
    _without(
        "K05", "credit survives new permissions", Connection, "_set_handler", "False", "self.uses_credit"
    ),
    _without(
        "K06",
        "credit bypasses permissions",
        Connection,
        "_may_send_any_add",
        "self._handler is self._requests and",
    ),
    _without(
        "K07", "credit bypasses the frame limit", Connection, "_may_send_any_add", "CREDIT_BYTES_MAX", "0"
    ),
    _without("K08", "credit survives a new allowance", Backpressure, "limit_adds", "self.revoke_credit()"),
    _without("K09", "credit survives other entries", Backpressure, "note_stored", "self.revoke_credit()"),
    _without(
        "K10",
        "credit survives other records",
        Bookie,
        "_journal",
        "self.backpressure.revoke_credit()",
        "pass",
    ),
    _without(
        "K11",
        "used credit is not charged",
        Backpressure,
        "revoke_credit",
        "if directory in self._allowed_bytes",
        "if False",
    ),
    _without("K12", "credit passes a due flush", Backpressure, "grant_credit", " cache_bytes,"),
    _without(
        "K13",
        "credit passes the journal's limit",
        Backpressure,
        "grant_credit",
        "room_bytes, free_bytes",
        "room_bytes, room_bytes",
    ),
    _without("K14", "credit passes the allowance", Backpressure, "grant_credit", ", allowed_bytes)", ")"),
    _without("K15", "credit hides reads from the coalescer", add_intake, "receive_adds", " and not is_seen"),
    _without("K16", "credit on a read-only bookie", add_intake, "_first_ledger", "not bookie.read_only and "),
    _without(
        "K17", "credit on a full disk", add_intake, "_first_ledger", " and ledger.directory.accepts_adds"
    ),
    _without(
        "K18",
        "credit on a fenced ledger",
        add_intake,
        "_first_ledger",
        "ledger.ready_for(master_key)",
        "master_key == ledger.master_key",
    ),
    _without(
        "F01",
        "a new recovery skips its check",
        ReadProcessor,
        "_continues_recovery",
        "entry_id != LAST_ENTRY",
        "True",
    ),
    _without("F02", "a later read does not fence", Bookie, "has_durable_fence", " or not descriptor.fenced"),
    _without(
        "F03",
        "a later read overtakes the sync",
        Bookie,
        "has_durable_fence",
        " or ledger_id in self._fencing",
    ),
    _without(
        "F04", "a later read needs no key", Bookie, "has_durable_fence", "descriptor.master_key", "master_key"
    ),
    _without(
        "F05",
        "a later read overtakes the check",
        RecoveryCheck,
        "is_settled",
        "ledger_id not in self._waiting and ",
    ),
    _without(
        "F06",
        "a later read ignores a failed check",
        RecoveryCheck,
        "is_settled",
        " and ledger_id not in self._errors",
    ),
    _without(
        "F07", "a later read ignores a hand-off", LifeCycles, "may_recover", "Request.FENCE", "Request.READ"
    ),
    _without(
        "F08", "a later read returns a leftover", LifeCycles, "may_recover", "Request.RECOVER", "Request.READ"
    ),
    _without(
        "F09",
        "a lost entry is denied",
        reads,
        "_is_beyond_end",
        " and not descriptor.directory.corruption.unrepaired",
    ),
    _without("F10", "the highest entry is denied", reads, "_is_beyond_end", "entry_id > ", "entry_id >= "),
]
