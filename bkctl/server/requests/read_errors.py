"""Chooses the response to a failed read, so that no client takes a temporary condition for lost data.

Pulsar rewinds a subscription after EIO, and bkctl's repairs count it as an unreadable replica. Both retry
after ETOOMANYREQUESTS. In a recovery, however, the Java client reports only a timeout as temporary.
"""

import errno

from bkctl.errors import BookKeeperError, ReadError, TooManyRequestsError
from bkctl.formats.result_code import ResultCode, code_of_error

# A slow disk, a directory that is going offline, and a lack of descriptors or memory.
_TEMPORARY = frozenset((errno.ETIMEDOUT, errno.ENODEV, errno.EMFILE, errno.ENFILE, errno.ENOMEM))


def disk_error(what: str, cause: Exception) -> BookKeeperError:
    """Return the error of a request whose disk read has failed with `cause`."""
    if isinstance(cause, OSError) and cause.errno in _TEMPORARY:
        return TooManyRequestsError(f"{what}: {cause}")
    return ReadError(f"{what}: {cause}")


def must_time_out(error: BookKeeperError) -> bool:
    """Return whether the Java client's fencing read gets no response instead of this error."""
    return isinstance(error, TooManyRequestsError)


def v2_rc(error: BookKeeperError, *, identified: bool, fencing: bool) -> int:
    """Return the v2 result code of a read. `identified` is true for bkctl's client.

    "Unknown" needs another code, because the Java client closes a v2 connection on the code 107.
    """
    code = code_of_error(error)
    if code is ResultCode.EUNKNOWNLEDGERSTATE:
        code = ResultCode.EIO if identified or fencing else ResultCode.ETOOMANYREQUESTS
    return code.rc
