"""A test double of an Oxia cluster, with fault injection.

It keeps everything in memory and serves the whole client protocol, so that Pulsar's Java programs can share
it with bkctl. It follows Oxia's protocol definition and documented behavior, and proves nothing about a real
server. Several nodes with their own ports lead the shards. Unlike Oxia, it rejects a key at the wrong shard,
and a frozen node still responds to gRPC's pings. `oxia_cluster` has the state and most faults, and
`oxia_service` has the protocol.

`OxiaServer` runs on threads of this process, so its methods can be called from any thread or event loop.
`OxiaProcess` runs it as a separate process. To run one by hand:

    python -m tests.support.oxia_server [OPTIONS_AS_JSON]
"""

import json
import subprocess
import sys
import threading
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, Self

import grpc

from bkctl.formats import oxia
from tests.support.oxia_cluster import INITIALIZATION_S, KILLED_FAILOVER_S, Node, OxiaCluster
from tests.support.oxia_service import OxiaService

_STREAMS_MAX = 2_000  # each open stream occupies a thread


class OxiaServer(OxiaCluster):
    """The cluster. It serves from construction until `close`, and is a context manager.

    Args:
        namespaces: the namespaces that exist at first.
        shards: the number of shards in each namespace.
        nodes: the number of servers. Shard N is at first led by server N, modulo this number.
        token: the bearer token that every call must have.
        tls: the paths of a PEM key and certificate, and optionally of the CA that client certificates need.
        natural_order: sort keys by their bytes alone, as a namespace can be configured to.
        notifications: whether the namespaces have notifications.
        old_release: behave as before Oxia 0.16: the overrides of a put are ignored, any address is
            accepted, and errors have codes that gRPC does not know.
        services: the names under which the gRPC service is offered.

    Attributes:
        address: `host:port` of the first node, for URIs.
        calls: the number of requests for each method. Each message of a write stream counts as "Write", or
            as "EmptyWrite" if it has no operation.
        misrouted: the keys that clients have sent to the wrong shard.
    """

    def __init__(
        self,
        namespaces: Sequence[str] = ("default",),
        *,
        shards: int = 3,
        nodes: int = 3,
        token: str | None = None,
        tls: Sequence[str] = (),
        natural_order: bool = False,
        notifications: bool = True,
        old_release: bool = False,
        services: Sequence[str] = oxia.SERVICES,
    ) -> None:
        super().__init__(namespaces, shards, nodes, natural_order)
        self.token, self.notifications, self.old_release = token, notifications, old_release
        self.is_closing = False
        self._tls, self._services = tls, services
        self._threads = ThreadPoolExecutor(_STREAMS_MAX, "oxia")
        self._listeners = [self._listen(node) for node in self.nodes]
        self.address = self.nodes[0].address
        self.announce()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        super().close()
        with self.lock:
            self.is_closing = True
            self.lock.notify_all()
        for listener in self._listeners:
            listener.stop(None).wait()
        self._threads.shutdown()

    def url(self, namespace: str = "default") -> str:
        """Return the URL for a broker or for the target of a migration."""
        return f"oxia://{self.address}/{namespace}"

    def uri(self, namespace: str = "default") -> str:
        """Return the metadata service URI for bookies and clients."""
        return f"metadata-store:{self.url(namespace)}"

    def kill_node(self, number: int, failover_s: float | None = KILLED_FAILOVER_S) -> None:
        """End a server, so that its port refuses connections. Its shards have no leader until `fail_over`."""
        self.isolate_node(number, failover_s)
        self._listeners[number].stop(None)

    def restart_node(self, number: int, initialization_s: float | None = INITIALIZATION_S) -> None:
        """Start a killed server. It rejects every call as not initialized until `rejoin_node`."""
        with self.lock:
            node = self.nodes[number]
            node.assignments, node.is_frozen = None, False
            self._schedule(initialization_s, partial(self.rejoin_node, number))
        self._listeners[number].wait_for_termination()
        self._listeners[number] = self._listen(node)

    def _listen(self, node: Node) -> grpc.Server:
        handlers, address = OxiaService(self, node).handlers(), node.address or "127.0.0.1:0"
        server = grpc.server(
            self._threads,
            [grpc.method_handlers_generic_handler(service, handlers) for service in self._services],
            options=[
                ("grpc.max_receive_message_length", -1),
                ("grpc.http2.max_ping_strikes", 0),
                ("grpc.so_reuseport", 0),
            ],
        )
        if self._tls:
            key, certificate, *authority = (Path(path).read_bytes() for path in self._tls)
            credentials = grpc.ssl_server_credentials(
                [(key, certificate)], b"".join(authority) or None, bool(authority)
            )
            port = server.add_secure_port(address, credentials)
        else:
            port = server.add_insecure_port(address)
        server.start()
        node.address = f"127.0.0.1:{port}"
        return server


class OxiaProcess:
    """An `OxiaServer` in a separate process, with the same arguments, attributes and methods.

    `before_next` is not available. The process ends with `close`, or when this one ends.
    """

    def __init__(self, namespaces: Sequence[str] = ("default",), **options: Any) -> None:
        self._lock = threading.Lock()
        self.process = subprocess.Popen(
            [sys.executable, "-m", __name__, json.dumps({"namespaces": namespaces, **options})],
            cwd=Path(__file__).parents[2],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self.address: str = self._response()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        if self.process.returncode is None:
            self.process.kill()
            self.process.communicate()

    def __getattr__(self, name: str) -> Any:
        return partial(self._call, name) if hasattr(OxiaServer, name) else self._call(name)

    def _call(self, name: str, *arguments: Any, **options: Any) -> Any:
        with self._lock:
            print(_to_json([name, arguments, options]), file=self.process.stdin, flush=True)
            return self._response()

    def _response(self) -> Any:
        assert self.process.stdout is not None
        line = self.process.stdout.readline()
        assert line, "the Oxia test double has exited; see its standard error"
        return _from_json(line)


def _to_json(value: object) -> str:
    return json.dumps(value, default=lambda data: {"hex": data.hex()})


def _from_json(line: str) -> Any:
    return json.loads(line, object_hook=lambda item: bytes.fromhex(item["hex"]) if "hex" in item else item)


def main() -> None:
    """Print the address, and then execute one `[name, arguments, options]` for each line of the input."""
    with OxiaServer(**json.loads(sys.argv[1] if len(sys.argv) > 1 else "{}")) as server:
        print(_to_json(server.address), flush=True)
        for line in sys.stdin:
            name, arguments, options = _from_json(line)
            member = getattr(server, name)
            print(_to_json(member(*arguments, **options) if callable(member) else member), flush=True)


if __name__ == "__main__":
    main()
