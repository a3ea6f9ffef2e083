"""Prints the locked versions of all packages except bkctl's direct dependencies.

They are the constraints of `make lowest`, so that a new release of another package cannot change its result.
"""

import re
import tomllib
from pathlib import Path

from packaging.requirements import Requirement

_UNPINNED = {"multidict"}  # the oldest aiohttp rejects its locked version


def main() -> None:
    dependencies = tomllib.loads(Path("pyproject.toml").read_text())["project"]["dependencies"]
    direct = {Requirement(each).name for each in dependencies}
    for pin in re.findall(r"(?m)^(\w.*) \\$", Path("requirements.lock").read_text()):
        if Requirement(pin).name not in direct | _UNPINNED:
            print(pin)


if __name__ == "__main__":
    main()
