"""The directory that the tests put on the PYTHONPATH of their children."""

import os


def python_path(*directories: str | os.PathLike[str]) -> str:
    """Return a PYTHONPATH with `directories`, on which a child still finds this directory."""
    return os.pathsep.join(dict.fromkeys([os.path.dirname(__file__), *map(os.fspath, directories)]))
