"""The record that tells the generated tests how to run a command, and what to expect of it.

A record lists facts, each of which is an instance of a class below. Their arguments refer to one of four
clusters, which substitutes the words in braces.

| Facts | Cluster |
|---|---|
| `Example` | `Samples` in tests/integration/every_command.py, with real bookie processes |
| `Trips` | `DistantCluster` in tests/sim/distance/cluster.py, in virtual time |
| `Change`, `WithoutBookies` | tests/unit/cli/changing_fixtures.py, with the scripted bookies a to f |
| `Rows` | tests/unit/cli/listed_cluster.py |
"""

from collections.abc import Callable, Sequence
from dataclasses import KW_ONLY, dataclass

from tests.commands.states import nothing


class Command:
    """The words after `bkctl`, and the facts about the command. Only `Trips` and `Rows` may be repeated."""

    def __init__(self, name, *facts):
        self.name, self.facts = name, facts

    def all(self, kind):
        return [fact for fact in self.facts if isinstance(fact, kind)]

    def is_exempt(self, kind):
        """Return whether an exemption takes the place of the facts of this kind."""
        return not self.all(kind) and any(kind in exemption.kinds for exemption in self.all(Exempt))

    def line(self, words):
        """Return the command line with these arguments. A leading `-conf FILE` precedes a shell command."""
        if words.startswith("-conf "):
            option, file, *rest = words.split()
            shell, command = self.name.split()
            return " ".join([shell, option, file, command, *rest])
        return f"{self.name} {words}".rstrip()


@dataclass(frozen=True)
class Exempt:
    """The reason why the tests that read these kinds of facts do not run the command."""

    reason: str
    kinds: Sequence[type]


@dataclass(frozen=True)
class Example:
    """Arguments with which the command prints JSON. By default, it is run without arguments."""

    words: str = ""
    offline: bool = False  # the example uses no metadata store, although the command accepts a cluster
    endless: str = ""  # other arguments, with which it runs until it is interrupted
    without_store: int | None = None  # its exit code, if it reports an unreachable store as its result


@dataclass(frozen=True)
class TestedIn:
    """The file that tests a command without an `Example`, and the reason why it has none."""

    __test__ = False  # pytest would collect the class because of its name

    test: str
    reason: str


@dataclass(frozen=True)
class Trips:
    """A budget of sequential round trips, for a command that uses a cluster.

    The limit exceeds the measured count by two and a tenth, because the placement of replicas is random.
    """

    limit: int
    words: str = ""  # most words in braces become lists that grow with the cluster
    before: tuple = ()  # the steps that prepare the cluster
    code: int = 0
    scans: int = 1


@dataclass(frozen=True)
class WithoutBookies:
    """A run that reaches the metadata store but no bookie. By default, a command `NeedsBookies`."""

    words: str = ""  # by default, those of its `Change`
    before: str = ""  # a command line that prepares the cluster


@dataclass(frozen=True)
class NeedsBookies(WithoutBookies):
    """The command changes nothing, and reports that the bookies are unreachable."""

    probes_one: bool = False  # it reports on one bookie within a deadline, so it probes no others


@dataclass(frozen=True)
class MetadataOnly(WithoutBookies):
    """The command works without bookies, and may change the metadata."""

    code: int = 0


@dataclass(frozen=True)
class Rows:
    """A list that the command prints, on which the options that select and order rows are tested."""

    columns: str  # some whose values do not change between two runs
    words: str = ""
    empty: bool = False  # the cluster may have no rows for it


@dataclass(frozen=True)
class Undo:
    """What `undo` does after a command."""

    text: str  # what it restores, for docs/reference/changes.md
    says: str | None = None  # why nothing comes back; with None, everything must be as before
    kept: bool = True  # `undo list` has the run


MADE = Undo("", kept=False)


@dataclass(frozen=True)
class Change:
    """The inputs of a changing command, which no usage error, dry run or read-only mode may let through.

    A command that prompts, or that --read-only rejects, needs a subclass, so that the manual lists it.
    """

    words: str = ""  # valid arguments
    _: KW_ONLY
    failing: Sequence[str] | None = None  # arguments with which the real run, and so the dry run, fails
    no_dry_run: str = ""  # the reason why it has none
    unlisted: str = ""  # the reason why it needs no subclass despite its traits
    needs_store: bool = True  # it fails if the selected cluster has no store
    opens_store: bool = True  # False if it accepts a cluster, but changes only files or local processes


@dataclass(frozen=True)
class MetadataChange(Change):
    """A change that test_changing_commands.py previews, kills before each step, repeats and undoes."""

    look: str = ""  # "--dry-run" if the command prints a detailed plan, or ASKS if it prompts
    undo: Undo = MADE
    left: str = ""  # what a kill leaves, unless the change is atomic
    before: Callable = nothing  # brings the cluster into the state that the command needs
    over: int = 0  # the exit code of the same command line when little or nothing is left to do
    makes: bool = False  # it creates something new each time
    between: str | None = None  # what `metadata verify` may report of a half-finished cluster
    settings: tuple[str, ...] = ()  # earlier commands that a new cluster has not seen
    first: str | None = None  # the arguments for a new cluster, if they differ
    several_forms: bool = False  # some declared columns belong to another form of its result
    long: bool = True  # only `make test-long` kills it; `make test-system` kills one command of each group


@dataclass(frozen=True, kw_only=True)
class OtherChange(Change):
    """A change of files or of a running bookie."""

    left: str = ""  # what a kill leaves, unless the change is atomic
    test: str  # the file whose tests show that
