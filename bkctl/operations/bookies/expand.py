"""Adds ledger and index directories to a stopped bookie on this machine."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import datetime
from typing import NamedTuple

from bkctl.config.bookie import BookieSettings
from bkctl.errors import NotFoundError, RefusedError
from bkctl.formats.cookie import Cookie
from bkctl.formats.directory_record import ServiceState
from bkctl.metadata.cluster import read_instance_id
from bkctl.metadata.store import MetadataStore
from bkctl.offline.directories import BookieDirectories
from bkctl.offline.repair import expansion
from bkctl.offline.repair.preconditions import exclusive_access, require_no_state
from bkctl.types import BookieId, Versioned


class ExpansionPlan(NamedTuple):
    """The change from a bookie's stored cookie to the directories in its settings."""

    bookie_id: BookieId
    settings: BookieSettings
    stored: Versioned[Cookie]
    change: expansion.Expansion

    @contextmanager
    def locked(self, show_alternatives: Callable[[], None]) -> Iterator[None]:
        """Lock the old directories. Raises RefusedError if their contents forbid the change.

        If the reason is their ledgers, `show_alternatives` is called first.
        """
        cookie, settings = self.stored.value, self.settings
        before = expansion.ledger_directories(cookie)
        old = BookieDirectories.of(settings.journal_directories, before, expansion.index_directories(cookie))
        with exclusive_access(old, databases=True):
            require_no_state(old, ServiceState.RESTORING)
            count = len(settings.ledger_directories)
            if misplaced := expansion.misplaced_ledgers(old, len(before), count):
                show_alternatives()
                raise RefusedError(
                    f"the bookie has ledgers ({', '.join(map(str, misplaced))}…) that it would no longer"
                    f" find, because it would expect ledger ID in directory number ID % {count}; nothing was"
                    " changed; to use the new disk, follow the steps above"
                )
            yield

    async def execute(self, store: MetadataStore) -> list[str]:
        """Replace all cookies, and return the backups of the old files. Call this within `locked`."""
        backups = expansion.apply(self.change, self.settings, f"{datetime.now():%Y-%m-%dT%H:%M:%S}")
        await store.cookies.update(self.bookie_id, self.change.new, self.stored.version)
        return [str(path) for path in backups]


async def plan_expansion(store: MetadataStore, bookie: BookieId, settings: BookieSettings) -> ExpansionPlan:
    """Compare the cookies with the settings. Raises RefusedError if the bookie runs."""
    if bookie in (await store.registration.sets()).registered:
        raise RefusedError(
            f"bookie {bookie} is registered and running; stop it first; if it has ledgers, this command"
            " cannot add a directory, and then prints other ways to use the new disk"
        )
    if (stored := await store.cookies.read(bookie)) is None:
        raise NotFoundError(
            f"bookie {bookie} has no cookie: it never started; its first start takes all directories"
        )
    change = expansion.plan(settings, stored.value, await read_instance_id(store.tree, store.root))
    return ExpansionPlan(bookie, settings, stored, change)
