"""Adds the call of a changing method of `BookKeeperAdmin` to the history of events."""

import asyncio
from collections.abc import Awaitable, Iterator, Mapping
from functools import partial
from typing import Any, TypeVar

from bkctl.client.factory import client_settings
from bkctl.metadata.event_history import EventHistory
from bkctl.operations.audit import (
    ANNOUNCE_AFTER_S,
    Append,
    OperationRecord,
    append_in_new_session,
    describe_value,
)
from bkctl.runtime.tasks import cancel

T = TypeVar("T")

_PLAN_TARGETS = ("bookie_id", "bookies", "ledger_id", "ledger_ids")
_OMITTED = ("self", "plan", "reason", "metadata_uri", "settings")
_FAILURES = ("error", "errors", "failed", "blocked", "unfinished", "remaining")  # attributes of results
_UNRECORDED = ("backup_metadata", "rotate_backups", "nuke")  # they change only files, or delete the history


async def audited(name: str, arguments: Mapping[str, Any], call: Awaitable[T]) -> T:
    """Await `call`, which is the method `name` with these arguments, and record it."""
    skipped = name in _UNRECORDED or (name == "check_replication" and not arguments.get("clear_markers"))
    if skipped or (append := _destination(arguments)) is None:
        return await call
    label, reason = f"BookKeeperAdmin.{name}", str(arguments.get("reason") or "")
    record = OperationRecord(append, label, f"{label}({', '.join(_words(arguments))})", reason)
    announcing = asyncio.create_task(_announce_later(record))
    try:
        try:
            result = await call
        finally:
            await cancel([announcing])
    except (Exception, asyncio.CancelledError) as error:
        await record.fail(error)
        raise
    await record.finish(_result_of(name, result))
    return result


def _result_of(name: str, result: Any) -> str:
    if name == "start_maintenance" and not result.reservations:
        return "refused"
    return "failed" if any(getattr(result, each, None) for each in _FAILURES) else "succeeded"


async def _announce_later(record: OperationRecord) -> None:
    await asyncio.sleep(ANNOUNCE_AFTER_S)
    await record.announce()


def _destination(arguments: Mapping[str, Any]) -> Append | None:
    if (admin := arguments.get("self")) is not None:
        return EventHistory(admin._store.tree, admin._store.root).append if admin._audited else None
    if uri := arguments.get("metadata_uri"):
        options = arguments.get("settings", {})  # parsed later, so that the method reports an invalid one
        return lambda reports: append_in_new_session(uri, client_settings(**options), reports)
    plan: Any = arguments.get("plan")
    if hasattr(plan, "metadata_uri"):
        return partial(append_in_new_session, plan.metadata_uri, plan._settings)
    return None


def _words(arguments: Mapping[str, Any]) -> Iterator[str]:
    targets = {name: getattr(arguments.get("plan"), name, None) for name in _PLAN_TARGETS}
    for name, value in {**targets, **arguments}.items():
        if name not in _OMITTED and value is not None and not callable(value):
            yield f"{name}={describe_value(name, value)}"
