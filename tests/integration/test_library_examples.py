"""The examples of the README and the library's pages run as written, but for the address of the cluster."""

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from bkctl.operations import BookKeeperAdmin
from tests.support.cluster import Cluster
from tests.support.command_line import said

TOP = Path(__file__).parents[2]
EXAMPLES = {
    f"{page} {number}": code
    for page in (
        "docs/library/ledgers.md",
        "docs/library/streams.md",
        "docs/library/statistics.md",
        "README.md",
        "docs/library/admin.md",
    )
    for number, code in enumerate(re.findall(r"```python\n(.*?)```", (TOP / page).read_text(), re.DOTALL), 1)
}
SAYS = {
    "docs/library/ledgers.md 1": "999 b'entry 999'\n",
    "docs/library/ledgers.md 2": "read b'event 0'\nread b'event 1'\nread b'event 2'\n",
    "docs/library/ledgers.md 3": (
        '[b"the old leader\'s last word"]\nthe old leader is fenced: LedgerFencedError\n'
    ),
    "docs/library/ledgers.md 4": "b'one'\nb'two'\nb'three'\n",
    "docs/library/streams.md 1": "1,0,999 b'hello 999'\n",
    "docs/library/streams.md 2": "another writer has taken over stream elected\n",
    "docs/library/streams.md 3": "b'one'\nb'two'\n",
    "docs/library/streams.md 4": "b'one'\nb'two'\nb'three'\n",
    "docs/library/streams.md 5": "eu/orders b'one'\n",
    "docs/library/statistics.md 1": " ms\n100\n",
    "README.md 1": "999 b'entry 999'\n",
    "docs/library/admin.md 1": "under-replicated: 0\nbookie-1 0\nbookie-2 0\nbookie-3 0\nbookie-4 0\n",
    "docs/library/admin.md 2": " ledgers and 4 cookies\n",
    "docs/library/admin.md 3": "restored and intact: True\n",
    "docs/library/admin.md 4": "removed: True\n",  # last, because it removes a bookie
}


@pytest.fixture(scope="module")
def uri(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    directory = tmp_path_factory.mktemp("library")
    with Cluster(directory, 4, uri=f"sqlite://{directory}/metadata.db"):
        yield f"sqlite://{directory}/metadata.db"


@pytest.mark.parametrize("name", EXAMPLES)
def test_an_example_does_what_it_says(uri: str, name: str, tmp_path: Path) -> None:
    code, changes = re.subn(r"sqlite:///tmp/cluster/metadata\.db", uri, EXAMPLES[name])
    assert changes
    done = subprocess.run(
        [sys.executable, "-c", code], cwd=tmp_path, capture_output=True, timeout=180, check=False
    )
    assert (done.returncode, said(done.stderr)) == (0, b"")
    assert done.stdout.decode().endswith(SAYS[name])


def test_the_admin_page_lists_every_operation() -> None:
    table = (TOP / "docs/library/admin.md").read_text().partition("| Task |")[2].partition("\n\n")[0]
    public = {name for name in dir(BookKeeperAdmin) if not name.startswith("_")}
    assert set(re.findall(r"`(\w+)`", table)) == public - {"connect", "from_client", "from_store", "close"}
