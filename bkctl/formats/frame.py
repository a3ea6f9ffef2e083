"""The framing of the bookie protocol in all versions: a 4-byte big-endian length, then the body.

    offset  size  field
    0       i32   length of the body, without these 4 bytes
    4       ...   body

A connection's frame size limit includes the 4 length bytes, as in Apache BookKeeper.

Source: upstream BookieNettyServer.
"""

from struct import Struct

from bkctl.errors import CorruptDataError
from bkctl.formats.message import Field, Kind, Schema

LENGTH = Struct(">i")
LENGTH_BYTES = 4
assert LENGTH.size == LENGTH_BYTES

FRAME_BYTES_MAX = 5_242_880  # upstream's nettyMaxFrameSizeBytes; Pulsar ships 5253120
RESPONSE_BYTES_MAX = 128 << 20  # generous, because a bookie's frame limit may exceed the client's

V3_FIRST_BYTE = 0x0A  # the header field of a v3 message; v0, v1 and v2 start with 0, 1 and 2

# For the v3 messages that use the codec in `message`. On the wire: do not change.
V3_VERSION = 3
V3_HEADER = Schema(
    Field(1, "version", Kind.INT32, required=True),
    Field(2, "operation", Kind.INT32, required=True),
    Field(3, "txnId", Kind.INT64, required=True),
)


def pack_frame(body: bytes) -> bytes:
    """Return `body` prefixed with its length."""
    return LENGTH.pack(len(body)) + body


class FrameDecoder:
    """Splits the byte stream of one direction of a connection into frame bodies.

    It buffers at most one incomplete frame, so never more than `frame_bytes_max` plus one chunk.
    """

    def __init__(self, frame_bytes_max: int = FRAME_BYTES_MAX) -> None:
        self.body_bytes_max = frame_bytes_max - LENGTH_BYTES
        self.unfinished: list[bytes] = []  # the chunks of the incomplete frame
        self._pending_bytes = 0
        self._wanted_bytes = LENGTH_BYTES  # no frame can be complete before this many bytes are buffered

    @property
    def pending_bytes(self) -> int:
        """The size of the incomplete frame, which is lost if the stream ends here."""
        return self._pending_bytes

    def cut(self, chunk: bytes) -> list[bytes]:
        """Return the bodies of the frames that `chunk` completes, in order.

        Raises:
            CorruptDataError: A length is negative or exceeds the limit. This is detected as soon as the
                length field arrives, and the stream cannot be decoded any further.
        """
        buffer = self.gather(chunk)
        bodies: list[bytes] = []
        start = 0
        while end := self.frame_end(buffer, start):
            bodies.append(buffer[start + LENGTH_BYTES : end])
            start = end
        self.keep(buffer, start)
        return bodies

    def gather(self, chunk: bytes) -> bytes:
        """Return the buffered bytes joined with `chunk`, or b"" while no frame can be complete.

        This is for callers that consume frames themselves, using `frame_end` and `keep`.
        """
        if not self.unfinished and len(chunk) >= LENGTH_BYTES:
            return chunk
        self.unfinished.append(chunk)
        self._pending_bytes += len(chunk)
        if self._pending_bytes < self._wanted_bytes:
            return b""
        buffer = b"".join(self.unfinished)
        self.unfinished.clear()
        self._pending_bytes = 0
        self._wanted_bytes = LENGTH_BYTES
        return buffer

    def frame_end(self, buffer: bytes, start: int) -> int:
        """Return the end of the frame at `start`, or 0 if it is incomplete. Raises as `cut` does."""
        available = len(buffer) - start
        if available < LENGTH_BYTES:
            return 0
        length: int = LENGTH.unpack_from(buffer, start)[0]
        if not 0 <= length <= self.body_bytes_max:
            raise CorruptDataError(
                f"frame of {length} bytes: the limit is {self.body_bytes_max} without the length field"
            )
        if LENGTH_BYTES + length > available:
            self._wanted_bytes = LENGTH_BYTES + length
            return 0
        return start + LENGTH_BYTES + length

    def keep(self, buffer: bytes, start: int) -> None:
        """Buffer the incomplete frame at `start` until the next chunk arrives."""
        if start < len(buffer):
            self.unfinished.append(buffer[start:])
            self._pending_bytes = len(buffer) - start
