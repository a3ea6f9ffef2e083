"""Describes the HTTP requests that change something, for the history of events."""

from aiohttp import web

from bkctl.admin.authorizer import Authorizer, identify_caller
from bkctl.formats.events import OPERATION, Event, Severity
from bkctl.runtime.addresses import unmapped


def request_event(request: web.Request, status: int, started_ms: int, authorizer: Authorizer | None) -> Event:
    """Return the event of an authorized request. It omits the query and the body, which may hold secrets."""
    user = ""
    if authorizer is not None:
        user = authorizer.user_of(
            identify_caller(request.transport), request.headers.get("Authorization", "")
        )
    severity, result = (Severity.INFO, "succeeded") if status < 400 else (Severity.WARNING, "failed")
    subject = f"{request.method} {request.path.rstrip('/')}"
    peer = unmapped(str(request.remote))
    text = f"{user or 'anonymous'}@{peer}: {subject} on {request.host}: {result} ({status})"
    return Event(started_ms, severity, OPERATION, subject, text, user, result=result)
