"""Decides whether a starting bookie's directories hold everything that it has acknowledged. Performs no I/O.

A generation is committed only after every directory in service has it (see `labels`). A directory below a
generation that any label or the metadata store calls committed has therefore gone back in time, and no crash
can make a current directory look like that.

    misplaced     it has another role or position       refuse, because the right disk exists
    superseded    an empty disk has since replaced it   take it offline, or else refuse, for the same reason
    stale         it is older for any other reason      serve with its ledgers in limbo, and restore them
    unusable      it returns errors, or is missing      take it offline, or else leave it to the cookie check

Source: none. Upstream accepts any directory that has the bookie's cookie.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from bkctl.formats.directory_label import (
    DirectoryLabel,
    Positions,
    PublishedLabels,
    Role,
    describe_positions,
    positions_conflict,
)

_MOUNT_ADVICE = (
    "nothing was changed: correct the mounts, or the order of the directories in the configuration"
)


@dataclass(frozen=True, slots=True)
class Observation:
    """What a starting bookie has found in one directory that it believes to be in service.

    Attributes:
        positions: As configured.
        separable: The position of its ledger directory, if that can go offline alone.
        failure: Why it cannot be used, or "".
        empty: It has no cookie yet, so it holds nothing that the bookie may rely on.
        predates_record: Its copy of the directory record is from before the current disk came online.
        contents: For a directory without a label, the roles that its files show, with a sample of ledger ids.
    """

    path: str
    positions: Positions
    separable: int | None = None
    failure: str = ""
    empty: bool = False
    label: DirectoryLabel | None = None
    predates_record: bool = False
    contents: Mapping[Role, Collection[int]] = field(default_factory=dict)

    @property
    def current(self) -> Path:
        return Path(self.path, "current")

    @property
    def generation(self) -> int:
        return 0 if self.label is None else self.label.generation


@dataclass(frozen=True, slots=True)
class Verdict:
    """How a bookie may start.

    Attributes:
        refusal: Why it must not start and what the operator can do, or "".
        offline: The reason for each position of a ledger directory that goes offline.
        stale: The reason for each `current` directory whose ledgers must be put in limbo.
        committed: The highest committed generation.
    """

    refusal: str = ""
    offline: Mapping[int, str] = field(default_factory=dict)
    stale: Mapping[Path, str] = field(default_factory=dict)
    committed: int = 0


def judge(
    observations: Sequence[Observation],
    counts: Mapping[Role, int],
    published: PublishedLabels,
    *,
    accept_empty: bool = False,
    accept_missing: bool = False,
) -> Verdict:
    """Compare the directories with the configuration, with each other and with the metadata store.

    `counts` is the number of configured directories of each role. A missing directory goes offline only with
    `accept_missing`, and none does unless another ledger directory is intact, because the cause may be a
    forgotten mount. With `accept_empty`, a superseded disk that cannot go offline is merely stale.
    """
    if misplaced := [reason for each in observations if (reason := _misplacement(each, counts))]:
        return Verdict(f"{', and '.join(misplaced)} (counting from 0); {_MOUNT_ADVICE}")
    committed = max([published.committed, *(each.label.committed for each in observations if each.label)])
    filled = [each for each in observations if not (each.empty or each.failure)]
    superseded = [each for each in filled if _is_superseded(each, published)]
    unfit = [each for each in observations if each not in filled or each in superseded]
    may_be_missing = accept_missing and not accept_empty
    offline: dict[int, str] = {}
    for each in unfit if _storage_positions(observations) - _storage_positions(unfit) else ():
        reason = _describe_superseded(each) if each in superseded else each.failure
        if reason and each.separable is not None and (may_be_missing or not each.empty):
            offline[each.separable] = reason
    serving = [each for each in observations if not each.empty and each.separable not in offline]
    if refused := [
        _describe_superseded(each)
        for each in superseded
        if each in serving and not (accept_empty and each.generation < committed)
    ]:
        advice = ", or start with --accept-empty to copy the newer entries from the other bookies"
        return Verdict(f"{', and '.join(refused)}; mount the right disks{advice * bool(committed)}")
    stale = {each.current: _describe_age(each, committed) for each in serving if each.generation < committed}
    return Verdict("", offline, _deprived(serving, counts) | stale, committed)


def _misplacement(observation: Observation, counts: Mapping[Role, int]) -> str:
    """Describe why a directory is another one than the configuration says, or return ""."""
    positions = observation.positions
    actual = observation.label.positions if observation.label else _infer_positions(observation, counts)
    if not actual or not positions_conflict(positions, actual):
        return ""
    expected = describe_positions(positions)
    return f"{observation.path} should be {expected} but holds {describe_positions(actual)}"


def _infer_positions(observation: Observation, counts: Mapping[Role, int]) -> Positions:
    """Return the positions that the files of a directory show. In case of doubt, they are as configured."""
    positions = {}
    for role, ledger_ids in observation.contents.items():
        homes = Counter(ledger_id % counts[role] for ledger_id in ledger_ids)
        configured = observation.positions.get(role, 0)
        positions[role] = homes.most_common(1)[0][0] if homes and configured not in homes else configured
    return positions


def _deprived(observations: Sequence[Observation], counts: Mapping[Role, int]) -> dict[Path, str]:
    """Return the directories whose ledgers are partly elsewhere, as after upstream's storage expansion."""
    indexes = {each.positions[Role.INDEX]: each for each in observations if Role.INDEX in each.positions}
    return {
        home.current: f"ledger {ledger_id} belongs in {home.path}, but is in {each.path}"
        for each in indexes.values()
        for ledger_id in each.contents.get(Role.INDEX, ())
        if (home := indexes.get(ledger_id % counts[Role.INDEX], each)) is not each
    }


def _is_superseded(observation: Observation, published: PublishedLabels) -> bool:
    # A directory without a label may be a newer one that Apache BookKeeper has formatted.
    joined = published.joined.get(describe_positions(observation.positions), 0)
    return observation.predates_record or 0 < observation.generation < joined


def _storage_positions(observations: Sequence[Observation]) -> set[int]:
    return {n for each in observations for role, n in each.positions.items() if role is not Role.JOURNAL}


def _describe_superseded(observation: Observation) -> str:
    return f"{observation.path} holds older data than the disk that replaced it"


def _describe_age(observation: Observation, committed: int) -> str:
    if observation.label is None:
        return f"{observation.path} has no valid label, so it may have gone back in time"
    generations = f"generation {observation.generation}, expected {committed}"
    return f"{observation.path} has gone back in time ({generations})"
