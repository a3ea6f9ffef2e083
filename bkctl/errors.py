"""Exceptions that bkctl raises.

All of them derive from `BkctlError`. The exit codes are those of the command line.

    BkctlError
    ├── BadInputError                invalid argument, setting or input file             (exit 2)
    │   └── InvalidArgumentError         names the argument; also a TypeError and a ValueError
    ├── NotFoundError                the named object does not exist                     (exit 3)
    ├── RefusedError                 failed safety check or missing confirmation         (exit 4)
    ├── ConflictError                already exists, already running, or not empty       (exit 8)
    │   └── WriterFailedError            a stream's writer has failed; also of the cause's class
    ├── CorruptDataError             malformed data on disk, on the wire or in metadata  (exit 7)
    ├── PartialResultError           the result is incomplete; see `result`              (exit 9)
    ├── EntryGivenUpError            the entry's loss was accepted; also a BookKeeperError
    ├── BookieStartError             a bookie cannot start; see BookieExitCode
    ├── MetadataStoreError           a metadata operation failed
    │   ├── MetadataUnreachableError     the store is unavailable or timed out           (exit 6)
    │   ├── MetadataLostError            the session expired or was closed
    │   ├── MetadataAccessError          authentication or authorization failed          (exit 5)
    │   ├── NoClusterError               there is no cluster at the ledgers root         (exit 3)
    │   ├── MetadataMigrationError       Pulsar is migrating or has migrated the store   (exit 4)
    │   │   └── MetadataMigratingError   a migration is running; retry when it has ended
    │   ├── WrongClusterError            the address leads to another cluster            (exit 4)
    │   ├── UnsupportedByStoreError      this kind of store cannot do what was asked     (exit 4)
    │   └── NoNodeError · NodeExistsError · BadVersionError · NotEmptyError
    └── BookKeeperError              a BookKeeper client return code; see `code`
        ├── one class per code
        └── UnconfirmedEndError          a ReadError; acknowledged data may be left out  (exit 9)

Source: upstream BKException.Code.
"""

import enum
from functools import cache
from typing import Any, ClassVar


class ConnectionFault(enum.StrEnum):
    """The cause of a failed connection or request, for callers that choose a remedy."""

    TIMEOUT = "timeout"
    SECURITY = "security"  # any other failure of TLS or authentication
    HOSTNAME_MISMATCH = "hostname_mismatch"  # the peer's certificate does not name its host
    OWN_CERTIFICATE = "own_certificate"  # the peer requires or rejects the certificate of this side
    IDENTITY_MISMATCH = "identity_mismatch"  # the bookie's address leads to another peer
    PROXY = "proxy"  # the client's own proxy has failed, so the state of the peer is unknown
    REJECTED = "rejected"  # the bookie has responded with an error, or is too old for the request


class BkctlError(Exception):
    """Base class of all exceptions that bkctl raises.

    `str(error)` is a single line for the user that says what failed, where, and what to do about it.

    Attributes:
        fault: The cause of a failed connection or request, if it is known.
        retriable: Whether the same call may succeed later without intervention.
    """

    fault: ConnectionFault | None = None
    retriable: ClassVar[bool] = False


class BadInputError(BkctlError):
    """An argument, option, configuration value or input file is invalid."""


class RefusedError(BkctlError):
    """An operation was not performed because a safety check failed or a confirmation is missing."""


class NotRecordedError(RefusedError):
    """A metadata change was not made because the previous value could not be saved in the undo log."""


class NotFoundError(BkctlError):
    """The named object, such as a stream, namespace or subscriber, does not exist."""


class ConflictError(BkctlError):
    """An operation conflicts with the current state: its target exists, is in use, or is not empty."""


class PartialResultError(BkctlError):
    """An operation has ended, but has left out a part of what was requested.

    Attributes:
        result: The incomplete result, which has the operation's return type.
    """

    def __init__(self, message: str, result: Any = None) -> None:
        super().__init__(message)
        self.result = result


class RestartError(BkctlError):
    """The command of a rolling restart failed, or its bookie did not become healthy."""


class StreamTakenError(ConflictError):
    """Another writer has taken over the stream."""


class RecordsGoneError(NotFoundError):
    """The records that a stream reader would return next were truncated or deleted."""


class PositionBeyondEndError(NotFoundError):
    """A stream has never reached the position at which a reader starts. It may have been created again."""


class CorruptDataError(BkctlError):
    """Data read from disk, the network or the metadata store does not conform to its format."""


class BookieExitCode(enum.IntEnum):
    """Exit codes of `bkctl bookie start`.

    The values are those of Apache BookKeeper's `ExitCode`, so existing service definitions keep working. Only
    `INTERRUPTED` is specific to bkctl.
    """

    STOPPED = 0
    CONFIGURATION = 1
    SERVER = 2
    METADATA = 3
    REGISTRATION = 4
    BOOKIE = 5
    INTERRUPTED = 130  # by a signal during startup, or by a second signal


class BookieStartError(BkctlError):
    """A bookie cannot start. The exit code of the process identifies the cause."""

    def __init__(self, message: str, exit_code: int = BookieExitCode.BOOKIE) -> None:
        super().__init__(message)
        self.exit_code = exit_code


class MetadataStoreError(BkctlError):
    """A metadata store operation failed."""


class MetadataUnreachableError(MetadataStoreError):
    """The metadata store is unavailable. A write that was in flight may or may not have been applied."""

    retriable = True


class MetadataLostError(MetadataStoreError):
    """The session has ended, or the store no longer shows the cluster that was opened.

    This never means that the cluster is empty.
    """


class MetadataAccessError(MetadataStoreError):
    """The metadata store rejected the client's credentials, or denied permission for the operation."""


class NoClusterError(MetadataStoreError, NotFoundError):
    """The metadata store is reachable, but has no BookKeeper cluster at the given ledgers root."""


class MetadataMigrationError(MetadataStoreError, RefusedError):
    """Pulsar is migrating the cluster's metadata to another store, or has completed that migration."""


class MetadataMigratingError(MetadataMigrationError, MetadataUnreachableError):
    """A write was not sent, because a migration is running. Callers wait for its end as for an outage."""


class WrongClusterError(MetadataStoreError, RefusedError):
    """A context, client, plan or namespace belongs to another cluster than the one that was reached."""


class UnsupportedByStoreError(MetadataStoreError, RefusedError):
    """The metadata store lacks a feature that the operation needs, such as transactions."""


class NoNodeError(MetadataStoreError):
    """The metadata store has no node at the given path."""


class NodeExistsError(MetadataStoreError):
    """A node already exists at the given path. An earlier attempt of the same client may have created it."""


class BadVersionError(MetadataStoreError):
    """A compare-and-set failed because the node does not have the expected version."""


class NotEmptyError(MetadataStoreError):
    """A node cannot be deleted because it has children."""


class BookKeeperError(BkctlError):
    """Base class of the errors that correspond to a BookKeeper client return code.

    Attributes:
        code: The return code, as defined by Apache BookKeeper's `BKException.Code`.
    """

    code: ClassVar[int] = -999


class ReadError(BookKeeperError):
    """An entry or the last add confirmed could not be read."""

    code = -1
    retriable = True


class UnconfirmedEndError(ReadError):
    """A ledger or stream may have acknowledged data that its writer has not confirmed to readers.

    The writer has died, has stalled, or is idle and sends no explicit LAC. A recovery reveals the data.
    """


class NoBookieAvailableError(BookKeeperError):
    """No bookie is available for the operation."""

    code = -3
    retriable = True


class BookiesUnreachableError(NoBookieAvailableError):
    """Bookies are registered, but none responds to this machine. They may be serving other clients."""


class DigestMatchError(BookKeeperError):
    """An entry failed verification: its digest does not match, or it is not the requested entry."""

    code = -5


class NotEnoughBookiesError(BookKeeperError):
    """Too few writable bookies satisfy the placement policy to form or repair an ensemble."""

    code = -6
    retriable = True


class NoSuchLedgerError(BookKeeperError):
    """A bookie has no data for the ledger. Its metadata may still exist."""

    code = -7


class BookieHandleNotAvailableError(BookKeeperError):
    """The connection to a bookie failed or was lost. The outcome of the request is unknown."""

    code = -8
    retriable = True


class LedgerRecoveryError(BookKeeperError):
    """A ledger could not be recovered. It may be left in the IN_RECOVERY state, and retrying is safe."""

    code = -10
    retriable = True


class LedgerClosedError(BookKeeperError):
    """The ledger or its writer is closed and accepts no more adds."""

    code = -11


class WriteError(BookKeeperError):
    """A bookie failed to store an entry, and the writer could not work around the failure."""

    code = -12
    retriable = True


class NoSuchEntryError(BookKeeperError):
    """A bookie does not have the requested entry."""

    code = -13


class IncorrectParameterError(BookKeeperError):
    """An argument is invalid, such as inconsistent quorum sizes, a negative id or an oversized entry."""

    code = -14


class InvalidArgumentError(BadInputError, IncorrectParameterError, TypeError, ValueError):
    """An argument has the wrong type or is out of range. The message names it, and nothing was changed.

    It derives from each class with which an application may expect an invalid argument to be reported.
    """


class ProtocolVersionError(BookKeeperError):
    """A bookie does not support the protocol version of the request."""

    code = -16


class MetadataVersionError(BookKeeperError):
    """A ledger's metadata was modified concurrently by another client."""

    code = -17


class ClientClosedError(BookKeeperError):
    """The client or reader was closed before or during the call."""

    code = -19


class LedgerExistsError(BookKeeperError):
    """A ledger with the requested id already exists."""

    code = -20


class AddEntryQuorumTimeoutError(BookKeeperError):
    """An add did not reach its ack quorum within `add_quorum_timeout_ms`."""

    code = -21


class DuplicateEntryIdError(BookKeeperError):
    """An entry with the same id was already added through this `LedgerWriterAdv`."""

    code = -22


class RequestTimeoutError(BookKeeperError):
    """A bookie did not respond in time. The outcome of the request is unknown."""

    code = -23
    fault: ConnectionFault | None = ConnectionFault.TIMEOUT
    retriable = True


class SecurityError(BookKeeperError):
    """A secure connection could not be established, for example because the TLS handshake failed."""

    code = -24
    fault: ConnectionFault | None = ConnectionFault.SECURITY


class NoSuchLedgerOnMetadataServerError(BookKeeperError):
    """The ledger does not exist in the metadata store."""

    code = -25


class IllegalOperationError(BookKeeperError):
    """The operation is not allowed on this handle or in this context."""

    code = -100


class LedgerFencedError(BookKeeperError):
    """The ledger was fenced by another client, so its writer can add no more entries."""

    code = -101


class WriterFencedError(LedgerFencedError, LedgerClosedError):
    """A writer rejects an add because another client has fenced its ledger.

    Depending on the order of responses, an add learns of the fence either from a bookie (`LedgerFencedError`)
    or from the already closed writer (`LedgerClosedError`). This class derives from both, so applications can
    catch either.
    """


class UnauthorizedAccessError(BookKeeperError):
    """The ledger password is wrong, authentication failed, or the client lacks a permission."""

    code = -102
    fault: ConnectionFault | None = ConnectionFault.SECURITY


class WriteOnReadOnlyBookieError(BookKeeperError):
    """A bookie rejected a write because it is read-only."""

    code = -104


class TooManyRequestsError(BookKeeperError):
    """A bookie is overloaded, or a writer has reached its limit of outstanding adds."""

    code = -105
    retriable = True


class LedgerIdOverflowError(BookKeeperError):
    """No further ledger id can be generated."""

    code = -106


class MetadataSerializationError(BookKeeperError):
    """Ledger metadata cannot be represented in its storage format."""

    code = -107


class DataUnknownError(BookKeeperError):
    """A bookie cannot tell whether it ever stored the entry, because it may have lost data."""

    code = -108
    retriable = True


class UnexpectedConditionError(BookKeeperError):
    """An internal invariant was violated, or the ledger's metadata is in an unexpected state."""

    code = -999


class EntryGivenUpError(BkctlError):
    """An entry cannot be read, and an operator has accepted its loss. Retrying does not help.

    Each instance is also of the class that the bookies' responses would raise otherwise, such as
    NoSuchEntryError or DigestMatchError, so existing handlers and exit codes apply. Catch this class first.
    """

    retriable: ClassVar[bool] = False

    def __reduce__(self) -> tuple[Any, ...]:
        return given_up_error, (type(self).__bases__[-1], str(self))


def given_up_error(kind: type[BookKeeperError], message: str) -> BookKeeperError:
    """Return an EntryGivenUpError that is also an instance of `kind`."""
    error: BookKeeperError = _combined(EntryGivenUpError, kind)(message)  # type: ignore[arg-type]
    return error


class WriterFailedError(ConflictError):
    """A stream's writer accepts no more records, because an earlier write has failed.

    Each instance is also of the class of that failure, such as NotEnoughBookiesError. `retriable` tells
    whether a new writer may succeed; this one never does.
    """

    def __reduce__(self) -> tuple[Any, ...]:
        return _writer_failed_error, (type(self).__bases__[-1], str(self))


def writer_failed_error(cause: BkctlError, message: str) -> ConflictError:
    """Return the error for a call to a stream's writer that has ended because of `cause`."""
    if isinstance(cause, StreamTakenError):
        return StreamTakenError(message)
    if isinstance(cause, ConflictError | ClientClosedError | EntryGivenUpError):
        return ConflictError(message)
    return _writer_failed_error(type(cause), message)


def _writer_failed_error(kind: type[BkctlError], message: str) -> WriterFailedError:
    error: WriterFailedError = _combined(WriterFailedError, kind)(message)  # type: ignore[arg-type]
    return error


@cache
def _combined(first: type, second: type) -> type:
    return type(first.__name__, (first, second), {})


BY_CODE: dict[int, type[BookKeeperError]] = {cls.code: cls for cls in BookKeeperError.__subclasses__()}
"""The exception class for each of Apache BookKeeper's client return codes."""
