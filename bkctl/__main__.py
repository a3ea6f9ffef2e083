"""The entry point of the program `bkctl` and of `python -m bkctl`."""

import atexit
import gc
import resource
import sys
from collections.abc import Sequence

from bkctl.cli.standard_streams import discard_unwritable_output, prepare_streams

_OPEN_FILES_MACOS = 10_240  # more is refused there, though the hard limit says "unlimited"

# By default, Python's cyclic garbage collector runs far more often. That wastes CPU time, because a command's
# imports create about 40,000 permanent objects, and the objects of a request are not in reference cycles.
_NEW_OBJECTS_PER_SEARCH = 50_000


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one command line (without the program's name); its exit code."""
    prepare_streams()
    _allow_open_files()
    words = sys.argv[1:] if arguments is None else arguments
    if arguments is None:
        gc.set_threshold(_NEW_OBJECTS_PER_SEARCH)
        atexit.register(gc.freeze)  # else Python searches all objects once more before it ends
    try:
        if words and words[0].startswith("__"):
            from bkctl.cli.hidden_commands import run_hidden

            if (code := run_hidden(words[0], words[1:])) is not None:
                return code
        from bkctl.cli.command_line import run_command_line

        code = run_command_line(words)
        if code != 0 and arguments is None:
            discard_unwritable_output()
        return code
    except KeyboardInterrupt:  # while it still loads
        return 130  # ExitCode.INTERRUPTED
    except ModuleNotFoundError as error:
        if not error.name or error.name.startswith("bkctl"):
            raise
        sys.stderr.write(
            f"bkctl: the command line needs the module {error.name}, which is not installed; "
            "install bkctl again without --no-deps\n"
        )
        return 1


def _allow_open_files() -> None:
    """Raise the limit of open files as far as the system allows, as a JVM does.

    systemd starts a service with 1,024 and allows 524,288. Unit files for Java do not ask for more.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for wanted in (hard, _OPEN_FILES_MACOS):
        if wanted == hard or soft < wanted:
            try:
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
                return
            except OSError, ValueError:
                pass


if __name__ == "__main__":
    sys.exit(main())
