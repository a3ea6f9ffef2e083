"""SASL DIGEST-MD5, compatible with Apache BookKeeper: each side proves that it knows the password.

    client  (empty message)
    server  realm="bookkeeper",nonce="…",charset=utf-8,algorithm=md5-sess
    client  username="hd",nonce="…",cnonce="…",response=…, and fields that both sides know
    server  rspauth=…, which proves that the server also knows the password

The password is never sent, but nothing else is protected, so the connection should also use TLS.

Source: RFC 2831; the JDK's DigestMD5Client and DigestMD5Server; upstream SaslConstants.
"""

import base64
import hmac
import re
import secrets
from collections.abc import Callable, Mapping
from hashlib import md5

from bkctl.errors import UnauthorizedAccessError

REALM = "bookkeeper"
URI = "bookkeeper/bookkeeper"
_TOKEN_BYTES_MAX = 4096  # per message; Java has the same limit

_DIRECTIVE = re.compile(rb'[\s,]*([^\s,=]+)\s*=\s*(?:"((?:\\.|[^"\\])*)"|([^\s,"]*))(?=[\s,]|\Z)', re.DOTALL)
_QUOTED = re.compile(rb"\\(.)", re.DOTALL)
_TO_QUOTE = re.compile(rb'(["\\\x00-\x08\x0b\x0c\x0e-\x1f\x7f])')


def _new_nonce() -> bytes:
    return base64.b64encode(secrets.token_bytes(30))


class DigestServer:
    """The server side of one authentication exchange. `passwords` maps user names to passwords.

    `name` is set to the authenticated user when `evaluate` has returned the last message.
    """

    def __init__(self, passwords: Mapping[str, str], new_nonce: Callable[[], bytes] = _new_nonce) -> None:
        self.name: str | None = None
        self._passwords = passwords
        self._nonce = new_nonce()
        self._challenged = False

    def evaluate(self, token: bytes) -> bytes:
        """Process a client message and return the response.

        Raises UnauthorizedAccessError with a log message.
        """
        if self.name is not None:
            raise UnauthorizedAccessError("authentication is already complete")
        if not self._challenged:  # this also rejects a second response after a wrong one
            if token:
                raise UnauthorizedAccessError("DIGEST-MD5 must begin with an empty message")
            self._challenged = True
            return b'realm="%b",nonce="%b",charset=utf-8,algorithm=md5-sess' % (REALM.encode(), self._nonce)
        self._challenged = False
        directives = _directives(token)
        user = _text(directives, b"username")
        expected = {b"nonce": self._nonce, b"realm": REALM.encode(), b"qop": b"auth", b"nc": b"00000001"}
        uri = directives.get(b"digest-uri", b"")
        for name, value in expected.items():
            if directives.get(name, b"auth" if name == b"qop" else b"") != value:
                raise UnauthorizedAccessError(f"{user}: unexpected {name.decode()} in DIGEST-MD5")
        if uri.lower() != URI.encode():
            raise UnauthorizedAccessError(
                f"{user}: DIGEST-MD5 was requested for the wrong service {uri.decode('latin-1')!r}"
            )
        password = self._passwords.get(user)
        keys = DigestKeys(user, password if password is not None else secrets.token_hex(), directives)
        matches = hmac.compare_digest(directives.get(b"response", b""), keys.response(b"AUTHENTICATE", uri))
        if password is None:
            raise UnauthorizedAccessError(f"unknown user {user}")
        if not matches:
            raise UnauthorizedAccessError(f"wrong password for {user}")
        if directives.get(b"authzid", user.encode()) != user.encode():
            raise UnauthorizedAccessError(f"{user} may not act as another user")
        self.name = user
        return b"rspauth=" + keys.response(b"", uri)


class DigestClient:
    """The client side of one authentication exchange. `uri` is the digest URI of the service."""

    def __init__(
        self, user: str, password: str, new_nonce: Callable[[], bytes] = _new_nonce, *, uri: str = URI
    ) -> None:
        self._user = user
        self._password = password
        self._uri = uri.encode()
        self._new_nonce = new_nonce
        self._expected = b""

    def begin(self) -> bytes:
        return b""

    def refresh_credentials(self) -> bool:
        return False

    def evaluate(self, token: bytes) -> bytes | None:
        """Return the response to a challenge, or None when the exchange is over.

        Raises UnauthorizedAccessError.
        """
        challenge = _directives(token)
        if self._expected:
            if not hmac.compare_digest(challenge.get(b"rspauth", b""), self._expected):
                raise UnauthorizedAccessError(f"it does not know the password of {self._user}")
            return None
        if challenge.get(b"algorithm") != b"md5-sess" or b"nonce" not in challenge:
            raise UnauthorizedAccessError("it does not offer DIGEST-MD5")
        if b"auth" not in re.split(rb"[\s,]+", challenge.get(b"qop", b"auth")):
            raise UnauthorizedAccessError(
                "it requires a DIGEST-MD5 security layer, which is obsolete and not supported"
            )
        user = self._user.encode()
        directives = {
            b"username": user,
            b"realm": challenge.get(b"realm", b""),
            b"nonce": challenge[b"nonce"],
            b"cnonce": self._new_nonce(),
            b"digest-uri": self._uri,
            b"authzid": user,
        }
        keys = DigestKeys(self._user, self._password, directives)
        self._expected = keys.response(b"", self._uri)
        quoted = b",".join(
            b'%b="%b"' % (name, _TO_QUOTE.sub(rb"\\\1", text)) for name, text in directives.items()
        )
        response = keys.response(b"AUTHENTICATE", self._uri)
        return b"charset=utf-8,%b,nc=00000001,response=%b,qop=auth" % (quoted, response)


class DigestKeys:
    """The session key that both sides derive from the password and the client's directives."""

    def __init__(self, user: str, password: str, directives: Mapping[bytes, bytes]) -> None:
        secret = md5(
            b":".join(
                map(
                    _encode_for_hash,
                    (user, directives.get(b"realm", b"").decode("utf-8", "replace"), password),
                )
            )
        )
        self._nonces = directives[b"nonce"], directives.get(b"cnonce", b"")
        parts = [
            secret.digest(),
            *self._nonces,
            *([directives[b"authzid"]] if b"authzid" in directives else ()),
        ]
        self._key = _hex(b":".join(parts))

    def response(self, method: bytes, uri: bytes) -> bytes:
        """Return the client's digest for the method AUTHENTICATE, or `rspauth` for an empty method."""
        nonce, cnonce = self._nonces
        return _hex(b":".join((self._key, nonce, b"00000001", cnonce, b"auth", _hex(method + b":" + uri))))


def _hex(data: bytes) -> bytes:
    return md5(data).hexdigest().encode()


def _encode_for_hash(text: str) -> bytes:
    """Encode text for hashing: as Latin-1 where possible, as the RFC requires, and otherwise as UTF-8."""
    try:
        return text.encode("latin-1")
    except UnicodeEncodeError:
        return text.encode()


def _directives(token: bytes) -> dict[bytes, bytes]:
    """Parse a message into {name: value}, keeping the first of several realms.

    Raises UnauthorizedAccessError.
    """
    if len(token) > _TOKEN_BYTES_MAX:
        raise UnauthorizedAccessError(f"a DIGEST-MD5 message is too long ({len(token)} bytes)")
    found: dict[bytes, bytes] = {}
    at = 0
    while (match := _DIRECTIVE.match(token, at)) is not None:
        name = match[1].lower()
        if name in found and name != b"realm":
            raise UnauthorizedAccessError("a DIGEST-MD5 message repeats a directive")
        found.setdefault(name, match[3] if match[2] is None else _QUOTED.sub(rb"\1", match[2]))
        at = match.end()
    if token[at:].strip(b" \t\r\n,"):
        raise UnauthorizedAccessError("malformed DIGEST-MD5 message")
    return found


def _text(directives: Mapping[bytes, bytes], name: bytes) -> str:
    try:
        return directives[name].decode()
    except KeyError, UnicodeDecodeError:
        raise UnauthorizedAccessError(f"a DIGEST-MD5 message has no {name.decode()}") from None
