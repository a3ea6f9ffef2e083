"""The generated protobuf code belongs to the .proto files beside it."""

import subprocess
import sys
from pathlib import Path

import pytest

import bkctl

TOP = Path(bkctl.__file__).parents[1]


@pytest.mark.parametrize(("package", "count"), [("bkctl/formats/pb", 2), ("bkctl/admin/v1", 1)])
def test_generating_again_gives_the_committed_bytes(package: str, count: int, tmp_path: Path) -> None:
    folder = TOP / package
    protos = sorted(path.relative_to(TOP).as_posix() for path in folder.glob("*.proto"))
    assert len(protos) == count
    output = [f"--python_out={tmp_path}", f"--pyi_out={tmp_path}"]
    subprocess.run([sys.executable, "-m", "grpc_tools.protoc", "-I.", *output, *protos], cwd=TOP, check=True)
    generated = {path.name: path.read_bytes() for path in tmp_path.rglob("*_pb2.py*")}
    assert generated == {path.name: path.read_bytes() for path in folder.glob("*_pb2.py*")}
    assert len(generated) == 2 * count
