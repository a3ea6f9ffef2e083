"""A second writer with the ledger's id, whose entries reach one bookie that has missed the rightful ones.

It also has the two parties that do not compare entries: the Java client's recovery and Apache bookies.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from bkctl.errors import BookKeeperError, LedgerFencedError
from bkctl.formats.entry import read_header
from bkctl.formats.entry_versions import is_intact_version_of
from bkctl.quorum.lac import NEGATIVE
from bkctl.quorum.pending import entries_in
from bkctl.quorum.recovery import LedgerRecovery, RecoveryState
from bkctl.server.admission.overwrite_check import CurrentLedger, confirmations_needed
from bkctl.types import BookieId, BookieIndex, EntryId, LedgerMetadata
from tests.support.inline_lookup import InlineLookup

if TYPE_CHECKING:
    from tests.sim.bookie_node import BookieNode
    from tests.sim.cluster import Cluster


class SimLookup(InlineLookup):
    """The I/O of one incarnation's overwrite check. An Apache bookie accepts every recovery add."""

    def __init__(self, node: "BookieNode") -> None:
        self._node = node
        self._incarnation = node.incarnation

    def read_store(self, _ledger_id: int, then: Callable[[CurrentLedger], None]) -> None:
        current = self._node.metadata.current
        then(CurrentLedger(None if current is None else current.value))

    def read_digest_type(self, ledger_id: int, then: Callable[[Any], None]) -> None:
        self.read_store(ledger_id, lambda current: then(current.metadata and current.metadata.digest_type))

    def confirm(
        self, metadata: LedgerMetadata, entry: bytes, then: Callable[[bool], None], *, recovery: bool
    ) -> None:
        node, cluster = self._node, self._node.cluster
        entry_id = EntryId(read_header(entry).entry_id)
        ensemble = metadata.segment_at(entry_id).ensemble
        holders = [cluster.bookies[ensemble[index]] for index in cluster.schedule.write_set(entry_id)]

        def respond() -> None:
            found = [
                each.durable_entry(node.ledger_id, entry_id)
                for each in holders
                if each.up and each is not node
            ]
            count = sum(
                isinstance(body, bytes) and bool(is_intact_version_of(body, entry, cluster.digester))
                for body in found
            )
            is_confirmed = count >= confirmations_needed(metadata, recovery=recovery)
            node.world.covered[f"conflict {'confirmed' if is_confirmed else 'rejected'}"] += 1
            if node.incarnation == self._incarnation:
                node.run(lambda: then(is_confirmed or (recovery and node not in holders)))

        if recovery and cluster.settings.apache_bookies:
            then(True)
        else:
            node.world.after(node.sync_delay(), respond)


class JavaRecovery(LedgerRecovery):
    """Rewrites the first response for each entry, and fails if a bookie rejects that as fenced."""

    def _freeze(self) -> Any:
        actions = super()._freeze()
        self._compared.record_last = lambda *_: []  # type: ignore[method-assign]
        self._compared.is_trusted = lambda _index: True  # type: ignore[method-assign, assignment]
        return actions

    def _restart_with_dispute(self) -> Any:
        return self._abort(LedgerFencedError("a bookie has another entry"))


class SecondWriter:
    """Adds entries to one bookie, and knows whether they may outlast the recovery.

    Attributes:
        payloads: Those that it has sent, by entry id.
        is_exposed: Whether the ledger's only recovery had the evidence, and could reach the bookie. No reader
            may then get one of these entries.
    """

    def __init__(self, cluster: "Cluster") -> None:
        self.payloads: dict[int, bytes] = {}
        self.is_exposed = False
        self._cluster = cluster
        self._bookie_id: BookieId | None = None
        self._recoverer: object = None
        self._may_hide = self._was_comparing = False

    def add(self, bookie_id: BookieId, count: int, *, confirms: bool) -> None:
        """Send a bookie its share of `count` entries. With `confirms`, other bookies acknowledge them."""
        cluster, metadata = self._cluster, self._cluster.oracle.latest
        node, ensemble = cluster.bookies[bookie_id], metadata.last_segment.ensemble
        if self.payloads or bookie_id not in ensemble or not node.up:
            return
        entry_ids = [*cluster.schedule.stored_on(BookieIndex(ensemble.index(bookie_id)), 0, count)]
        has_overlap = bool(entry_ids) and entry_ids[0] <= cluster.oracle.acked
        if not has_overlap and (confirms or cluster.settings.apache_bookies):
            return  # nothing could show which entries are the rightful ones
        self._bookie_id, self._may_hide = bookie_id, self._may_hide or not has_overlap
        cluster.world.log("second writer", f"adds {entry_ids} to {bookie_id}")
        cluster.world.covered["second writer"] += 1
        frames = []
        for entry_id in entry_ids:
            self.payloads[entry_id] = payload = b"the second writer's entry %04d" % entry_id
            lac, length = entry_id - 1 if confirms else -1, len(payload) * entry_id
            frames.append(cluster.digester.pack_block(cluster.ledger_id, entry_id, lac, length, [payload])[0])
        self._send(node, frames)

    def _send(self, node: "BookieNode", frames: list[bytes]) -> None:
        """Send the frames in blocks, until the write cache is nearly full, because no socket can pause."""
        directory, world = node.storage.directories[0], self._cluster.world
        count = max(1, directory.active.capacity // 1024)  # all in modes A and B
        block, rest = b"".join(frames[:count]), frames[count:]
        if not frames or not node.up or not directory.has_capacity(4 * len(block)):
            return

        def on_response(entry_id: int, error: BookKeeperError | None) -> None:
            if rest and error is None and entry_id == entries_in(block)[-1][0]:
                world.after(0, lambda: self._send(node, rest))

        node.run(lambda: node.add(block, on_response))

    def is_excused(self, entry_id: int, payload: bytes) -> bool:
        """Return whether this is one of its entries, and no recovery had to remove it."""
        return not self.is_exposed and self.payloads.get(entry_id) == payload

    def note_step(
        self, recoverer: object, machine: LedgerRecovery, before: Any, event: str, arguments: tuple[Any, ...]
    ) -> None:
        """Observe a transition of a recovery."""
        self._recoverer = self._recoverer or recoverer
        error = arguments[-1] if arguments else None
        has_failed = isinstance(error, BookKeeperError) and not isinstance(error, NEGATIVE)
        is_late = event == "_bypass_slow_sources" and self._was_comparing and not machine.comparisons
        self._was_comparing = bool(machine.comparisons)
        self._may_hide |= has_failed or is_late or recoverer is not self._recoverer
        self._may_hide |= isinstance(machine, JavaRecovery) or len(machine.metadata.segments) > 1
        is_rewriting = machine.entries_rewritten > 0 and machine._dispute is None
        self._may_hide |= is_rewriting and self._bookie_id not in machine.lac_by_bookie
        if event == "metadata_written" and before is RecoveryState.CLOSING:
            self.is_exposed = not self._may_hide and self._bookie_id in machine.lac_by_bookie
            self._cluster.world.covered["second writer exposed"] += self.is_exposed
            if self.is_exposed and self.payloads:  # the caller may read at once
                self._cluster.oracle.check_end()
