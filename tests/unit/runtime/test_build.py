"""The build id depends on the sources, and on nothing else."""

import shutil

from bkctl.runtime.build import hash_sources


def test_only_sources_change_the_hash(tmp_path):
    first, second = tmp_path / "first", tmp_path / "second"
    (first / "native").mkdir(parents=True)
    names = ("a.py", "native/b.c", "native/b.h")
    for name in names:
        (first / name).write_text(name)
    shutil.copytree(first, second)
    (second / "native/_loops.abi3.so").write_text("compiled")
    (second / ".#a.py").symlink_to("an editor's lock")
    seen = {hash_sources(first), hash_sources(second)}
    assert len(seen) == 1
    for name in names:
        (second / name).write_text("changed")
        seen.add(hash_sources(second))
    (second / "a.py").rename(second / "b.py")
    assert len(seen | {hash_sources(second)}) == 5
