"""No request to the HTTP admin API changes more on a bkctl bookie than on an Apache bookie.

The Apache bookie is the oracle, so the table holds no expected result for a request. bkctl must make the same
changes, or reject the request and change nothing. If only bkctl accepts a value, because it is another
spelling of a valid one, it must make the changes that the Apache bookie makes for the valid spelling.
"""

import asyncio
import json
import re
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, replace
from itertools import product
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import Mock

import pytest

from bkctl.admin.http.autorecovery_routes import AutorecoveryRoutes
from bkctl.admin.http.bookie_routes import BookieRoutes
from bkctl.admin.http.cluster_routes import ClusterRoutes
from bkctl.admin.http.disk_routes import DiskRoutes
from bkctl.admin.http.ledger_routes import LedgerRoutes
from bkctl.client.bookkeeper import BookKeeper
from bkctl.types import Address, BookieId
from tests.interop.apache import SESSION_MS, Apache, JavaAutoRecovery, JavaBookie, running
from tests.interop.autorecovery import NO_CHECKS, REPAIR_S, SETTINGS
from tests.interop.bkctl_bookies import assert_no_traceback
from tests.interop.http_effects import (
    ALSO_STOPPED,
    CONFIG,
    DECOMMISSION,
    GC,
    INDEX,
    KEEPER,
    READ_ONLY,
    RECOVER,
    RESUME,
    SETTING,
    STOPPED,
    SUBJECT,
    SUSPEND,
    Given,
    ObservedBookie,
    Outcome,
    Request,
)
from tests.support.bookie_process import BookieProcess
from tests.support.polling import eventually_async
from tests.support.ports import free_port

pytestmark = pytest.mark.since("4.18.0")

METHODS = ("GET", "PUT", "POST", "DELETE", "PATCH")
VALUES = (False, "false", True, "true", None, "", "yes", 0, 1, ["true"], {})
BODIES = (None, " ", "{}", "[]", "null", "{")
QUERY_VALUES = ("", "true", "false", "TRUE", "null", "yes", "-1")


def _json(**fields: object) -> str:
    return json.dumps(fields)


@dataclass(frozen=True, slots=True)
class Route:
    """A changing route, from which `_requests` derives what is sent.

    Attributes:
        valid: A request with every field. It is also sent with each field omitted or changed.
        changes: Everything that the route's requests change on the bkctl bookie, taken together.
        states: Further states in which all requests are sent.
        others: Further requests, as the attributes in which they differ from `valid`.
    """

    valid: Request
    changes: Iterable[str]
    states: Iterable[Given] = ()
    others: Iterable[Mapping[str, Any]] = ()


_MOVES = (f"ledger on {STOPPED}", f"cookie {STOPPED}")
_PAUSES = ("isMajorGcSuspended", "isMinorGcSuspended")
_BOTH_STOPPED = Given.STOPPED_BOOKIE | Given.SECOND_STOPPED_BOOKIE
CHANGING = (
    Route(Request(CONFIG, _json(**{SETTING: "false"})), ()),
    Route(Request("bookie/expand_storage"), ()),
    Route(Request("bookie/sanity", method="GET"), ()),  # it deletes the ledger that it writes
    Route(
        Request("ledger/delete", query="ledger_id=<first>", method="DELETE", given=Given.LEDGERS),
        ["ledger first"],
        others=[{"query": "ledger_id=<first>&ledger_id=<second>"}, {"query": "ledger_id=<first>,<second>"}],
    ),
    Route(
        Request(GC, _json(forceMajor=False, forceMinor=True), given=Given.MOVED_REPLICA),
        ["majorCompactionCounter", "minorCompactionCounter"],
        others=[{"body": None, "given": Given.SUSPENDED}, {"body": "{}", "given": Given.SUSPENDED}],
    ),
    Route(Request(SUSPEND, _json(suspendMajor=True, suspendMinor=True)), _PAUSES),
    Route(Request(RESUME, _json(resumeMajor=True, resumeMinor=True), given=Given.SUSPENDED), _PAUSES),
    Route(
        Request(INDEX, _json(entryLocationRocksDBCompact=True, entryLocations="<index>")),
        ["index"],
        others=[{"body": _json(entryLocationRocksDBCompact=True, entryLocations="<index>/")}],
    ),
    Route(
        Request("autorecovery/status", query="enabled=false"),
        ["autorecovery is enabled"],
        states=[Given.AUTORECOVERY_DISABLED],
        others=[{"query": "enabled=false&enabled=true"}, {"query": "enabled=true&enabled=false"}],
    ),
    Route(Request("autorecovery/trigger_audit"), ["delay version"], states=[Given.AUTORECOVERY_DISABLED]),
    Route(
        Request("autorecovery/lost_bookie_recovery_delay", _json(delay_seconds=60)),
        ["delay", "delay version"],
        others=[{"body": _json(delay_seconds=value)} for value in ("60", 1.5, -1, 1 << 31)],
    ),
    Route(
        Request(RECOVER, _json(bookie_src=[STOPPED], delete_cookie=True), given=Given.STOPPED_BOOKIE),
        _MOVES,
        others=[
            {"body": _json(bookie_src=names, delete_cookie=True), "given": _BOTH_STOPPED}
            for names in ([STOPPED, ALSO_STOPPED], [f"{STOPPED},{ALSO_STOPPED}"], [None], [])
        ],
    ),
    # A Java client may fail to resolve a bookie that has been read-only, so such requests follow the moves.
    Route(
        Request(READ_ONLY, _json(readOnly=True)),
        ["readOnly"],
        states=[Given.READ_ONLY],
        others=[{"body": _json(readonly=True)}],
    ),
    Route(
        Request(DECOMMISSION, _json(bookie_src=STOPPED, delete_cookie="true"), given=Given.STOPPED_BOOKIE),
        _MOVES,
        others=[
            {"body": _json(bookie_src=[STOPPED], delete_cookie="true")},
            {"body": _json(bookie_src=KEEPER, delete_cookie="true"), "given": Given.LEDGERS},
            {"given": Given.STOPPED_BOOKIE | Given.AUTORECOVERY_DISABLED},
            {"body": _json(bookie_src=SUBJECT, delete_cookie="true"), "given": Given.READ_ONLY},
        ],
    ),
)
READING = (
    *(f"ledger/{name}" for name in ("list", "metadata", "read")),
    *(f"bookie/{name}" for name in ("info", "list_bookies", "list_bookie_info", "cluster_info", "state")),
    *(f"bookie/{name}" for name in ("last_log_mark", "list_disk_file", "gc_details", "is_ready")),
    *(f"autorecovery/{name}" for name in ("list_under_replicated_ledger", "who_is_auditor")),
)


def _requests(route: Route) -> list[Request]:
    """Return the valid request, and its variations by method, body, field and state."""
    valid = route.valid
    varied: list[Mapping[str, Any]] = [{}, *({"method": method} for method in METHODS)]
    if valid.body:
        fields = json.loads(valid.body)
        varied += [{"body": body} for body in (*BODIES, _json(**fields, unknown=True))]
        for key in fields:
            rest = {other: value for other, value in fields.items() if other != key}
            varied += [{"body": _json(**rest)}, *({"body": _json(**fields | {key: v})} for v in VALUES)]
    if valid.query:
        key = valid.query.partition("=")[0]
        queries = ("", f"{valid.query}&unknown=true", *(f"{key}={value}" for value in QUERY_VALUES))
        varied += [{"query": query} for query in queries]
    states = [replace(valid, given=given) for given in (valid.given, *route.states)]
    return list(dict.fromkeys(replace(a, **b) for a, b in product(states, [*varied, *route.others])))


def _in_apache_spelling(request: Request) -> Request:
    """Rewrite the values that only bkctl accepts, all of which docs/reference/http.md lists."""
    if request.body is None or request.body in BODIES:
        return request
    fields = json.loads(request.body)
    for key, value in fields.items():
        if request.route == DECOMMISSION and isinstance(value, bool):
            fields[key] = json.dumps(value)
        elif request.route in (SUSPEND, RESUME, INDEX) and value in ("true", "false"):
            fields[key] = value == "true"
        elif value == "<index>/":
            fields[key] = "<index>"
    return replace(request, body=_json(**fields))


def _without_cookie_deletion(body: str | None) -> str | None:
    return body and re.sub(r'"delete_cookie": (true|"true"|1)', '"delete_cookie": false', body)


def _decommissions(*, in_ci: bool) -> list[Request]:
    """Return those that CI sends, or the others. An Apache bookie sleeps for 30 s in each that it runs."""
    not_in_ci = [
        _json(bookie_src=STOPPED, delete_cookie="true", unknown=True),
        *(_json(bookie_src=STOPPED, delete_cookie=value) for value in (None, "", "yes")),
    ]
    # These are valid ids of unknown bookies. The audit that they trigger on an Apache bookie repairs STOPPED.
    never = [_json(bookie_src=name, delete_cookie="true") for name in ("true", "false", "yes")]
    requests = [request for request in _requests(CHANGING[-1]) if request.body not in never]
    return [request for request in requests if (request.body not in not_in_ci) == in_ci]


class Cluster(NamedTuple):
    """A cluster, with the arguments of its `ObservedBookie`."""

    uri: str
    http: Address
    log: Path
    marker: str


@pytest.fixture(scope="module")
def clusters(
    apache: Apache, new_cluster: Callable[..., str], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[tuple[Cluster, Cluster]]:
    """Yield two clusters that differ only in SUBJECT, which is an Apache bookie in the first."""
    home = tmp_path_factory.mktemp("http")
    # An Apache bookie logs the id in a recovery only if it is invalid.
    theirs = Cluster(new_cluster(), Address("127.0.0.1", free_port()), home / "java" / "subject.log", "no id")
    ours = Cluster(new_cluster(), Address("127.0.0.1", free_port()), home / "bkctl" / "bookie.log", "unknown")

    def settings(cluster: Cluster) -> dict[str, object]:
        http = {"httpServerHost": cluster.http.host, "httpServerPort": cluster.http.port}
        return {"httpServerEnabled": "true", SETTING: "true", "zkTimeout": SESSION_MS, **http}

    server = {
        "httpServerClass": "org.apache.bookkeeper.http.vertx.VertxHttpServer",
        # Without a provider, the counters of compactions stay at 0.
        "statsProviderClass": "org.apache.bookkeeper.stats.prometheus.PrometheusMetricsProvider",
    }
    java = JavaBookie(apache, theirs.uri, home / "java", SUBJECT, settings(theirs) | server)
    bookies = [
        BookieProcess(ours.uri, home / "bkctl", SUBJECT, [f"{k}={v}" for k, v in settings(ours).items()]),
        *(
            BookieProcess(each.uri, home / f"keeper-{each.http.port}", KEEPER, [f"zkTimeout={SESSION_MS}"])
            for each in (theirs, ours)
        ),
    ]
    with running([java, *bookies]):
        yield theirs, ours
    assert_no_traceback(bookies)


class Comparison:
    """Sends each request to both bookies, and collects the differences."""

    def __init__(self, theirs: ObservedBookie, ours: ObservedBookie) -> None:
        self.theirs, self.ours = theirs, ours
        self.differences: list[str] = []
        self._known: dict[Request, Outcome] = {}

    async def compare(self, requests: Iterable[Request]) -> set[str]:
        """Compare the requests, and return all that they have changed on the bkctl bookie."""
        changed = set[str]()
        for request in requests:
            theirs, ours = await asyncio.gather(self._on_apache(request), self.ours.outcome(request))
            if theirs.status >= 400 and ours.changes:
                theirs = await self._on_apache(_in_apache_spelling(request))
            if ours.changes != theirs.changes and (ours.changes or ours.status < 400):
                self.differences.append(f"{request}\n  Apache: {theirs}\n  bkctl: {ours}")
            changed.update(ours.changes)
        return changed

    async def _on_apache(self, request: Request) -> Outcome:
        if request.route == RECOVER and request.body != (body := _without_cookie_deletion(request.body)):
            # An Apache bookie tries to delete the cookie in a session that it has closed, which blocks
            # its queue until it is restarted. Its intention is the oracle here.
            status, changes = await self._on_apache(replace(request, body=body))
            return Outcome(status, changes and changes | {f"cookie {STOPPED}": None})
        if request not in self._known:
            self._known[request] = await self.theirs.outcome(request)
        return self._known[request]


@asynccontextmanager
async def _comparing(clusters: Iterable[Cluster], *, idle_auditor: bool) -> AsyncIterator[Comparison]:
    """Yield a comparison, and assert that it finds no difference. An idle auditor is only elected."""
    async with AsyncExitStack() as stack:
        observed = []
        for cluster in clusters:
            client = await stack.enter_async_context(await BookKeeper.connect(cluster.uri))
            await client.metadata.underreplication.prepare()
            await client.metadata.underreplication.set_lost_bookie_delay(0)
            if idle_auditor:
                await client.metadata.underreplication.wait_until_elected(BookieId("auditor"))
            observed.append(ObservedBookie(client, cluster.http, cluster.log, cluster.marker))
        comparison = Comparison(*observed)
        yield comparison
    assert not comparison.differences, "\n".join(comparison.differences)


async def _compare_decommissions(
    apache: Apache, clusters: tuple[Cluster, Cluster], directory: Path, requests: list[Request]
) -> set[str]:
    """Compare beside Apache AutoRecovery, which moves the replicas for an Apache bookie."""
    settings = SETTINGS | NO_CHECKS | {"auditorPeriodicBookieCheckInterval": 86_400, "zkTimeout": SESSION_MS}
    autorecovery = JavaAutoRecovery(apache, clusters[0].uri, directory, settings)
    async with _comparing(clusters, idle_auditor=False) as comparison:
        with running([autorecovery]):
            auditor = comparison.theirs.store.underreplication.auditor
            await eventually_async(auditor, "an auditor is elected", REPAIR_S)
            changed = await comparison.compare(requests)
            autorecovery.stop()  # a killed one would stay elected
    return changed


def test_the_table_has_every_route() -> None:
    parts = (
        AutorecoveryRoutes(Mock(), Mock()),
        BookieRoutes(Mock(), Mock()),
        ClusterRoutes(Mock()),
        DiskRoutes(Mock()),
        LedgerRoutes(Mock(), Mock()),
    )
    served = [path.removeprefix("/api/v1/") for part in parts for path in part.handlers]
    assert sorted(served) == sorted([*READING, *(route.valid.route for route in CHANGING)])


async def test_no_request_changes_more_than_on_an_apache_bookie(
    apache: Apache, clusters: tuple[Cluster, Cluster], tmp_path: Path
) -> None:
    async with _comparing(clusters, idle_auditor=True) as comparison:
        reads = (Request(route, method=method) for route, method in product(READING, METHODS))
        changed = {"reading": await comparison.compare(reads)}
        changed |= {route.valid.route: await comparison.compare(_requests(route)) for route in CHANGING[:-1]}
    requests = _decommissions(in_ci=True)
    changed[DECOMMISSION] = await _compare_decommissions(apache, clusters, tmp_path, requests)
    assert changed == {"reading": set()} | {route.valid.route: set(route.changes) for route in CHANGING}


async def test_the_remaining_decommissions_change_no_more_than_on_an_apache_bookie(
    apache: Apache, clusters: tuple[Cluster, Cluster], tmp_path: Path
) -> None:
    requests = _decommissions(in_ci=False)
    assert await _compare_decommissions(apache, clusters, tmp_path, requests) == set(_MOVES)
