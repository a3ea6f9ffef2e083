"""Restores the nodes of a stream, together with its ledgers.

Invariants:

1. A stream and its ledgers return together or not at all. Ledgers come first, so that no segment refers to a
   missing ledger.
2. The versions of the counters fence old writers (see streams.transactions), so a stream that returns has
   higher ones than it ever had.
3. The node `version` is created last. Without it no writer can open the stream, and a repeated restore knows
   that the previous one was interrupted.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import chain, pairwise

from bkctl.client.bookkeeper import BookKeeper
from bkctl.formats.ledger_metadata import is_same_ledger
from bkctl.formats.log_segment import Truncation
from bkctl.inspection.survey_batch import LEDGERS_AT_ONCE
from bkctl.metadata.api import CreateOp, DeleteOp, MetadataTree, Node, Op, SetOp
from bkctl.metadata.drivers.validation import ancestors
from bkctl.metadata.recreation import commit, create_parent, stream_history, version_bumps
from bkctl.operations.metadata.changes import NodeState
from bkctl.operations.metadata.steps import (
    CHANGED_SINCE,
    CONFLICTS,
    RestoreStep,
    read_current_node,
    restore_node,
    roll_back_ledger,
    try_decode_ledger,
)
from bkctl.runtime.tasks import map_concurrently
from bkctl.streams.discovery import binding_in, read_stream
from bkctl.streams.owners import segments_in

_COUNTERS = ("allocation", "ledgers", "maxtxid")


def counter_paths(home: str) -> list[str]:
    return [f"{home}/{name}" for name in _COUNTERS]


def data_of(nodes: Mapping[str, Node]) -> dict[str, bytes]:
    return {path: node.data for path, node in nodes.items()}


async def namespace_of(tree: MetadataTree, root: str, home: str) -> str | None:
    """Return the namespace that contains a stream, or None if it is not bound to the cluster at `root`."""
    paths = ancestors(home)[::-1]
    for path, node in zip(paths, await tree.get_many(paths), strict=True):
        if node is not None and (binding := binding_in(node.data)):
            return path if binding.ledgers_path.rstrip("/") == root else None
    return None


async def restore_stream_nodes(
    client: BookKeeper,
    home: str,
    current: Mapping[str, Node],
    nodes: Sequence[RestoreStep],
    ledgers: Sequence[RestoreStep],
    *,
    apply: bool,
) -> list[RestoreStep]:
    """Restore `nodes` of the stream at `home`, which now consists of `current`, and their `ledgers`."""
    store = client.metadata
    ledgers = await _restore_ledgers(client, ledgers, apply=False)
    steps = [*ledgers, *nodes]
    if not any(step.wanted for step in steps):
        return steps
    restored = {step.path: step.data for step in nodes if step.wanted}
    wanted = data_of(current) | restored
    if refused := _block_steps(steps, _find_inconsistency(home, wanted, restored)):
        return refused
    if not apply:
        return steps
    ledgers = await _restore_ledgers(client, ledgers, apply=True)
    # Checking the bookies takes time, and a truncation recreates segments at version 0, which a
    # compare-and-set cannot detect. So the stream is read again.
    latest = await read_stream(store.tree, home)
    wanted = data_of(latest) | restored
    changed = any(_value(latest.get(step.path)) != _value(current.get(step.path)) for step in nodes)
    conflict = CHANGED_SINCE if changed else _find_inconsistency(home, wanted, restored)
    if conflict is None and not any(step.obstacle for step in ledgers):
        versions, recorded = {step.path: step.version for step in nodes}, nodes[0].recorded
        try:
            await write_stream(store.tree, store.root, home, latest, wanted, versions, recorded=recorded)
            return [*ledgers, *nodes]
        except CONFLICTS:
            conflict = CHANGED_SINCE
    # A large stream takes several transactions, so some of its segments may exist by now.
    paths = {segment.ledger_id: path for path, segment in segments_in(wanted)}

    async def roll_back(step: RestoreStep) -> RestoreStep:
        if step.ledger_id not in paths or await store.tree.exists(paths[step.ledger_id]) is None:
            return await roll_back_ledger(store, step)
        return step

    ledgers = await map_concurrently(roll_back, ledgers, LEDGERS_AT_ONCE, finish_started=True)
    return _block_steps([*ledgers, *nodes], conflict)


def _value(node: Node | None) -> tuple[bytes, int] | None:
    return None if node is None else (node.data, node.stat.version)


async def _restore_ledgers(
    client: BookKeeper, steps: Sequence[RestoreStep], *, apply: bool
) -> list[RestoreStep]:
    async def one(step: RestoreStep) -> RestoreStep:
        node = await read_current_node(client.metadata, step.subject, step.path)
        if node is None:
            return await restore_node(client, step, None, apply=apply) if step.wanted else step
        if not _is_same_ledger(node.data, step.data):
            return replace(step, obstacle="another ledger has its id now")
        return replace(step, now=NodeState.AS_BEFORE, obstacle=None)  # it may have been re-replicated since

    return await map_concurrently(one, steps, LEDGERS_AT_ONCE, finish_started=True)


def _is_same_ledger(found: bytes, saved: bytes) -> bool:
    one, other = try_decode_ledger(found), try_decode_ledger(saved)
    return found == saved if one is None or other is None else is_same_ledger(one, other)


def _block_steps(steps: Sequence[RestoreStep], reason: str | None) -> list[RestoreStep]:
    """Give every step an obstacle if there is a `reason`, or if one of them has one; else return nothing."""
    blocking = next((step for step in steps if step.obstacle), None)
    if blocking is not None:
        what = f"ledger {blocking.ledger_id}" if blocking.subject.kind == "ledger" else blocking.path
        reason = f"a stream is restored only as a whole, and {what} cannot be restored"
    if reason is None:
        return []
    return [step if step.obstacle else replace(step, obstacle=reason, lacking=()) for step in steps]


def _find_inconsistency(home: str, wanted: Mapping[str, bytes], restored: Mapping[str, bytes]) -> str | None:
    """Explain why the `restored` nodes do not fit the rest of the stream, or return None if they do."""
    if f"{home}/version" not in wanted:
        return "its stream was deleted since; restore the stream first"
    segments = sorted(segments_in(wanted), key=lambda found: found[1].number)
    for (path, segment), (next_path, following) in pairwise(segments):
        if (path in restored) == (next_path in restored) or not segment.number:  # version 1 has no numbers
            continue
        if following.number == segment.number:
            return f"the stream has another segment {segment.number} now"
        cut = segment.truncation is not Truncation.TRUNCATED and following.truncation is not Truncation.ACTIVE
        if cut or following.number > segment.number + 1:
            return f"records after segment {segment.number} would be missing; undo later truncations first"
    return None


async def write_stream(
    tree: MetadataTree,
    root: str,
    home: str,
    current: Mapping[str, Node],
    wanted: Mapping[str, bytes],
    versions: Mapping[str, int],
    *,
    recorded: bool = False,
) -> None:
    """Change the nodes below `home` from `current` to `wanted`, in one transaction if they fit.

    `versions` are those at which the counters were saved; `recorded` if that was at their deletion. Raises
    NodeExistsError, BadVersionError or NoNodeError if another client changes the stream meanwhile.
    """
    marker, counters = f"{home}/version", [path for path in counter_paths(home) if path in wanted]
    changed = {path for path, data in wanted.items() if path not in current or current[path].data != data}
    segments = {path for path in changed if path.startswith(f"{home}/ledgers/")}
    groups: list[Iterable[Sequence[Op]]] = []
    if await tree.exists(home) is None:
        await create_parent(tree, home)
        groups.append([[CreateOp(home)]])
    extra = sorted(current.keys() - wanted.keys(), reverse=True)
    groups.append([DeleteOp(path, current[path].stat.version)] for path in extra)
    plain = sorted(changed - segments - {marker, *(path for path in counters if path in current)})
    groups.append([_write(path, wanted[path], current.get(path))] for path in plain)
    if marker in changed or changed.intersection(counters):
        history = await stream_history(tree, root, home)
        await create_parent(tree, history.path)
        starts = {path: current[path].stat.version if path in current else 0 for path in counters}
        saved = max([*starts.values(), *(versions.get(path, 0) for path in counters)], default=0)
        version = history.next_version(saved, recorded=recorded)
        groups.append([[history.note(version, version)]])
        groups += [version_bumps(path, wanted[path], starts[path], version) for path in counters]
    groups.append(_segment_writes(current, wanted, segments))
    if marker in changed:
        groups.append([[_write(marker, wanted[marker], current.get(marker))]])
    await commit(tree, chain.from_iterable(groups))


def _write(path: str, data: bytes, node: Node | None) -> Op:
    return CreateOp(path, data) if node is None else SetOp(path, data, node.stat.version)


def _segment_writes(
    current: Mapping[str, Node], wanted: Mapping[str, bytes], paths: set[str]
) -> Iterator[list[Op]]:
    """Yield the newest first, so that between two transactions the stream looks truncated, without a gap."""
    numbers = {path: segment.number for path, segment in segments_in(wanted)}
    for path in sorted(paths, key=lambda path: (-numbers.get(path, 0), path)):
        # Java readers notice only nodes that are created or deleted.
        old: list[Op] = [DeleteOp(path, current[path].stat.version)] if path in current else []
        yield [*old, CreateOp(path, wanted[path])]
