"""The result codes of the bookie protocol, and the exceptions that correspond to them.

The values are part of the wire protocol and must not change.

Source: upstream BookieProtocol, BKException.Code.
"""

import enum
from collections.abc import Callable

from bkctl.errors import (
    BookKeeperError,
    DataUnknownError,
    IllegalOperationError,
    IncorrectParameterError,
    LedgerFencedError,
    NoSuchEntryError,
    NoSuchLedgerError,
    ProtocolVersionError,
    TooManyRequestsError,
    UnauthorizedAccessError,
    WriteOnReadOnlyBookieError,
)


class ResultCode(enum.Enum):
    """A result as (v2 rc, v3 status, exception class). Without a class, the operation determines it."""

    EOK = (0, 0, None)
    ENOLEDGER = (1, 402, NoSuchLedgerError)
    ENOENTRY = (2, 403, NoSuchEntryError)
    EBADREQ = (100, 404, None)
    EIO = (101, 501, None)
    EUA = (102, 502, UnauthorizedAccessError)
    EBADVERSION = (103, 503, ProtocolVersionError)
    EFENCED = (104, 504, LedgerFencedError)
    EREADONLY = (105, 505, WriteOnReadOnlyBookieError)
    ETOOMANYREQUESTS = (106, 506, TooManyRequestsError)
    # Java v2 clients close the connection at rc 107, so bookies send them EIO instead.
    EUNKNOWNLEDGERSTATE = (107, 507, DataUnknownError)

    def __init__(self, rc: int, status: int, error: type[BookKeeperError] | None) -> None:
        self.rc = rc
        self.status = status
        self.error = error


BY_RC = {code.rc: code for code in ResultCode}
BY_STATUS = {code.status: code for code in ResultCode}
_BY_ERROR = {code.error: code for code in ResultCode if code.error is not None}


def explain_unauthenticated(permission: str, wanted: str = "TLS or authentication") -> str:
    """Explain why a bookie returns EUA to an unauthenticated client that needs the given permission."""
    password = "" if permission == "read" else "the ledger's password is wrong, or "
    return f"{password}the bookie requires {wanted} to {permission}"


def error_from_rc(
    rc: int,
    default: type[BookKeeperError],
    where: str,
    permission: str = "write",
    explain_rejection: Callable[[str], str] = explain_unauthenticated,
) -> BookKeeperError:
    """Return the exception for a non-zero v2 result code.

    Args:
        default: The operation's exception for EBADREQ, EIO and unknown codes: ReadError, WriteError or
            SecurityError.
        where: The bookie, ledger and entry, for the message.
        permission: The permission that the operation needs.
        explain_rejection: Explains why the bookie may have denied that permission.
    """
    return _error(BY_RC.get(rc), f"rc {rc}", default, where, permission, explain_rejection)


def error_from_status(
    status: int,
    default: type[BookKeeperError],
    where: str,
    permission: str = "write",
    explain_rejection: Callable[[str], str] = explain_unauthenticated,
) -> BookKeeperError:
    """Return the exception for a non-zero v3 status; see `error_from_rc`."""
    return _error(BY_STATUS.get(status), f"status {status}", default, where, permission, explain_rejection)


def _error(
    code: ResultCode | None,
    number: str,
    default: type[BookKeeperError],
    where: str,
    permission: str,
    explain_rejection: Callable[[str], str],
) -> BookKeeperError:
    if code is None:
        return default(f"{where}: unknown {number}")
    assert code is not ResultCode.EOK, where
    reason = ""
    if code is ResultCode.EUA:
        reason = f": {explain_rejection(permission)}"
    elif code is ResultCode.EUNKNOWNLEDGERSTATE:
        reason = ": the bookie's replica may be incomplete or inaccessible"
    return (code.error or default)(f"{where}: {code.name}{reason}")


def code_of_error(error: BookKeeperError) -> ResultCode:
    """Return the code with which a bookie reports `error`. The default is EIO."""
    if isinstance(error, IllegalOperationError | IncorrectParameterError):
        return ResultCode.EBADREQ
    return _BY_ERROR.get(type(error), ResultCode.EIO)
