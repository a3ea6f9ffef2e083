"""The schema of the admin service: generated code, and names that must stay."""

import subprocess
import sys
from pathlib import Path

import bkctl.admin.v1
from bkctl.admin.rpc.service import AdminService
from bkctl.admin.v1 import admin_pb2 as pb

FOLDER = Path(bkctl.admin.v1.__file__).parent
TOP = FOLDER.parents[2]

METHODS = {
    "Describe", "WatchStats", "ListLedgers", "GetLedger", "Flush", "TriggerGc", "GetGcStatus", "PauseGc",
    "ResumeGc", "SetReadOnly", "SetLogLevel", "ReloadConfig", "GetRetainedLedgers", "ReleaseLedgers",
    "GetScrubStatus", "StartScrub", "PauseScrub", "ResumeScrub",
    "ListLedgerDirectories", "TakeDirectoryOffline", "BringDirectoryOnline",
}  # fmt: skip


def test_generating_again_gives_the_committed_bytes(tmp_path: Path) -> None:
    output = [f"--python_out={tmp_path}", f"--pyi_out={tmp_path}"]
    command = [sys.executable, "-m", "grpc_tools.protoc", "-I.", *output, "bkctl/admin/v1/admin.proto"]
    subprocess.run(command, cwd=TOP, check=True)
    generated = {path.name: path.read_bytes() for path in tmp_path.rglob("*_pb2.py*")}
    assert generated == {path.name: path.read_bytes() for path in FOLDER.glob("*_pb2.py*")}
    assert len(generated) == 2


def test_the_service_keeps_its_name_and_methods() -> None:
    service = pb.DESCRIPTOR.services_by_name["BookieAdmin"]
    assert service.full_name == "bkctl.admin.v1.BookieAdmin"
    assert {method.name for method in service.methods} == METHODS
    streams = {method.name for method in service.methods if method.server_streaming}
    assert streams == {"WatchStats", "ListLedgers"}


def test_every_request_is_answered_by_the_service() -> None:
    from bkctl.admin.rpc import stubs

    stubs.create_handlers(
        AdminService.__new__(AdminService)
    )  # raises AttributeError for a method that is missing
