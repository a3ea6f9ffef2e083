"""Names the user of this process."""

import getpass
import os


def login_name() -> str:
    """Return the user's login name, or the user id if it has no name, as in many containers."""
    try:
        return getpass.getuser()
    except KeyError, OSError:
        return str(os.getuid())
