"""A cluster of Apache Pulsar on this machine: a metadata store, bookies, one broker and one client."""

import contextlib
import json
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any
from urllib.parse import quote

from tests.interop.apache import SESSION_MS, Apache, JavaBookie, JavaDriver, JavaProcess, running
from tests.interop.mixed import Bookie, assert_quiet
from tests.support.bookie_process import BookieProcess, bkctl
from tests.support.ports import free_port
from tests.support.zookeeper_server import ZooKeeperServer

NAMESPACE = "public/default"
LOADS = (
    "public/loads"  # without transactions, which a broker looks for when it loads the topics of a namespace
)
UNSORTED = "public/unsorted"  # as LOADS, but without deduplication: see steps.Load
ENSEMBLE = 3  # bookies per ledger
LOG_BYTES = 16 << 20
_ANSWER_S = 180
BOOKIE_SETTINGS = {
    "nettyMaxFrameSizeBytes": 5253120,  # as in Pulsar's bookkeeper.conf: its messages may have 5 MiB
    # Small entry logs and frequent garbage collection, so that deleted data is freed quickly.
    "logSizeLimit": LOG_BYTES,
    "gcWaitTime": 1000,
    "minorCompactionInterval": 2,
    "majorCompactionInterval": 4,
}
_BROKER_SETTINGS = {
    "transactionCoordinatorEnabled": "true",
    "loadBalancerEnabled": "false",
    "functionsWorkerEnabled": "false",
    "scalableTopicAutoScaleEnabled": "false",  # it would merge idle segments during a comparison
    # Long timeouts, because a busy machine stalls the bookies and the broker's start.
    "bookkeeperClientTimeoutInSeconds": 60,
    "topicPoliciesCacheInitTimeoutSeconds": 600,
    "brokerClient_operationTimeoutMs": 300_000,
    "dispatcherMaxReadBatchSize": 1000,  # reads what was written with fewer steps
    "brokerDeduplicationEnabled": "true",  # stores a resent message only once
    "managedLedgerCursorPositionFlushSeconds": 1,
    # Roll ledgers over frequently, both for topics and for delayed messages.
    "managedLedgerMaxEntriesPerLedger": 1000,
    "managedLedgerMinLedgerRolloverTimeMinutes": 0,
    "delayedDeliveryTrackerFactoryClassName": (
        "org.apache.pulsar.broker.delayed.BucketDelayedDeliveryTrackerFactory"
    ),
    "delayedDeliveryMinIndexCountPerBucket": 500,
}


class Broker(JavaProcess):
    """A Pulsar broker, which keeps its ports across restarts."""

    main = "org.apache.pulsar.PulsarBrokerStarter"
    heap_mib = 768

    def __init__(self, apache: Apache, store: str, directory: Path, settings: Mapping[str, object]) -> None:
        port, web = free_port(), free_port()
        self.service = f"pulsar://127.0.0.1:{port}"
        self.admin = f"http://127.0.0.1:{web}"
        defaults = {
            "clusterName": "here",
            "metadataStoreUrl": store,
            "configurationMetadataStoreUrl": store,
            "brokerServicePort": port,
            "webServicePort": web,
            "bindAddress": "127.0.0.1",
            "advertisedAddress": "127.0.0.1",
        }
        super().__init__(apache, directory, "broker", defaults | dict(settings))

    def kill_and_restart(self) -> None:
        """Kill the broker, and start it again without waiting for its ZooKeeper session to expire.

        The new broker deletes the leader node of the old session, and exits if the session's expiry
        deletes it first. No bookie is involved in this race, so the start is then repeated.
        """
        self.kill()
        try:
            self.start()
        except AssertionError as error:
            if "NoNode for /loadbalance/leader" not in str(error):
                raise
            print("the broker's start has coincided with the expiry of its old session, so it is repeated")
            self.kill()
            self.start()

    def ready(self) -> bool:
        try:
            return bool(self.ask("brokers/ready") == "ok")
        except OSError:
            return False

    def ask(self, path: str, body: object = None, *, method: str | None = None) -> Any:
        """Send a request to the admin API, and return the response. Raises OSError."""
        request = urllib.request.Request(
            f"{self.admin}/admin/v2/{quote(path, safe='/?=')}",
            None if body is None else json.dumps(body).encode(),
            {"Content-Type": "application/json"},
            method=method,
        )
        with urllib.request.urlopen(request, timeout=_ANSWER_S) as answer:
            text = answer.read().decode()
        try:
            return json.loads(text)
        except ValueError:
            return text


@dataclass(frozen=True, slots=True)
class Cluster:
    """A running Pulsar cluster. `uri` is the bookies' metadata URI in Pulsar's syntax."""

    uri: str
    home: Path
    bookies: list[Bookie]
    broker: Broker
    client: JavaDriver

    def bkctl(self, *arguments: str, codes: Sequence[int] = (0,), timeout_s: float = 300) -> Any:
        """Run a bkctl command, and return its items."""
        done = bkctl(*arguments, "-o", "json", "-u", self.uri, timeout_s=timeout_s)
        assert done.returncode in codes, (
            f"bkctl {' '.join(arguments)}: {done.returncode}\n{done.stderr.decode()}"
        )
        return json.loads(done.stdout)["items"]

    def verify(self, ledger_ids: Sequence[int], *options: str) -> int:
        """Check the replicas of the ledgers that the broker has not deleted meanwhile, and count these."""
        rows = self.bkctl("ledger", "verify", "--summary", *options, *map(str, ledger_ids), codes=(0, 9))
        intact = {row["ledger_id"] for row in rows if row["state"] == "ok"}
        remaining = {row["ledger_id"] for row in self.bkctl("ledger", "list")}.intersection(ledger_ids)
        assert remaining, "all ledgers were deleted"
        assert remaining <= intact, f"the ledgers {sorted(remaining - intact)} could not be verified"
        return len(remaining)

    def feature(self, name: str) -> str:
        """Exercise a Pulsar feature, and return the client's summary. Raises JavaError."""
        return str(self.client.call("feature", namespace=NAMESPACE, name=name, timeout_s=_ANSWER_S))


def our_bookie(
    uri: str, home: Path, name: str, settings: Mapping[str, object] = BOOKIE_SETTINGS
) -> BookieProcess:
    told = [f"{key}={value}" for key, value in {"zkTimeout": SESSION_MS, **settings}.items()]
    return BookieProcess(uri, home / name, name, told, port=free_port())


@contextlib.contextmanager
def pulsar_cluster(
    apache: Apache,
    home: Path,
    kinds: Sequence[str],
    settings: Mapping[str, object],
    bookie_settings: Mapping[str, object] = BOOKIE_SETTINGS,
    java_options: Sequence[str] = (),
    *,
    store: str | None = None,
) -> Iterator[Cluster]:
    """Run a cluster with one bookie for each of `kinds`, which are "bkctl" or "java".

    `settings` apply to the broker, and `java_options` to the JVMs of the Java bookies. `store` is the URL of
    an empty metadata store. Without it, the cluster starts a ZooKeeper.
    """
    java = replace(apache, options=(*apache.options, *java_options))
    with contextlib.ExitStack() as stack:
        if store is None:
            zookeeper = ZooKeeperServer(apache.class_path, directory=home / "zookeeper")
            stack.callback(zookeeper.close)
            zookeeper.start()
            store = f"zk:{zookeeper.hosts}"
        uri = f"metadata-store:{store}"
        broker = Broker(apache, store, home, {**_BROKER_SETTINGS, **settings})
        make_metadata(apache, store, broker)
        bookies: list[Bookie] = [
            our_bookie(uri, home, f"b{n}", bookie_settings)
            if kind == "bkctl"
            else JavaBookie(java, uri, home / f"j{n}", f"j{n}", bookie_settings)
            for n, kind in enumerate(kinds, 1)
        ]
        stack.enter_context(running(bookies))
        stack.enter_context(running([broker]))
        for namespace in (LOADS, UNSORTED):
            broker.ask(f"namespaces/{namespace}", {"deduplicationEnabled": namespace == LOADS}, method="PUT")
        client = JavaDriver(apache, home / "client.log", main="PulsarDriver")
        stack.callback(client.close)
        client.call("connect", service=broker.service, web=broker.admin)
        yield Cluster(uri, home, bookies, broker, client)
    assert_quiet(bookies)


def make_metadata(apache: Apache, store: str, broker: Broker) -> None:
    """Initialize an empty metadata store for Pulsar and its bookies."""
    command = apache.java(
        "org.apache.pulsar.PulsarClusterMetadataSetup", "--cluster", "here", "--metadata-store", store,
        "--configuration-metadata-store", store, "--web-service-url", broker.admin,
        "--broker-service-url", broker.service, "--initial-num-transaction-coordinators", "2",
    )  # fmt: skip
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, (done.stdout + done.stderr)[-3000:]
