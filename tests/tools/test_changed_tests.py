"""Checks which tests `make test-changed` selects."""

import subprocess
from pathlib import Path

import pytest

from tools.changed_tests import changed_files, select_tests

WIRE, CLI, SIM = "tests/unit/wire/test_v2.py", "tests/unit/cli/test_app.py", "tests/sim/test_seeds.py"
TOOL = "tests/tools/test_pages.py"
FILES = {
    WIRE: "from tests.support.server import start",
    CLI: 'from tests.support.ports_file import read\nPAGE = ROOT / "docs/cli.md"',
    SIM: "def test():\n    from bkctl.quorum import adds",
    "bkctl/quorum/adds.py": "import bkctl.formats.entry\nextension.pack_adds",
    "bkctl/formats/entry.py": "from bkctl.errors import CorruptDataError",
    "bkctl/native/module.c": '{"pack_adds", pack_adds, METH_O, NULL},',
    "bkctl/native/pack.c": "PyObject *pack_adds(PyObject *module)\n{\n    grow(1);\n}",
    "bkctl/native/buffer.c": "int grow(int size)\n{\n}",
    "bkctl/native/other.c": "static int grow_too(int size)\n{\n}",
    "tests/support/server.py": "from tests.support import (\n    polling,\n    ports,\n)",
    TOOL: "from tools.pages import settings",
    "tools/pages/settings.py": "from benchmarks.peers import plan",
    "benchmarks/peers/plan.py": "import benchmarks.peers.cells",
    "tests/upgrade/test_rolling.py": "from tests.support.ports import free_port",
    "tests/interop/test_java.py": "from tests.support.ports import free_port",
}


@pytest.fixture
def root(tmp_path):
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    return tmp_path


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ("bkctl/wire/v2.py", [WIRE]),
        ("bkctl/quorum/adds.py", [SIM]),
        ("bkctl/formats/entry.py", [SIM]),
        ("bkctl/errors.py", []),
        ("bkctl/native/pack.c", [SIM]),
        ("bkctl/native/buffer.c", [SIM]),
        ("bkctl/native/other.c", []),
        ("docs/admin/disks.md", [CLI]),
        (CLI, [CLI]),
        ("tools/pages/settings.py", [TOOL]),
        ("benchmarks/peers/cells.py", [TOOL]),
        ("tools/venv.sh", [TOOL]),
        ("tests/support/ports.py", [WIRE]),
        ("tests/unit/conftest.py", [CLI, WIRE]),
        ("tests/sim/scenarios/fence.txt", [SIM]),
        ("tests/unit/test_deleted.py", []),
        ("README.md", []),
    ],
)
def test_a_change_selects_its_tests(root, changed, expected):
    assert select_tests(root, [Path(changed)]) == expected


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ("bkctl/native/serve_reads.c", "tests/unit/server/requests/test_plain_reads.py"),
        ("bkctl/operations/bookies/decommission.py", "tests/unit/cli/test_decommission.py"),
    ],
)
@pytest.mark.system
def test_a_change_of_this_project_selects_its_tests_in_another_directory(changed, expected):
    selected = select_tests(Path(__file__).parents[2], [Path(changed)])
    assert expected in selected
    assert "tests/unit/formats/test_cookie.py" not in selected


@pytest.mark.system
def test_committed_modified_and_new_files_count_as_changed(root):
    def git(*words):
        settings = ("-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false")
        subprocess.run(["git", *settings, *words], cwd=root, check=True, capture_output=True)

    git("init")
    git("add", ".")
    git("commit", "-m", "base")
    git("rm", SIM)
    git("commit", "-m", "change")
    (root / CLI).write_text("")
    (root / "new file").touch()
    assert set(map(str, changed_files(root, "HEAD~"))) == {SIM, CLI, "new file"}
