"""Adds the call of a changing method of `BookKeeperAdmin` to the history of events."""

import asyncio
from collections.abc import Awaitable, Iterator
from functools import partial
from typing import Any

from bkctl.client.factory import client_settings
from bkctl.metadata.event_history import EventHistory
from bkctl.operations.api.declaration import Arguments, Declaration
from bkctl.operations.audit import (
    ANNOUNCE_AFTER_S,
    Append,
    OperationRecord,
    append_in_new_session,
    describe_value,
)
from bkctl.runtime.tasks import cancel

_OMITTED = ("self", "plan", "reason", "metadata_uri", "settings")


async def audited[T](label: str, declaration: Declaration, arguments: Arguments, call: Awaitable[T]) -> T:
    """Await `call`, which is the method `label` with these arguments, and record it."""
    if (append := _destination(arguments)) is None:
        return await call
    words = ", ".join(_words(arguments, declaration.targets))
    record = OperationRecord(append, label, f"{label}({words})", str(arguments.get("reason") or ""))
    announcing = asyncio.create_task(_announce_later(record))
    try:
        try:
            result = await call
        finally:
            await cancel([announcing])
    except (Exception, asyncio.CancelledError) as error:
        await record.fail(error)
        raise
    await record.finish(declaration.outcome(result))
    return result


async def _announce_later(record: OperationRecord) -> None:
    await asyncio.sleep(ANNOUNCE_AFTER_S)
    await record.announce()


def _destination(arguments: Arguments) -> Append | None:
    if (admin := arguments.get("self")) is not None:
        return EventHistory(admin._store.tree, admin._store.root).append if admin._audited else None
    if uri := arguments.get("metadata_uri"):
        options = arguments.get("settings", {})  # parsed later, so that the method reports an invalid one
        return lambda reports: append_in_new_session(uri, client_settings(**options), reports)
    plan: Any = arguments.get("plan")
    if hasattr(plan, "metadata_uri"):
        return partial(append_in_new_session, plan.metadata_uri, plan._settings)
    return None


def _words(arguments: Arguments, plan_attributes: tuple[str, ...]) -> Iterator[str]:
    targets = {name: getattr(arguments["plan"], name, None) for name in plan_attributes}
    for name, value in {**targets, **arguments}.items():
        if name not in _OMITTED and value is not None and not callable(value):
            yield f"{name}={describe_value(name, value)}"
