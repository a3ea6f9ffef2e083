"""The TLS and authentication setup that all connections of a bookie share."""

from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, cast

from bkctl.config.bookie import BookieSettings
from bkctl.config.security import SecuritySettings
from bkctl.errors import CorruptDataError
from bkctl.formats import request_v2 as v2
from bkctl.formats import request_v3 as v3
from bkctl.formats.frame import LENGTH_BYTES, V3_FIRST_BYTE
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.security.tls import ReloadingContext, bookie_tls_context
from bkctl.security.trial_handshake import check_renewal
from bkctl.server.requests.handler import RequestHandler
from bkctl.server.requests.read_peer import ReadPeer
from bkctl.server.requests.v3 import RequestProcessorV3

if TYPE_CHECKING:  # imported lazily, because most bookies do not need it
    from bkctl.server.requests.authenticator import Authenticator, AuthPeer


def create_authenticator(settings: SecuritySettings) -> "Authenticator | None":
    """Create the authenticator, or return None if access is unrestricted.

    Raises BadInputError if a file or setting is unusable.
    """
    if not (settings.server_login or settings.requires_tls or settings.rights_file):
        return None
    from bkctl.server.requests.authenticator import Authenticator

    return Authenticator.of(settings)


@dataclass(frozen=True, slots=True)
class Credentials:
    """A bookie's TLS context and its authenticator. Each is None if it is not configured."""

    keys: ReloadingContext | None
    authenticator: "Authenticator | None"

    @classmethod
    def load(cls, settings: BookieSettings) -> "Credentials":
        """Read their files. Raises BadInputError if a file or setting is unusable."""
        return cls(bookie_tls_context(settings), create_authenticator(settings))

    def guard_renewals(self, settings: BookieSettings, host: str) -> None:
        """Keep the certificate if its files are replaced with one that clients would reject at `host`."""
        if self.keys is not None:
            self.keys.check_renewal = partial(check_renewal, settings, host)


@dataclass(frozen=True, slots=True)
class AuthSetup:
    """The TLS context (`keys`), the authenticator, and the handler of unauthenticated connections."""

    keys: ReloadingContext | None = None
    authenticator: "Authenticator | None" = None
    auth_handler: RequestHandler | None = None

    @classmethod
    def of(
        cls,
        keys: ReloadingContext | None,
        authenticator: "Authenticator | None",
        requests: RequestProcessorV3,
    ) -> "AuthSetup":
        if authenticator is None or not authenticator.requires_handshake:
            return cls(keys, authenticator)
        from bkctl.server.requests.auth_handler import AuthHandler

        return cls(keys, authenticator, AuthHandler(requests, authenticator))


NO_AUTH = AuthSetup()


class _BeforeHandshake:
    """Handles requests between START_TLS and the handshake, accepting only one authentication message.

    The Java client sends that message in plaintext. Any other request would be mistaken for an encrypted one.
    """

    def handle(
        self, peer: ReadPeer, buffer: bytearray, view: memoryview, start: int, stop: int, end: int
    ) -> int:
        state = cast("AuthPeer", peer).auth
        if state is None or state.held or not _is_auth_message(bytes(view[start + LENGTH_BYTES : stop])):
            raise CorruptDataError("a plaintext request after START_TLS")
        state.held = bytes(view[start:stop])
        peer.account.hold(stop - start)
        return stop

    def reject_oversized(self, peer: ReadPeer, start: bytes) -> bool:
        return False


BEFORE_HANDSHAKE = _BeforeHandshake()


def _is_auth_message(body: bytes) -> bool:
    """Return whether a frame is an authentication message. Raises CorruptDataError if it is malformed."""
    if body[0] == V3_FIRST_BYTE:
        return v3.decode_request(body).header.operation == pb.AUTH
    return isinstance(v2.decode_request(body), v2.AuthPacket)
