"""An operator can see which bookie runs another build, or runs without the C extension."""

import json
import shutil
from pathlib import Path

from bkctl import __version__
from bkctl.runtime.build import build_id, hash_sources
from tests.support.bookie_process import bkctl


def test_a_bookie_reports_the_build_that_it_started_with(empty_cluster, uri, tmp_path):
    package, ignored = tmp_path / "bkctl", shutil.ignore_patterns("*.so")
    shutil.copytree(Path(__file__).parents[2] / "bkctl", package, ignore=ignored)
    (package / "patch.py").touch()
    patched = hash_sources(package)

    def items(*command):
        return json.loads(bkctl(*command, "-u", uri, "-o", "json", "--timeout", "120").stdout)["items"]

    assert items("version")[0]["build"] == build_id() != patched
    bookie = empty_cluster.add("b1", prefix=("env", "-C", str(tmp_path), "BKCTL_NATIVE=1"))
    bookie.start()
    (package / "patch.py").unlink()
    assert items("cluster", "status")[0]["versions"] == {f"bkctl {__version__}+{patched}": 1}
    (problem,) = [each for each in items("health") if each["code"] == "BOOKIE_NOT_COMPILED"]
    text = "is slower without the C extension: it was not compiled when bkctl was installed"
    assert (problem["subjects"], problem["severity"]) == (["b1"], "info")
    assert text in str(problem)
    assert f"WARNING this bookie {text}" in bookie.log.read_text()
