"""Explains the return codes of BookKeeper's clients and bookies.

Numbers and names are upstream's. Source: upstream BKException.Code, BookieProtocol.
"""

from typing import NamedTuple

from bkctl.formats.result_code import ResultCode


class ReturnCode(NamedTuple):
    """A client return code. `name` is upstream's, as it appears in logs; the exception class adds BK."""

    number: int
    name: str
    meaning: str
    next: str


_DIAGNOSE = "bkctl ledger diagnose LEDGER"
_PROGRAM = "Fix the calling program."

CLIENT_CODES = (
    ReturnCode(0, "OK", "The operation succeeded.", ""),
    ReturnCode(
        -1,
        "ReadException",
        "No bookie returned the entry: its bookies did not respond or could not read it.",
        _DIAGNOSE,
    ),
    ReturnCode(
        -2,
        "QuorumException",
        "The quorum sizes do not fit the ensemble. Current versions do not use this code.",
        _PROGRAM,
    ),
    ReturnCode(
        -3,
        "NoBookieAvailableException",
        "No bookie is available. Current versions of the Java client do not use this code.",
        "bkctl bookie list",
    ),
    ReturnCode(
        -4, "DigestNotInitializedException", "The client has no digest for this ledger yet.", _PROGRAM
    ),
    ReturnCode(
        -5,
        "DigestMatchException",
        "The entry does not match its digest: a replica is corrupt, or the ledger was opened with another"
        " password or digest type.",
        "bkctl ledger verify LEDGER",
    ),
    ReturnCode(
        -6,
        "NotEnoughBookiesException",
        "There are fewer writable bookies than the ledger needs, or the racks allow too few of them.",
        "bkctl bookie list; bkctl rack show",
    ),
    ReturnCode(
        -7,
        "NoSuchLedgerExistsException",
        "The ledger is unknown to a bookie or to the metadata store: it was deleted or never created.",
        "bkctl ledger show LEDGER; if it was deleted with bkctl: bkctl undo list",
    ),
    ReturnCode(
        -8,
        "BookieHandleNotAvailableException",
        "The connection to the bookie failed or was lost. The outcome of the request is unknown.",
        "bkctl bookie ping BOOKIE",
    ),
    ReturnCode(-9, "ZKException", "ZooKeeper did not respond, or returned an error.", "bkctl cluster info"),
    ReturnCode(
        -10,
        "LedgerRecoveryException",
        "The ledger could not be recovered, because too few of its bookies responded to determine its end.",
        _DIAGNOSE,
    ),
    ReturnCode(
        -11,
        "LedgerClosedException",
        "The ledger is closed and accepts no more entries. Another client may have recovered it.",
        "Write to a new ledger. To inspect this one: bkctl ledger show LEDGER",
    ),
    ReturnCode(
        -12,
        "WriteException",
        "A bookie could not store the entry.",
        "bkctl bookie why-readonly BOOKIE; then read its log",
    ),
    ReturnCode(
        -13,
        "NoSuchEntryException",
        "The bookies do not have the entry. It may be beyond the end of the ledger.",
        "bkctl ledger show LEDGER; bkctl ledger replicas LEDGER --missing",
    ),
    ReturnCode(-14, "IncorrectParameterException", "An argument is invalid. Nothing was done.", _PROGRAM),
    ReturnCode(-15, "InterruptedException", "The thread was interrupted while it waited.", "Try it again."),
    ReturnCode(
        -16,
        "ProtocolVersionException",
        "The bookie does not support this protocol version.",
        "Update the older side: bkctl cluster status -o wide",
    ),
    ReturnCode(
        -17,
        "MetadataVersionException",
        "Another client changed the ledger's metadata concurrently, so this change was not applied.",
        "Reopen the ledger and retry.",
    ),
    ReturnCode(-18, "MetaStoreException", "The metadata store reported an error.", "bkctl cluster info"),
    ReturnCode(-19, "ClientClosedException", "The program has closed its client already.", _PROGRAM),
    ReturnCode(-20, "LedgerExistException", "There is already a ledger with this id.", "Choose another id."),
    ReturnCode(
        -21,
        "AddEntryQuorumTimeoutException",
        "Too few bookies acknowledged the entry in time (addEntryQuorumTimeoutSec). It may still be stored.",
        "bkctl bookie ping --all --write",
    ),
    ReturnCode(-22, "DuplicateEntryIdException", "The writer has already used this entry id.", _PROGRAM),
    ReturnCode(
        -23,
        "TimeoutException",
        "A bookie did not respond in time. The outcome of the request is unknown.",
        "bkctl bookie ping --all",
    ),
    ReturnCode(
        -24,
        "SecurityException",
        "The TLS handshake or authentication failed.",
        "Compare the security settings of the client and the bookie: bkctl doctor tls",
    ),
    ReturnCode(
        -25,
        "NoSuchLedgerExistsOnMetadataServerException",
        "The ledger is not in the metadata store: it was deleted or never created.",
        "Check the cluster: bkctl cluster info; if it was deleted with bkctl: bkctl undo list",
    ),
    ReturnCode(-100, "IllegalOpException", "The ledger or the handle does not allow this.", _PROGRAM),
    ReturnCode(
        -101,
        "LedgerFencedException",
        "Another client fenced the ledger to recover it, so this writer cannot continue.",
        "Write to a new ledger. Acknowledged entries are kept.",
    ),
    ReturnCode(
        -102,
        "UnauthorizedAccessException",
        "The ledger password is wrong, or the client is not authenticated or lacks the permission.",
        "Specify the ledger's password with --password-file or BKCTL_LEDGER_PASSWORD. To authenticate,"
        " see 'bkctl context set --help'. Each bookie grants permissions in its bkctl.rightsFile",
    ),
    ReturnCode(
        -103,
        "UnclosedFragmentException",
        "The ledger's last segment is still being written, so it cannot be re-replicated.",
        "Wait until the writer closes it, or stop the writer: bkctl ledger recover LEDGER",
    ),
    ReturnCode(
        -104,
        "WriteOnReadOnlyBookieException",
        "The bookie is read-only. Writers replace it if another bookie is available.",
        "bkctl bookie why-readonly BOOKIE",
    ),
    ReturnCode(
        -105,
        "TooManyRequestsException",
        "The bookie is overloaded and rejected the request.",
        "Retry later, and check the bookie's latency: bkctl bookie ping BOOKIE",
    ),
    ReturnCode(
        -106,
        "LedgerIdOverflowException",
        "The cluster has no ledger ids of this length left.",
        "bkctl cluster info",
    ),
    ReturnCode(
        -107,
        "MetadataSerializationException",
        "The ledger's metadata is corrupt or has a newer format version.",
        "bkctl ledger show LEDGER --raw",
    ),
    ReturnCode(
        -108,
        "DataUnknownException",
        "The bookie may have lost entries of this ledger and is copying them back, so it does not know"
        " whether it stored this entry.",
        "Read from another bookie. To follow the repair: bkctl health",
    ),
    ReturnCode(
        -200,
        "ReplicationException",
        "Autorecovery could not re-replicate a ledger fragment.",
        "bkctl autorecovery verify LEDGER",
    ),
    ReturnCode(
        -999,
        "UnexpectedConditionException",
        "An error occurred that has no specific code.",
        "Read the surrounding log lines.",
    ),
)

BOOKIE_MEANINGS: dict[ResultCode, tuple[str, str]] = {  # other codes use their client error's text
    ResultCode.EOK: ("The request succeeded.", ""),
    ResultCode.EBADREQ: (
        "The request is malformed, too large, or not allowed for this ledger.",
        "See the bookie's log for the cause.",
    ),
    ResultCode.EIO: (
        "A disk operation on the bookie failed or timed out.",
        "bkctl bookie why-readonly BOOKIE; then read its log",
    ),
}
