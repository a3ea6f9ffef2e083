"""The simulated cluster: bookies, the network, the metadata of one ledger, and the oracle.

Every request of a program ends with exactly one response or a timeout.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any

from bkctl.formats.entry import Digester
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import (
    BookieId,
    DigestType,
    EntryId,
    LedgerId,
    LedgerMetadata,
    Segment,
)
from tests.sim.bookie_node import BookieNode
from tests.sim.metadata_node import FaultRates, MetadataNode
from tests.sim.network import Conditions, Network
from tests.sim.object_carrier import ObjectCarrier
from tests.sim.oracle import Oracle
from tests.sim.registrations import Registrations
from tests.sim.second_writer import SecondWriter
from tests.sim.world import MS, World

if TYPE_CHECKING:
    from tests.sim.programs import Program

LEDGER_ID = LedgerId(7)
PASSWORD = b"password"
DIGESTER = Digester(DigestType.CRC32C, PASSWORD)
_DIGESTERS = (DIGESTER, Digester(DigestType.CRC32, PASSWORD), Digester(DigestType.MAC, PASSWORD))
_NO_DIGESTER = Digester(DigestType.DUMMY, PASSWORD)  # detects no bit rot
MODES = ("a", "b", "c")
_HEALED_US = 200  # the longest delay after the faults have ended


@dataclass(frozen=True, slots=True)
class Shape:
    """Ensemble, write quorum and ack quorum sizes, and how many bookies there are."""

    ensemble_size: int = 3
    write_quorum_size: int = 3
    ack_quorum_size: int = 2
    bookies: int = 6


@dataclass(slots=True)
class Settings:
    """The settings of the client programs. Times are in microseconds."""

    request_timeout_us: int = 60 * MS
    writer_timeout_us: int = 0  # 0 means `request_timeout_us`
    recoverer_timeout_us: int = 0
    reader_timeout_us: int = 0
    speculative_us: int = 30 * MS  # the delay of a speculative read
    deferred_sync: bool = False
    advanced: bool = False
    delay_change: bool = False  # whether ensemble changes are delayed
    window_entries: int = 4  # the read-ahead of a recovery
    payload_bytes_max: int = 20
    check_first_adds: bool = False  # a bookie setting; the protocol is safe without it
    apache_bookies: bool = False  # they let a recovery add replace any entry
    conditions: Conditions = field(default_factory=Conditions)
    fault_rates: FaultRates = field(default_factory=FaultRates)
    sync_us_max: int = 3 * MS


class Cluster:
    """The bookies, network and metadata store of one simulation.

    Mode "a" passes objects, "b" encodes requests, and "c" also uses the real storage layer. `ensemble` is the
    first ensemble, or None for a random one. `protect` adds digests, which plans that corrupt entries need.
    """

    def __init__(
        self,
        world: World,
        shape: Shape,
        settings: Settings,
        *,
        mode: str = "a",
        ensemble: tuple[BookieId, ...] = (),
        protect: bool = False,
    ) -> None:
        self.world = world
        self.ledger_id = LEDGER_ID
        self.settings = settings
        self.schedule = RoundRobinSchedule(
            shape.ensemble_size, shape.write_quorum_size, shape.ack_quorum_size
        )
        self.network = Network(world, settings.conditions)
        self.digester = DIGESTER
        if mode != "a":
            choice = world.stream("digest")
            self.digester = choice.choice((*_DIGESTERS, DIGESTER if protect else _NO_DIGESTER))
        names = [BookieId(f"b{number}") for number in range(shape.bookies)]
        self.bookies = {name: self._node(mode, name) for name in names}
        for name, node in self.bookies.items():
            node.leave = partial(self.crash, name)
        self._random = world.stream("placement")
        self._in_order = bool(ensemble)
        ensemble = ensemble or tuple(self._random.sample(names, shape.ensemble_size))
        metadata = LedgerMetadata(
            shape.ensemble_size,
            shape.write_quorum_size,
            shape.ack_quorum_size,
            (Segment(EntryId(0), ensemble),),
            digest_type=self.digester.digest_type,
            password=PASSWORD,
        )
        self.programs: list[Program] = []
        self.retired: set[BookieId] = set()  # shut down permanently
        self.writes_in_flight = 0  # to the metadata store
        self.oracle = Oracle(self, metadata)
        self.metadata = MetadataNode(
            world, LEDGER_ID, metadata, settings.fault_rates, self.oracle.metadata_changed
        )
        for node in self.bookies.values():
            node.metadata, node.cluster = self.metadata, self
        self.second_writer = SecondWriter(self)
        self.registrations: Registrations | None = None  # until a program watches them
        self.calm = False  # see plan.Plan
        self.hook: Callable[[str], None] = lambda _name: None
        self.carrier: Any = ObjectCarrier(self)
        if mode != "a":
            from tests.sim.byte_carrier import ByteCarrier

            self.carrier = ByteCarrier(self)

    def _node(self, mode: str, name: BookieId) -> BookieNode:
        kind: type[BookieNode] = BookieNode
        if mode == "c":
            from tests.sim.disk_bookie_node import DiskBookieNode

            kind = DiskBookieNode
        settings = self.settings
        return kind(
            self.world,
            name,
            LEDGER_ID,
            sync_us_max=settings.sync_us_max,
            check_first_adds=settings.check_first_adds,
        )

    def list_bookies(self) -> None:
        """Start maintaining a metadata node for each registered bookie."""
        if self.registrations is None:
            self.registrations = Registrations(self)
        self.registrations.refresh()

    def heal(self) -> None:
        """End all faults: every bookie runs and is writable, and no message times out."""
        self.network.heal()
        self.metadata.fault_rates = FaultRates(delay_us_max=_HEALED_US)
        for bookie in self.bookies.values():
            bookie.hook = lambda _name, _node: None
            bookie.sync_us_max = _HEALED_US
            bookie.read_only = bookie.bookie.read_only = False
            bookie.registered = True
            bookie.repair_disk()
            bookie.background = False
            self.restart(bookie.bookie_id)
            bookie.resume()
        self.carrier.heal()
        self.hook = lambda _name: None
        self.metadata.bookies_changed()

    def restart(self, bookie_id: BookieId) -> None:
        if bookie_id not in self.retired:
            self.bookies[bookie_id].restart()

    def retire(self, bookie_id: BookieId) -> None:
        self.retired.add(bookie_id)
        self.crash(bookie_id)

    def crash(self, bookie_id: BookieId) -> None:
        self._down(bookie_id, self.bookies[bookie_id].crash)

    def wipe(self, bookie_id: BookieId) -> None:
        self._down(bookie_id, self.bookies[bookie_id].wipe)

    def _down(self, bookie_id: BookieId, end: Callable[[], None]) -> None:
        was_up = self.bookies[bookie_id].up
        end()
        self.network.reset(bookie_id)
        if was_up:
            self.carrier.crashed(bookie_id)
        self.metadata.bookies_changed()

    def cut(self, program: str, bookie_id: BookieId) -> None:
        self.network.cut(program, bookie_id)
        self.carrier.cut(program, bookie_id)

    def join(self, program: str, bookie_id: BookieId) -> None:
        self.network.link(program, bookie_id).open = True
        self.carrier.joined(program, bookie_id)

    def listed(self, *, read_only: bool = False) -> list[BookieId]:
        """Return the bookies that are registered as writable, which may include crashed ones."""
        return [
            name
            for name, node in self.bookies.items()
            if node.read_only == read_only
            and (node.up or (self._may_be_listed(name) and self._random.random() < 0.1))
            and node.registered
        ]

    def _may_be_listed(self, dead: BookieId) -> bool:
        return not self._in_order and (self.registrations is None or dead in self.registrations)

    def shuffle(self, bookies: list[BookieId]) -> None:
        """Put bookies in the order in which clients choose them."""
        if not self._in_order:
            self._random.shuffle(bookies)
