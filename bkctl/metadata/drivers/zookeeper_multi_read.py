"""Reads many nodes with one ZooKeeper request, which servers support from version 3.6 and kazoo does not.

An older server responds to the request out of order and closes the connection, which would cost the session.
The request is therefore sent only to a server that has reported its version on a separate connection.

Source: upstream ZooKeeper's MultiOperationRecord, MultiResponse, FinalRequestProcessor and
UnimplementedRequestProcessor; FourLetterCommands, which enables `srvr` regardless of the whitelist.
"""

import logging
import re
import struct
from collections.abc import Sequence

from bkctl.errors import BkctlError
from bkctl.metadata.api import Node, Stat
from bkctl.metadata.drivers.zookeeper_connection import Peer
from bkctl.runtime import resolver, running_time
from bkctl.security.zookeeper_access import ZooKeeperAccess

NODES_MIN = 16  # in the first request; fewer nodes are not worth a request for the server's version
NODES_MAX = 128  # a larger request would keep the server's other clients waiting for longer
_REQUEST_BYTES_MAX = 32 << 10  # far below jute.maxbuffer, beyond which a server closes the connection
_RESPONSE_BYTES = 512 << 10  # the target size of a response: half the default of jute.maxbuffer

_FIRST_VERSION = (3, 6)
_VERSION = re.compile(rb"Zookeeper version: ([0-9]{1,4})\.([0-9]{1,4})\.")

_GET_DATA, _ERROR, _NO_NODE = 4, -1, -101
_OPERATION = struct.Struct(">i?ii")  # type, whether it ends the list, error, and a length or an error
_END = struct.pack(">i?i", -1, True, -1)
_STAT = struct.Struct(">16xqqii4xQ4xi8x")  # ctime, mtime, version, cversion, ephemeralOwner, numChildren
_NODE_OVERHEAD_BYTES = _OPERATION.size + _STAT.size

log = logging.getLogger(__name__)


async def supports_multi_read(peer: Peer, access: ZooKeeperAccess, timeout_s: float) -> bool:
    """Ask a server for its version. Return False if it is too old, or if it does not report one."""
    try:
        async with running_time.timeout(timeout_s):
            context = None if access.context is None else access.context()
            reader, writer = await resolver.open_stream(
                peer.address,
                peer.port,
                access.proxy,
                ssl=context,
                server_hostname=None if context is None else peer.name,
            )
            try:
                writer.write(b"srvr")
                line = await reader.readline()
            finally:
                writer.transport.abort()  # `close` would wait for an unresponsive server's TLS shutdown
    except (OSError, ValueError, BkctlError) as error:  # ValueError: the line is too long
        line = repr(error).encode()
    found = _VERSION.match(line)
    if found is not None and (int(found[1]), int(found[2])) >= _FIRST_VERSION:
        return True
    log.info("ZooKeeper at %s:%d gets one request for each node: %.100r", peer.name, peer.port, line)
    return False


def next_count(nodes: Sequence[Node | None], count: int) -> int:
    """Return how many nodes to request next, after a request for at most `count` returned `nodes`.

    A node's size is unknown until it is read. The count therefore follows the largest node of the last
    response, and at most doubles. A response can still exceed the target once, where large nodes follow
    small ones. That is harmless, because neither the server nor kazoo applies jute.maxbuffer to responses.
    """
    largest = max([len(node.data) for node in nodes if node is not None], default=0)
    return max(1, min(2 * count, NODES_MAX, _RESPONSE_BYTES // (largest + _NODE_OVERHEAD_BYTES)))


class MultiRead:
    """A request for as many of `paths` as fit, in the form that kazoo's connection thread sends."""

    type = 22

    def __init__(self, chroot: str, paths: Sequence[str]) -> None:
        body, pack = bytearray(), _OPERATION.pack
        self.count = 0
        for path in paths:
            name = (chroot + path if path != "/" else chroot or path).encode()
            if len(body) + len(name) > _REQUEST_BYTES_MAX and body:
                break
            body += pack(_GET_DATA, False, -1, len(name)) + name + b"\0"  # without a watch
            self.count += 1
        self._body = bytes(body + _END)

    def serialize(self) -> bytes:
        return self._body

    def deserialize(self, response: bytes, offset: int) -> list[Node | None] | None:
        """Return the nodes, with None for each missing one.

        Returns None if a node has any other error, or if the response is not exactly one result for each
        path. The caller then reads the nodes one by one, which reports that error.
        """
        nodes: list[Node | None] = []
        read_operation, read_stat, new = _OPERATION.unpack_from, _STAT.unpack_from, tuple.__new__
        operation_bytes, stat_bytes = _OPERATION.size, _STAT.size
        try:
            for _ in range(self.count):
                kind, is_end, _, number = read_operation(response, offset)
                offset += operation_bytes
                if kind == _GET_DATA and not is_end:
                    end = offset + number if number > 0 else offset  # -1 stands for a node without data
                    ctime_ms, mtime_ms, version, child_version, owner, child_count = read_stat(response, end)
                    stat = new(Stat, (version, child_version, child_count, ctime_ms, owner, mtime_ms))
                    nodes.append(new(Node, (response[offset:end], stat)))
                    offset = end + stat_bytes
                elif (kind, is_end, number) == (_ERROR, False, _NO_NODE):
                    nodes.append(None)
                else:
                    return None
        except struct.error:
            return None
        return nodes if response[offset:] == _END else None
