"""Plans the replica moves that make an ensemble adhere to its placement policy.

Source: upstream replaceToAdherePlacementPolicy. Differences: this works for every policy, and replicas on
read-only bookies count too.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial

from bkctl.placement.policy import Cluster, PlacementPolicy, Quorums
from bkctl.placement.quorums import write_quorums
from bkctl.types import BookieId, BookieIndex


@dataclass(frozen=True, slots=True)
class _OneQuorum:
    """Quorum sizes for assessing a single write quorum as if it were the whole ensemble."""

    write_quorum_size: int
    ack_quorum_size: int

    @property
    def ensemble_size(self) -> int:
        return self.write_quorum_size


def is_spread(
    policy: PlacementPolicy, cluster: Cluster, quorums: Quorums, ensemble: Sequence[BookieId]
) -> bool:
    """Return whether the replicas can stay where they are, whether or not their bookies are writable."""
    is_crowded = cluster.hosts.excess(ensemble, quorums.write_quorum_size)
    return not is_crowded and policy.is_spread(_with(cluster, ensemble), quorums, ensemble)


def plan_moves(
    policy: PlacementPolicy, cluster: Cluster, quorums: Quorums, ensemble: Sequence[BookieId]
) -> dict[BookieIndex, BookieId]:
    """Return the replacement for each position that should move, in an order where each step helps.

    The result is empty if the ensemble adheres to the policy, or if no writable bookie improves it.
    """
    members, found = list(ensemble), dict[BookieIndex, BookieId]()
    judged = _with(cluster, ensemble)
    violation = partial(_violation, policy, judged, quorums)
    hosts = cluster.hosts
    while not is_spread(policy, judged, quorums, members):
        taken, only_hosts = {*ensemble, *members}, policy.is_spread(judged, quorums, members)
        used = set(map(hosts.name, members))
        # Each location offers its first spare bookie on each used host, and one on any other host.
        spare = dict[tuple[str, str], BookieId]()
        for bookie_id in cluster.writable:
            if bookie_id not in taken and (not only_hosts or policy.accepts(cluster, bookie_id)):
                host = hosts.name(bookie_id)
                spare.setdefault(
                    (policy.location(cluster, bookie_id), host if host in used else ""), bookie_id
                )
        steps = [
            (BookieIndex(index), bookie_id, [*members[:index], bookie_id, *members[index + 1 :]])
            for index in range(len(members))
            if index not in found
            for bookie_id in spare.values()
            if hosts.may_move(members, quorums.write_quorum_size, index, bookie_id)
        ]
        best = min(steps, key=lambda step: violation(step[2]), default=None)
        if best is None or violation(best[2]) >= violation(members):
            break
        found[best[0]], members = best[1], best[2]
    return found


def equivalent_targets(policy: PlacementPolicy, cluster: Cluster, target: BookieId) -> tuple[BookieId, ...]:
    """Return the other writable bookies that improve any ensemble as much as `target` does."""
    location, hosts = policy.location(cluster, target), cluster.hosts
    return tuple(
        b
        for b in cluster.writable
        if b != target
        and policy.location(cluster, b) == location
        and policy.accepts(cluster, b)
        and hosts.names.get(b) in (None, hosts.name(target))
    )


def _with(cluster: Cluster, ensemble: Sequence[BookieId]) -> Cluster:
    return replace(cluster, writable=[*cluster.writable, *ensemble])


def _violation(
    policy: PlacementPolicy, cluster: Cluster, quorums: Quorums, ensemble: Sequence[BookieId]
) -> tuple[int, int, int]:
    """Score an ensemble by its violations of the policy, and then by shared hosts. Lower is better."""
    alone = _OneQuorum(quorums.write_quorum_size, quorums.ack_quorum_size)
    count = closeness = 0
    for members in write_quorums(ensemble, quorums.write_quorum_size):
        if not policy.is_spread(cluster, alone, members):
            places = {policy.location(cluster, bookie_id) for bookie_id in members}
            count += 1
            closeness -= len(places) + len({place.split("/")[1] for place in places})
    return count, closeness, cluster.hosts.excess(ensemble, quorums.write_quorum_size)
