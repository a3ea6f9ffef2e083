"""Applies a placement policy, and uses quarantined bookies only if there are too few others.

The policy first chooses as if no bookies shared a host. Only if that puts several replicas of an entry on one
host does a search for a better choice follow. Inferred hosts therefore never make a choice fail.

Source: upstream BookieWatcherImpl, EnsembleUtils.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace
from operator import ge

from bkctl.errors import NotEnoughBookiesError
from bkctl.placement.default import DefaultPolicy
from bkctl.placement.hosts import Hosts
from bkctl.placement.policy import Cluster, PlacementPolicy, Quorums
from bkctl.types import BookieId, BookieIndex


def choose_ensemble(
    policy: PlacementPolicy, cluster: Cluster, quorums: Quorums, avoid: Collection[BookieId] = ()
) -> tuple[BookieId, ...]:
    """Choose the ensemble of a new ledger. Raises NotEnoughBookiesError or IncorrectParameterError."""
    healthy, with_avoided = _healthy_first(cluster, avoid)
    try:
        return _ensemble(policy, healthy, quorums)
    except NotEnoughBookiesError:
        return _ensemble(policy, with_avoided, quorums)


def hosts_suffice(hosts: Hosts, writable: Iterable[BookieId], quorums: Quorums) -> bool:
    """Return whether the writable bookies can form an ensemble that the declared hosts allow."""
    cluster = Cluster(sorted(set(writable)), hosts=hosts)
    if not hosts.declared:
        return len(cluster.writable) >= quorums.ensemble_size
    return DefaultPolicy().ensemble_across_hosts(cluster, quorums, quorums.write_quorum_size) is not None


def choose_replacements(
    policy: PlacementPolicy,
    cluster: Cluster,
    quorums: Quorums,
    ensemble: Sequence[BookieId],
    indexes: Iterable[BookieIndex],
    exclude: Collection[BookieId],
    avoid: Collection[BookieId] = (),
) -> dict[BookieIndex, BookieId]:
    """Choose replacements for as many of the positions as possible, starting with the lowest."""
    healthy, with_avoided = _healthy_first(cluster, avoid)
    members, chosen = list(ensemble), dict[BookieIndex, BookieId]()
    taken = {*exclude, *ensemble}
    for index in sorted(indexes):
        found = _replacement(policy, healthy, quorums, members, index, taken) or _replacement(
            policy, with_avoided, quorums, members, index, taken
        )
        if found is not None:
            members[index] = chosen[index] = found
            taken.add(found)
    return chosen


def choose_equivalent(
    policy: PlacementPolicy,
    cluster: Cluster,
    quorums: Quorums,
    ensemble: Sequence[BookieId],
    index: BookieIndex,
) -> BookieId | None:
    """Choose a replacement for a working bookie, or return None if it would make the placement worse."""
    found = _replacement(policy, cluster, quorums, ensemble, index, ensemble)
    if found is None:
        return None
    changed, size = [*ensemble[:index], found, *ensemble[index + 1 :]], quorums.write_quorum_size
    if cluster.hosts.excess(changed, size) > cluster.hosts.excess(ensemble, size):
        return None
    return found if _adheres_as_well(policy, cluster, quorums, changed, ensemble) else None


def _ensemble(policy: PlacementPolicy, cluster: Cluster, quorums: Quorums) -> tuple[BookieId, ...]:
    hosts, size = cluster.hosts, quorums.write_quorum_size
    first = policy.new_ensemble(cluster, quorums)
    for limit in range(1, size + 1):
        if not hosts.excess(first, size, limit):
            return first
        if hosts.replicas_max(cluster.writable, limit) < size:
            continue
        found = policy.ensemble_across_hosts(cluster, quorums, limit)
        if found is not None and (limit == size or _adheres_as_well(policy, cluster, quorums, found, first)):
            return found
    writable = set(cluster.writable)
    raise NotEnoughBookiesError(
        f"no ensemble of {quorums.ensemble_size} keeps the {size} replicas of each entry on different hosts:"
        f" the {len(writable)} eligible bookies are on {len(set(map(hosts.name, writable)))} of them; add a"
        " host, lower the quorum sizes, or set bkctl.allowSharedHosts=true in the client file for development"
    )


def _replacement(
    policy: PlacementPolicy,
    cluster: Cluster,
    quorums: Quorums,
    ensemble: Sequence[BookieId],
    index: BookieIndex,
    taken: Collection[BookieId],
) -> BookieId | None:
    hosts, size = cluster.hosts, quorums.write_quorum_size
    first = policy.replacement(cluster, quorums, ensemble, index, taken)
    if first is None:
        return None
    for limit in range(1, size + 1):
        if hosts.admits(ensemble, size, index, first, limit):
            return first
        crowded = [b for b in cluster.writable if not hosts.admits(ensemble, size, index, b, limit)]
        found = policy.replacement(cluster, quorums, ensemble, index, {*taken, *crowded})
        if found is not None:
            one, other = ([*ensemble[:index], b, *ensemble[index + 1 :]] for b in (found, first))
            if limit == size or _adheres_as_well(policy, cluster, quorums, one, other):
                return found
    return None


def _adheres_as_well(
    policy: PlacementPolicy,
    cluster: Cluster,
    quorums: Quorums,
    one: Sequence[BookieId],
    other: Sequence[BookieId],
) -> bool:
    """Return whether `one` is no worse than `other`, because the policy outranks the inferred hosts."""
    view = replace(cluster, writable=[*cluster.writable, *one, *other])  # a member may be down

    def merits(ensemble: Sequence[BookieId]) -> tuple[int, ...]:
        accepted = sum(policy.accepts(view, bookie_id) for bookie_id in ensemble)
        return policy.is_spread(view, quorums, ensemble), policy.adherence(view, quorums, ensemble), accepted

    return all(map(ge, merits(one), merits(other), strict=True))


def _healthy_first(cluster: Cluster, avoid: Collection[BookieId]) -> tuple[Cluster, Cluster]:
    healthy = [bookie_id for bookie_id in cluster.writable if bookie_id not in avoid]
    rest = [bookie_id for bookie_id in cluster.writable if bookie_id in avoid]
    return replace(cluster, writable=healthy), replace(cluster, writable=healthy + rest)
