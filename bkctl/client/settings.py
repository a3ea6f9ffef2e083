"""The settings of a client, other than the metadata service URI."""

import math
from dataclasses import dataclass, field, fields

from bkctl.client.arguments import (
    NON_NEGATIVE,
    NON_NEGATIVE_INT,
    POSITIVE,
    POSITIVE_INT,
    TEXT,
    check_fields,
    list_of,
    number,
    one_of,
    optional,
    unless_empty,
    whole_limit,
)
from bkctl.config.security import AccessSettings
from bkctl.formats.frame import FRAME_BYTES_MAX
from bkctl.placement.settings import RACK_AWARE, policy_of
from bkctl.quorum.recovery import WINDOW_ENTRIES
from bkctl.security.credentials import parse_proxy

_MIB = 1024 * 1024
_FINITE = ("recovery_window_entries", "session_timeout_ms")
_DISABLED_BY_ZERO = (
    "add_quorum_timeout_ms",
    "close_linger_ms",
    "copies_linger_ms",
    "explicit_lac_interval_ms",
    "open_timeout_ms",
    "quarantine_ms",
    "slow_bookie_ms",
    "tls_refresh_s",
    "weight_multiple_max",
)
# An Apache BookKeeper bookie queues 10,000 adds per thread from all clients (maxPendingAddRequestsPerThread)
# and rejects further ones. After a stall or an ensemble change, all outstanding adds arrive at once.
_OUTSTANDING_ENTRIES = 5_000


class _AnyCluster(str):
    """The default of `instance_id`. It equals "", but differs from a caller's empty string by identity."""

    def __reduce__(self) -> str:
        return "_ANY_CLUSTER"  # so that copies and pickles of the settings keep this object


_ANY_CLUSTER = _AnyCluster()


@dataclass(frozen=True, slots=True)
class ClientSettings(AccessSettings):
    """The settings of a client. Pass them as keyword arguments to `BookKeeper.connect`.

    Durations are in milliseconds. A name in parentheses is the corresponding key of Apache BookKeeper's
    client configuration. The TLS and authentication settings are inherited from `AccessSettings`.

    Raises:
        BadInputError: A value is out of range, or the placement settings are invalid.
    """

    session_timeout_ms: int = 10_000
    """The timeout of the metadata store session (zkTimeout)."""
    open_timeout_ms: int = 60_000
    """How long to wait for an unavailable metadata store.

    It applies when a ledger is created, opened, closed, recovered or deleted. 0 waits indefinitely, as Apache
    BookKeeper does. For adds, see `add_quorum_timeout_ms`.
    """
    connect_timeout_ms: int = 10_000
    """The timeout for connecting to a bookie (clientConnectTimeoutMillis)."""
    add_timeout_ms: int = 5_000
    """A bookie that does not respond to an add within this time is replaced (addEntryTimeoutSec).

    The time in which the add waits in the client, or for a narrow link, does not count.
    """
    read_timeout_ms: int = 5_000
    """The timeout for one bookie's response to a read (readEntryTimeoutSec).

    It is extended while this response or earlier ones are still arriving.
    """
    speculative_read_timeout_ms: int = 2_000
    """The delay before a slow read is also sent to another replica (speculativeReadTimeout)."""
    parallel_reads: bool = False
    """Read from all replicas at once and use the fastest response. This multiplies the bookies' load."""
    close_linger_ms: int = 1_000
    """How long closing a ledger waits for the replicas beyond the ack quorum, unless the link delays them."""
    copies_linger_ms: int = 3_000
    """How long closing the client may spend sending missing replicas to bookies."""
    explicit_lac_interval_ms: int = 1_000
    """The time within which an idle writer sends its last add confirmed to the bookies (explicitLacInterval).

    0 disables explicit LAC updates, so that readers cannot tell an idle writer from a dead one.
    """
    quarantine_ms: int = 60_000
    """How long a bookie that failed is used only as a last resort."""
    add_quorum_timeout_ms: int = 0
    """An add that is not acknowledged within this time fails and ends its writer.

    0 disables the timeout (addEntryQuorumTimeoutSec).
    """
    delay_ensemble_change: bool = False
    """Replace a failed bookie only if an entry cannot reach its ack quorum otherwise (delayEnsembleChange).
    """
    ensemble_changes_max: int | None = None
    """The maximum number of ensemble changes per writer, or None for no limit (maxNumEnsembleChanges)."""
    recovery_window_entries: int = WINDOW_ENTRIES
    """The maximum number of entries that a recovery reads ahead (recoveryReadBatchSize)."""
    frame_bytes_max: int = FRAME_BYTES_MAX
    """The maximum size of a request, which should match the bookies' setting (nettyMaxFrameSizeBytes)."""
    outstanding_entries_max: int = _OUTSTANDING_ENTRIES
    """The maximum number of outstanding adds per writer.

    At the limit, `add` waits and `append` raises TooManyRequestsError. Apache BookKeeper's bookies reject
    adds that exceed their queue.
    """
    outstanding_bytes_max: int = 64 * _MIB
    """The maximum size of the outstanding adds per writer. It acts like `outstanding_entries_max`."""
    lagging_bytes_max: int = 64 * _MIB
    """The maximum number of unsent bytes for one slow bookie. Beyond it, the writer waits."""
    read_batch_entries: int = 1000
    """The maximum number of entries in one batch of reads."""
    read_batch_bytes: int = 1 * _MIB
    """The average size of a batch of reads. A batch of one entry may be larger."""
    read_ahead_batches: int = 4
    """The number of batches that are read ahead while iterating over entries.

    Fewer are read on a narrow link, and up to eight times as many if responses take 10 ms or more. Each batch
    accounts for at most five times `read_batch_bytes` of memory and one further entry, and the reader holds
    up to two more entries.
    """

    placement_policy: str = RACK_AWARE
    """The ensemble placement policy (ensemblePlacementPolicy).

    Use `random`, `rack-aware`, `region-aware`, `zone-aware`, `local-node`, or the name of the Java class. If
    no racks are known, `rack-aware` chooses any bookies.
    """
    min_racks: int = 2
    """The number of racks that each write quorum spans, if that many exist (minNumRacksPerWriteQuorum)."""
    enforce_min_racks: bool = False
    """Fail instead of using fewer than `min_racks` racks (enforceMinNumRacksPerWriteQuorum)."""
    regions_to_write: str = ""
    """For `region-aware`: the regions to write to, separated by `;` (reppRegionsToWrite).

    Every ack quorum then spans `min_regions` regions.
    """
    min_regions: int = 2
    """The number of regions per ack quorum, with `regions_to_write` (reppMinimumRegionsForDurability)."""
    min_zones: int = 2
    """For `zone-aware`: the minimum number of zones per write quorum (minNumZonesPerWriteQuorum)."""
    desired_zones: int = 3
    """For `zone-aware`: the preferred number of zones per write quorum (desiredNumZonesPerWriteQuorum)."""
    strict_zones: bool = True
    """If false, `zone-aware` chooses any bookies (enforceStrictZoneawarePlacement)."""
    bookie_id: str = ""
    """For `local-node`: the bookie that stores all ledgers (bookieId)."""
    weighted_by_disk: bool = False
    """Choose bookies in proportion to their usable space (diskWeightBasedPlacementEnabled)."""
    weight_multiple_max: int = 3
    """The maximum weight of a bookie, as a multiple of the median.

    0 means no limit (bookieMaxMultipleForWeightBasedPlacement).
    """
    free_disk_interval_ms: int = 86_400_000
    """How often the free disk space of the bookies is refreshed (getBookieInfoIntervalSeconds)."""
    rack_script: str = ""
    """A program that prints a location for each IP address argument (networkTopologyScriptFileName).

    If neither this nor `rack_file` is set, racks come from Pulsar's mapping in the metadata store.
    """
    rack_script_args_max: int = 100
    """The maximum number of addresses per invocation of the script (networkTopologyScriptNumberArgs)."""
    rack_file: str = ""
    """A JSON file in the format of Pulsar's rack mapping."""
    own_location: str = ""
    """The client's location, as `/rack` or `/region/rack`.

    The first replica is placed there, and reads prefer it. If empty, the location of this machine is looked
    up like that of a bookie.
    """
    ignore_own_location: bool = False
    """Ignore the client's location for placement and reads (ignoreLocalNodeInPlacementPolicy)."""
    isolation_groups: tuple[str, ...] = ()
    """The groups of Pulsar's rack mapping for ledgers whose metadata names none (isolationBookieGroups).

    If empty, any bookie may be used. Like every list here, it can also be a string with commas.
    """
    secondary_isolation_groups: tuple[str, ...] = ()
    """The groups to use when those have too few writable bookies (secondaryIsolationBookieGroups)."""
    allow_shared_hosts: bool = False
    """For development: ignore which bookies share a host (bkctl.allowSharedHosts)."""
    slow_bookie_ms: int = field(default=20, kw_only=True)  # so that no released argument moves
    """A bookie that keeps delaying adds this long, and four times as long as its peers, is replaced.

    0 disables this, and so do `delay_ensemble_change` and `ensemble_changes_max`.
    """
    instance_id: str = field(default=_ANY_CLUSTER, kw_only=True)
    """The instance id of the intended cluster. Connecting to another one raises `WrongClusterError`.

    An empty string, as from an unset variable, is rejected. To accept any cluster, leave it out or pass None.
    """

    def __post_init__(self) -> None:
        check_fields(self, **_RULES)
        policy_of(self)
        parse_proxy(self.proxy_url)

    @property
    def store_patience_ms(self) -> int | None:
        """How long to wait for an unavailable metadata store: `open_timeout_ms`, or None for no limit."""
        return self.open_timeout_ms or None


@dataclass(frozen=True, slots=True)
class UnplaceableSettings(ClientSettings):
    """The settings of a client whose configured placement cannot be honoured. It chooses no bookies."""

    reason: str = ""


def _split(text: str) -> list[str]:
    """Split a list setting at commas, as in a configuration file."""
    return list(filter(None, map(str.strip, text.split(","))))


_LIMIT = POSITIVE.then(whole_limit)
_LIMIT_OR_ZERO = NON_NEGATIVE.then(whole_limit)
_NAMES = optional(one_of(TEXT.then(_split), list_of(TEXT)).then(tuple), ())
_RULES = {
    **{each.name: _LIMIT for each in fields(ClientSettings) if each.type is int},
    **{each.name: _NAMES for each in fields(ClientSettings) if isinstance(each.default, tuple)},
    **dict.fromkeys(_DISABLED_BY_ZERO, optional(_LIMIT_OR_ZERO, 0)),
    **dict.fromkeys(("min_racks", "min_regions"), NON_NEGATIVE_INT),
    **dict.fromkeys(("min_zones", "desired_zones"), POSITIVE_INT),
    **dict.fromkeys(
        _FINITE, number("a finite positive number", lambda n: 0 < n < math.inf).then(whole_limit)
    ),
    "ensemble_changes_max": optional(_LIMIT_OR_ZERO),
    "instance_id": unless_empty(TEXT, _ANY_CLUSTER),
}
