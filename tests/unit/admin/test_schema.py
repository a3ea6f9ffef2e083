"""The schema of the admin service, whose names must stay."""

from bkctl.admin.rpc.service import AdminService
from bkctl.admin.v1 import admin_pb2 as pb

METHODS = {
    "Describe", "WatchStats", "ListLedgers", "GetLedger", "Flush", "TriggerGc", "GetGcStatus", "PauseGc",
    "ResumeGc", "SetReadOnly", "SetLogLevel", "ReloadConfig", "GetRetainedLedgers", "ReleaseLedgers",
    "GetScrubStatus", "StartScrub", "PauseScrub", "ResumeScrub",
    "ListLedgerDirectories", "TakeDirectoryOffline", "BringDirectoryOnline",
}  # fmt: skip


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
