"""The base of the policies that spread the replicas of each entry over racks, regions or zones.

A *location* is the network location of a bookie, such as `/region/rack`. Its *domain* is the part over which
replicas are spread. A *rule* is a condition on the locations of a write quorum. Each policy has a list of
rules, strictest first, and an ensemble satisfies the first one that the available bookies allow.

Upstream chooses bookies greedily, so it may fail although an ensemble exists. This search backtracks, up to a
limit.
"""

import abc
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from itertools import repeat
from operator import or_
from typing import NamedTuple

from bkctl.errors import NotEnoughBookiesError
from bkctl.placement.hosts import Hosts
from bkctl.placement.policy import Cluster, PlacementPolicy, Quorums, describe_shortage
from bkctl.placement.quorums import windows
from bkctl.types import BookieId, BookieIndex

Rule = Callable[[Sequence[str], int], bool]
"""Returns whether a partially chosen write quorum can still satisfy the rule.

The arguments are the locations of the chosen members and the number of members still to choose.
"""

_STEPS_MAX = 1_000  # per search; a successful one usually takes about one step per member


class SpreadPolicy(PlacementPolicy):
    """A rule-based placement policy. Subclasses provide the rules, and may redefine domains."""

    @abc.abstractmethod
    def rules(self, quorums: Quorums) -> Iterable[Rule]:
        """Return at least one rule for the write quorums, strictest first."""

    def check(self, quorums: Quorums) -> None:
        """Raise IncorrectParameterError if the policy does not support these quorum sizes."""

    def domain(self, location: str) -> str:
        """Return the part of a location over which replicas are spread."""
        return location

    def is_usable(self, location: str) -> bool:
        """Return whether bookies in this location may be chosen."""
        return True

    def first_location(self, cluster: Cluster) -> str:
        """Return the preferred location of the first member, or "" for no preference."""
        return ""

    def pools(self, cluster: Cluster) -> Iterator[dict[str, list[BookieId]]]:
        """Yield pools of candidates, grouped by location. They are tried in order until one succeeds."""
        yield self._by_location(cluster, cluster.writable)

    def new_ensemble(self, cluster: Cluster, quorums: Quorums) -> tuple[BookieId, ...]:
        self.check(quorums)
        if (chosen := self._search(cluster, quorums, None)) is None:
            raise NotEnoughBookiesError(self._describe_failure(cluster, quorums))
        return chosen

    def ensemble_across_hosts(
        self, cluster: Cluster, quorums: Quorums, limit: int
    ) -> tuple[BookieId, ...] | None:
        return self._search(cluster, quorums, limit)

    def _search(self, cluster: Cluster, quorums: Quorums, limit: int | None) -> tuple[BookieId, ...] | None:
        rules, first = list(self.rules(quorums)), self.first_location(cluster)
        for pool in self.pools(cluster):
            for rule in rules:
                chosen = search_ensemble(pool, quorums, rule, cluster.hosts, limit, self.domain, first)
                if chosen is not None:
                    return chosen
        return None

    def replacement(
        self,
        cluster: Cluster,
        quorums: Quorums,
        ensemble: Sequence[BookieId],
        index: BookieIndex,
        exclude: Collection[BookieId],
    ) -> BookieId | None:
        locations = [self.location(cluster, bookie_id) for bookie_id in ensemble]
        others = {self.domain(location) for i, location in enumerate(locations) if i != index}
        lost = locations[index]

        def distance(location: str) -> int:
            if location == lost:
                return 0
            domain = self.domain(location)
            return 1 if domain == self.domain(lost) else 2 if domain not in others else 3

        taken = {*ensemble, *exclude}
        rules = list(self.rules(quorums))
        for pool in self.pools(cluster):
            free = {location: [b for b in there if b not in taken] for location, there in pool.items()}
            nearest = sorted((location for location, there in free.items() if there), key=distance)
            # Bookies may have moved since the ledger was created, so that some write quorums violate every
            # rule. If no location satisfies a rule, accept one that causes no new violation of the last rule.
            broken = [not kept for kept in _kept(locations, quorums, index, rules[-1])]
            for rule, excused in [*((rule, repeat(False)) for rule in rules), (rules[-1], broken)]:
                for location in nearest:
                    after = [*locations[:index], location, *locations[index + 1 :]]
                    if all(map(or_, _kept(after, quorums, index, rule), excused, strict=False)):
                        return free[location][0]
        return None

    def accepts(self, cluster: Cluster, bookie_id: BookieId) -> bool:
        return self.is_usable(self.location(cluster, bookie_id))

    def is_near(self, cluster: Cluster, bookie_id: BookieId) -> bool:
        own = self.domain(cluster.own)
        return bool(own) and own == self.domain(self.location(cluster, bookie_id))

    def _by_location(self, cluster: Cluster, bookies: Iterable[BookieId]) -> dict[str, list[BookieId]]:
        pool: dict[str, list[BookieId]] = {}
        for bookie_id in dict.fromkeys(bookies):
            location = self.location(cluster, bookie_id)
            if self.is_usable(location):
                pool.setdefault(location, []).append(bookie_id)
        return pool

    def _describe_failure(self, cluster: Cluster, quorums: Quorums) -> str:
        there = Counter(self.location(cluster, bookie_id) for bookie_id in set(cluster.writable))
        if there.total() < quorums.ensemble_size:
            return describe_shortage(quorums.ensemble_size, there.total())
        places = ", ".join(f"{location} has {count}" for location, count in sorted(there.items())[:10])
        return (
            f"no {quorums.ensemble_size} writable bookies satisfy the placement policy"
            f" for a write quorum of {quorums.write_quorum_size}: {places}"
        )


def distinct(count: int, domain: Callable[[str], str] = str) -> Rule:
    """Return the rule that every write quorum spans at least `count` domains."""

    def rule(locations: Sequence[str], free: int) -> bool:
        return len(set(map(domain, locations))) + free >= count

    return rule


def _kept(locations: Sequence[str], quorums: Quorums, index: int, rule: Rule) -> Iterator[bool]:
    """Yield, for each write quorum that includes `index`, whether it can still satisfy the rule.

    `locations` holds the locations of the members chosen so far.
    """
    for window in windows(quorums.ensemble_size, quorums.write_quorum_size, index):
        known = [locations[i] for i in window if i < len(locations)]
        yield rule(known, len(window) - len(known))


class _Site(NamedTuple):
    """A group of candidates that are interchangeable in a search. `host` is "" if hosts are ignored."""

    location: str
    host: str


def search_ensemble(
    pool: Mapping[str, Sequence[BookieId]],
    quorums: Quorums,
    rule: Rule,
    hosts: Hosts,
    limit: int | None,
    domain: Callable[[str], str] = str,
    first: str = "",
) -> tuple[BookieId, ...] | None:
    """Choose an ensemble from the bookies of each location, or return None if the search finds none.

    The least used domains are tried first, and within them the least used locations and hosts. The first
    member prefers the location `first`. `limit` is as in `Hosts`, or None to ignore the hosts.
    """
    sites: dict[_Site, list[BookieId]] = {}
    for location, there in pool.items():
        for bookie_id in there:
            sites.setdefault(_Site(location, hosts.name(bookie_id) if limit else ""), []).append(bookie_id)
    left = {site: len(there) for site, there in sites.items()}
    if sum(left.values()) < quorums.ensemble_size:
        return None
    used: Counter[str] = Counter()  # domains and locations
    used_hosts: Counter[str] = Counter()
    chosen: list[_Site] = []

    def count(site: _Site, by: int) -> None:
        left[site] -= by
        used[site.location] += by
        used_hosts[site.host] += by
        if domain(site.location) != site.location:
            used[domain(site.location)] += by

    def fits(site: _Site) -> bool:
        if not limit or used_hosts[site.host] < (capacity := hosts.capacity(site.host, limit)):
            return True
        return all(
            sum(i < len(chosen) and chosen[i].host == site.host for i in window) < capacity
            for window in windows(quorums.ensemble_size, quorums.write_quorum_size, len(chosen))
        )

    def candidates() -> Iterator[_Site]:
        free = [site for site, count in left.items() if count and fits(site)]
        if not chosen:
            return iter(sorted(free, key=lambda site: site.location != first))
        return iter(
            sorted(free, key=lambda s: (used[domain(s.location)], used[s.location], used_hosts[s.host]))
        )

    trials = [candidates()]
    for _ in range(_STEPS_MAX + quorums.ensemble_size):
        site = next(trials[-1], None)
        if site is None:
            trials.pop()
            if not chosen:
                return None
            count(chosen.pop(), -1)
            continue
        chosen.append(site)
        if not all(_kept([each.location for each in chosen], quorums, len(chosen) - 1, rule)):
            chosen.pop()
            continue
        count(site, 1)
        if len(chosen) == quorums.ensemble_size:
            bookies = {each: iter(sites[each]) for each in chosen}
            return tuple(next(bookies[each]) for each in chosen)
        trials.append(candidates())
    return None
