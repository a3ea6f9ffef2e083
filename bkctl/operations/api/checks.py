"""The methods of `BookKeeperAdmin` that check bookies and their replicas."""

from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterable
from contextlib import aclosing, nullcontext
from typing import TYPE_CHECKING

from bkctl.client.arguments import (
    NON_NEGATIVE,
    NON_NEGATIVE_INT,
    NUMBER,
    POSITIVE,
    POSITIVE_INT,
    TIMEOUT_S,
    checked,
    optional,
    whole_limit,
    with_method,
)
from bkctl.errors import BadInputError
from bkctl.operations.api.base import AdminBase, ledger_id_list, undoable
from bkctl.operations.bookies.common import (
    parse_bookie_id,
    parse_bookie_ids,
    parse_bookie_list,
    require_registered_bookies,
)
from bkctl.operations.progress import ProgressCallback, report_step
from bkctl.types import LedgerId

if TYPE_CHECKING:
    from bkctl.inspection.replica_faults import BadRange
    from bkctl.inspection.verify import EntrySample, LedgerVerification, VerificationScope
    from bkctl.operations.bookies.ping import PingResult
    from bkctl.operations.bookies.probe import ProbeResult
    from bkctl.operations.bookies.self_test import SelfTestResult
    from bkctl.operations.bookies.stop_check import StopCheck
    from bkctl.operations.bookies.verify import ReplicationCheck, VerificationResult


class _ReplicationChecks(list["ReplicationCheck"]):
    """The result of `check_replication`. `passed` also covers the checks that went to `on_batch` instead."""

    passed = True


class CheckOperations(AdminBase):
    """Operations that check bookies and their replicas."""

    @checked(ensemble_size=optional(POSITIVE_INT), max_listed=NUMBER)
    async def check_stop(
        self,
        bookies: str | Iterable[str],
        *,
        for_restart: bool = False,
        ensemble_size: int | None = None,
        trust_registration: bool = False,
        max_listed: int = 20,
        progress: ProgressCallback | None = None,
    ) -> "StopCheck":
        """Check whether bookies can stop without blocking writers or making entries unavailable.

        Args:
            bookies: The bookies that would stop at the same time.
            for_restart: Refuse only if an entry has no other replica, a writer loses its ack quorum, or no
                bookie stays writable.
            ensemble_size: The bookies that a new ledger needs. By default that is the largest ensemble of an
                unclosed ledger, or else the ensemble of the newest ledger.
            trust_registration: Do not contact the other bookies, and assume that they have their entries.
            max_listed: The number of blocking ledgers to list.
            progress: Receives progress events and warnings.

        Returns:
            The verdict `ok`, with its reasons.

        Raises:
            NotFoundError: One of the bookies is unknown.
            MetadataUnreachableError: Not every ledger could be checked.
        """
        from bkctl.operations.bookies.stop_check import check_stop

        if not (stopping := parse_bookie_ids(bookies)):
            raise BadInputError("no bookie was given; pass at least one bookie id")
        check = await check_stop(
            self._store,
            self._credentials,
            stopping,
            for_restart=for_restart,
            ensemble_size=ensemble_size,
            trust_registration=trust_registration,
            listed_max=max_listed,
            progress=progress,
        )
        await self._confirm_objections(check)
        return check

    @checked(ledgers=with_method("a list", "__iter__", "__aiter__"), entries_per_second=optional(POSITIVE))
    async def verify_ledgers(
        self,
        ledgers: "Iterable[int | VerificationScope] | AsyncIterable[int | VerificationScope]",
        *,
        sample: "EntrySample | None" = None,
        entries_per_second: float | None = None,
        on_bad: "Callable[[LedgerId, BadRange], None] | None" = None,
        on_ledger: "Callable[[LedgerVerification], None] | None" = None,
        progress: ProgressCallback | None = None,
    ) -> "VerificationResult":
        """Read every replica of the confirmed entries of ledgers, check its digest, and compare the replicas.

        Args:
            ledgers: Ledger ids, or scopes that also select entries, bookies, a sample and a password.
            sample: The entries to check of a ledger that is given by its id, or None for all.
            entries_per_second: The limit for checking, or None.
            on_bad: Called with the ledger id for each range of bad replicas.
            on_ledger: Called with the result of each ledger.
            progress: Receives progress events.

        Returns:
            The totals. A ledger that cannot be checked does not stop the others.

        Raises:
            BadInputError: The limit is not positive.
            NotFoundError: A scope selects a bookie that has no cookie, and that no ledger names.
        """
        from bkctl.inspection.verify import VerificationScope
        from bkctl.operations.bookies.verify import verify_ledgers

        def scope(ledger: int | VerificationScope) -> VerificationScope:
            if isinstance(ledger, VerificationScope):
                return ledger
            return VerificationScope(NON_NEGATIVE_INT("each of ledgers", ledger), sample=sample)

        async def scopes() -> AsyncIterator[VerificationScope]:
            if isinstance(ledgers, AsyncIterable):
                async for ledger in ledgers:
                    yield scope(ledger)
            else:
                for ledger in ledgers:
                    yield scope(ledger)

        return await self._with_bookies(
            verify_ledgers(self._client, scopes(), entries_per_second, on_bad, on_ledger, progress)
        )

    @checked()
    @undoable(
        succeeded=lambda checks: checks.passed,
        changes_cluster=lambda arguments: bool(arguments.get("clear_markers")),
    )
    async def check_replication(
        self,
        ledgers: Iterable[int] | None = None,
        *,
        bookie: str | None = None,
        clear_markers: bool = False,
        on_batch: "Callable[[list[ReplicationCheck]], None] | None" = None,
        progress: ProgressCallback | None = None,
    ) -> "list[ReplicationCheck]":
        """Ask the bookies of ledgers which entries they have, and report what is missing.

        Args:
            ledgers: The ledger ids, or None for all ledgers that are marked as under-replicated.
            bookie: Instead of `ledgers`, selects all ledgers of this bookie, whether or not they are marked.
            clear_markers: Whether to remove the markers of ledgers that are fully replicated or deleted.
            on_batch: Receives the results as soon as they are known, instead of the returned list.
            progress: Receives progress events.

        Returns:
            One result for each ledger.

        Raises:
            BadInputError: Both `ledgers` and `bookie` are given.
            IncorrectParameterError: A ledger id is not an integer.
            NotFoundError: The bookie is unknown.
        """
        from bkctl.operations.bookies.verify import check_replication, list_ledgers_of

        ledger_ids, done = None if ledgers is None else ledger_id_list(ledgers), 0
        checks = _ReplicationChecks()
        passing = ("whole",) if ledger_ids is not None and len(ledger_ids) == 1 else ("whole", "gone")
        if bookie is not None:
            if ledger_ids is not None:
                raise BadInputError("give either ledgers or a bookie")
            ledger_ids = await list_ledgers_of(self._store, parse_bookie_id(bookie), progress)
        await self._require_bookies()
        with report_step(progress, "ledgers", None if ledger_ids is None else len(ledger_ids)) as update:
            async with aclosing(check_replication(self._client, ledger_ids, clear=clear_markers)) as batches:
                async for batch in batches:
                    (on_batch or checks.extend)(batch)
                    checks.passed &= all(each.state in passing for each in batch)
                    done += len(batch)
                    update(done, "")
        return checks

    @checked(within_s=TIMEOUT_S)
    async def probe(
        self,
        bookie_id: str,
        *,
        ready: bool = True,
        write: bool = False,
        allow_readonly: bool = False,
        within_s: float = 3.0,
    ) -> "ProbeResult":
        """Check that a bookie responds, and optionally that it is ready and stores entries.

        Args:
            bookie_id: The bookie.
            ready: Also check that it is registered as writable and reports that it serves requests.
            write: Also add an entry to a temporary ledger on this bookie, and read it back.
            allow_readonly: Whether a read-only bookie counts as ready.
            within_s: The deadline for all checks together.

        Returns:
            The verdict and the times. A failed check is a result, not an exception.

        Raises:
            BadInputError: The bookie id or the deadline is invalid.
        """
        from bkctl.operations.bookies.probe import Probe, run_probe
        from bkctl.operations.metadata.recording import without_undo

        self._require_writable(write)
        probe = Probe(
            parse_bookie_id(bookie_id),
            address=None,
            live=True,
            ready=ready,
            write=write,
            allow_readonly=allow_readonly,
            within_s=within_s,
            credentials=self._credentials,
            access=self._admin_access,
        )
        with without_undo(self._store.tree):
            return await run_probe(probe, nullcontext(self._store))

    @checked(count=optional(NON_NEGATIVE.then(whole_limit), 0))
    async def ping(
        self,
        bookies: str | Iterable[str] | None = None,
        *,
        count: int = 5,
        interval_s: float = 0.5,
        write: bool = False,
        result: "PingResult | None" = None,
        progress: ProgressCallback | None = None,
    ) -> "PingResult":
        """Measure how long bookies take to accept a connection and to respond.

        Args:
            bookies: One or more bookies, or None for all registered ones.
            count: The number of rounds, or 0 to continue until the call is cancelled.
            interval_s: The pause between two rounds.
            write: Also add 1 KiB to a temporary ledger and read it back in each round.
            result: A new result to fill, so that the caller also has it after a cancellation.
            progress: Receives an event for each bookie and round.

        Returns:
            The latencies. A failed request is a result, not an exception.

        Raises:
            NotFoundError: `bookies` is None, and no bookie is registered.
        """
        from bkctl.operations.bookies.ping import PingResult, ping
        from bkctl.operations.metadata.recording import without_undo

        self._require_writable(write)
        store, result = self._store, result or PingResult()
        chosen = sorted(await require_registered_bookies(store)) if bookies is None else bookies
        with without_undo(store.tree):
            await ping(
                store,
                self._credentials,
                parse_bookie_list(chosen),
                result,
                count=count,
                interval_s=interval_s,
                write=write,
                progress=progress,
            )
        return result

    @checked()
    async def self_test(
        self, *, result: "SelfTestResult | None" = None, progress: ProgressCallback | None = None
    ) -> "SelfTestResult":
        """Write, read, recover and delete a small ledger on each writable bookie, and one on all together.

        The timeouts are those of `connect`.

        Args:
            result: A new result to fill, so that the caller also has it after a cancellation.
            progress: Receives progress events.

        Returns:
            The result of each test. A failed test is a result, not an exception.

        Raises:
            MetadataStoreError: The bookies cannot be listed.
        """
        from bkctl.operations.bookies.self_test import SelfTestResult, self_test
        from bkctl.operations.metadata.recording import without_undo

        self._require_writable()
        result = result or SelfTestResult()
        await self._require_bookies()
        with without_undo(self._store.tree):
            await self_test(self._client, result, progress)
        return result
