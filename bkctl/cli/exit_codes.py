"""The exit codes of `bkctl`. Scripts depend on these numbers, so they must not change.

`bookie start` has its own codes, `errors.BookieExitCode`. The man pages and the manual take the meanings from
this module.
"""

import enum

from bkctl import errors


class ExitCode(enum.IntEnum):
    """The exit codes of all commands except `bookie start`."""

    DONE = 0
    FAILED = 1
    USAGE = 2
    NOT_FOUND = 3
    REFUSED = 4
    NOT_AUTHORISED = 5
    UNREACHABLE = 6
    INTEGRITY = 7
    CONFLICT = 8
    PARTIAL = 9
    UNHEALTHY = 10
    DEGRADED = 11
    TIMED_OUT = 124
    INTERRUPTED = 130
    CLOSED_PIPE = 141
    TERMINATED = 143


MEANINGS: dict[int, str] = {
    ExitCode.DONE: "Success; the cluster is healthy, or the answer is yes.",
    ExitCode.FAILED: "Unexpected failure.",
    ExitCode.USAGE: "The command line, or a file or setting that it specifies, is invalid.",
    ExitCode.NOT_FOUND: "The ledger, bookie or file does not exist.",
    ExitCode.REFUSED: "A safety check rejected the operation, or it was not confirmed.",
    ExitCode.NOT_AUTHORISED: "Not authorised.",
    ExitCode.UNREACHABLE: "The metadata store, or too many bookies, cannot be reached.",
    ExitCode.INTEGRITY: "Data is corrupt, or a replica is missing.",
    ExitCode.CONFLICT: "Conflict: the object was changed or fenced, already exists, or the cookie differs.",
    ExitCode.PARTIAL: "Partial result: some items have failed, or requested data is left out.",
    ExitCode.UNHEALTHY: "Unhealthy, or the answer is no.",
    ExitCode.DEGRADED: "Warnings only.",
    ExitCode.TIMED_OUT: "The command did not finish within --timeout.",
    ExitCode.INTERRUPTED: "Interrupted by Ctrl-C.",
    ExitCode.CLOSED_PIPE: "The output pipe was closed.",
    ExitCode.TERMINATED: "Terminated by SIGTERM or SIGHUP.",
}

NEXT_STEPS: dict[int, str] = {  # the advice that `bkctl explain` prints
    ExitCode.DONE: "",
    ExitCode.FAILED: "Run it again with -v, which shows where it failed.",
    ExitCode.USAGE: "Correct the input that the message names; --help shows examples.",
    ExitCode.NOT_FOUND: "List what exists: bkctl ledger list, bkctl bookie list",
    ExitCode.REFUSED: "Read the reason. If only a confirmation is missing, add what the message names.",
    ExitCode.NOT_AUTHORISED: "Provide the password, credentials or permission that the message names.",
    ExitCode.UNREACHABLE: "bkctl cluster info; bkctl bookie ping --all",
    ExitCode.INTEGRITY: "The message names the file or the ledger: bkctl ledger verify LEDGER",
    ExitCode.CONFLICT: "Inspect the current state before you retry. For cookies: bkctl cookie diff -c FILE",
    ExitCode.PARTIAL: "Fix the causes that the output names, and run the command again.",
    ExitCode.UNHEALTHY: "The output says why. For a cluster: bkctl health",
    ExitCode.DEGRADED: "bkctl health; --mute CODE=2h silences a known problem",
    ExitCode.TIMED_OUT: "Increase --timeout, or check that all bookies respond: bkctl bookie ping --all",
    ExitCode.INTERRUPTED: "Run the command again; it resumes or starts over.",
    ExitCode.CLOSED_PIPE: "",
    ExitCode.TERMINATED: "Run the command again; it resumes or starts over.",
}

BOOKIE_START_MEANINGS: dict[int, str] = {
    errors.BookieExitCode.STOPPED: "Stopped gracefully.",
    errors.BookieExitCode.CONFIGURATION: "The configuration cannot be used.",
    errors.BookieExitCode.SERVER: "The command line is wrong, or a port cannot be used.",
    errors.BookieExitCode.METADATA: "The metadata store cannot be used.",
    errors.BookieExitCode.REGISTRATION: "The bookie cannot be registered: another process may have its name.",
    errors.BookieExitCode.BOOKIE: "The bookie's cookie, disks or journal failed.",
    ExitCode.CONFLICT: "The process in --pid-file is still running.",
    errors.BookieExitCode.INTERRUPTED: "Stopped during start-up, or by a second signal.",
}


BOOKIE_START_NEXT_STEPS: dict[int, str] = {
    errors.BookieExitCode.STOPPED: "",
    errors.BookieExitCode.CONFIGURATION: "bkctl doctor conf -c FILE",
    errors.BookieExitCode.SERVER: "Check whether another process uses the port: bkctl doctor net -c FILE",
    errors.BookieExitCode.METADATA: "Start it again once the store responds: bkctl cluster info",
    errors.BookieExitCode.REGISTRATION: "Stop the other process, or give one of them a bookieId of its own.",
    errors.BookieExitCode.BOOKIE: "bkctl doctor disk cookie -c FILE; bkctl cookie diff -c FILE",
    ExitCode.CONFLICT: "Stop that process, or delete the file if it is not a bookie.",
    errors.BookieExitCode.INTERRUPTED: "Start it again: the journal makes that safe.",
}


_BY_CLASS: dict[type[Exception], ExitCode] = {
    errors.BadInputError: ExitCode.USAGE,
    errors.NotFoundError: ExitCode.NOT_FOUND,
    errors.RefusedError: ExitCode.REFUSED,
    errors.ConflictError: ExitCode.CONFLICT,
    errors.PartialResultError: ExitCode.PARTIAL,
    errors.RestartError: ExitCode.PARTIAL,
    errors.CorruptDataError: ExitCode.INTEGRITY,
    errors.MetadataUnreachableError: ExitCode.UNREACHABLE,
    errors.MetadataMigratingError: ExitCode.REFUSED,
    errors.MetadataLostError: ExitCode.UNREACHABLE,
    errors.MetadataAccessError: ExitCode.NOT_AUTHORISED,
    errors.NoNodeError: ExitCode.NOT_FOUND,
    errors.NoClusterError: ExitCode.NOT_FOUND,
    errors.NodeExistsError: ExitCode.CONFLICT,
    errors.BadVersionError: ExitCode.CONFLICT,
    errors.NotEmptyError: ExitCode.CONFLICT,
    errors.ReadError: ExitCode.UNREACHABLE,
    errors.UnconfirmedEndError: ExitCode.PARTIAL,
    errors.NoBookieAvailableError: ExitCode.UNREACHABLE,
    errors.DigestMatchError: ExitCode.INTEGRITY,
    errors.NotEnoughBookiesError: ExitCode.UNREACHABLE,
    errors.NoSuchLedgerError: ExitCode.NOT_FOUND,
    errors.BookieHandleNotAvailableError: ExitCode.UNREACHABLE,
    errors.LedgerRecoveryError: ExitCode.UNREACHABLE,
    errors.LedgerClosedError: ExitCode.CONFLICT,
    errors.WriteError: ExitCode.UNREACHABLE,
    errors.NoSuchEntryError: ExitCode.NOT_FOUND,
    errors.IncorrectParameterError: ExitCode.USAGE,
    errors.MetadataVersionError: ExitCode.CONFLICT,
    errors.LedgerExistsError: ExitCode.CONFLICT,
    errors.AddEntryQuorumTimeoutError: ExitCode.UNREACHABLE,
    errors.DuplicateEntryIdError: ExitCode.CONFLICT,
    errors.RequestTimeoutError: ExitCode.UNREACHABLE,
    errors.SecurityError: ExitCode.NOT_AUTHORISED,
    errors.NoSuchLedgerOnMetadataServerError: ExitCode.NOT_FOUND,
    errors.IllegalOperationError: ExitCode.REFUSED,
    errors.LedgerFencedError: ExitCode.CONFLICT,
    errors.UnauthorizedAccessError: ExitCode.NOT_AUTHORISED,
    errors.WriteOnReadOnlyBookieError: ExitCode.CONFLICT,
    errors.TooManyRequestsError: ExitCode.UNREACHABLE,
    errors.MetadataSerializationError: ExitCode.INTEGRITY,
    errors.DataUnknownError: ExitCode.UNREACHABLE,
}


def exit_code_of(error: Exception) -> int:
    """Return the exit code of the error's nearest class in the table, or 1."""
    if isinstance(error, errors.BookieStartError):
        return error.exit_code
    for cls in type(error).__mro__:
        if cls in _BY_CLASS:
            return _BY_CLASS[cls]
    return ExitCode.FAILED


def error_name(error: Exception) -> str:
    """Return the name of an error in JSON output. Scripts know some only by that of their base class."""
    for kind in (errors.InvalidArgumentError, errors.WriterFailedError):
        if isinstance(error, kind):
            return kind.__bases__[0].__name__
    return type(error).__name__


def java_shell_code(code: int, failure: int = 255) -> int:
    """Translate an exit code to that of BookieShell, which uses `failure` for every failure."""
    return failure if 0 < code < ExitCode.INTERRUPTED else code
