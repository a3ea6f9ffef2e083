"""Finds every parameter of the library in its signatures, and calls it with a chosen value.

`DOCUMENTED` states independently of the library's rules which unusual numbers have a meaning.
"""

import enum
import functools
import inspect
import math
import re
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing
from dataclasses import is_dataclass
from importlib import import_module
from typing import Any, NamedTuple, get_args

from bkctl.client import BookKeeper
from bkctl.client.loop_thread import LoopThread
from bkctl.client.options import ClientOptions
from bkctl.client.prometheus import StatisticsCollector
from bkctl.client.wrappers import Wrapper
from bkctl.errors import BadInputError, IncorrectParameterError
from bkctl.operations import BookKeeperAdmin
from bkctl.streams import AtTime, AtTxid, Dlsn, Last, LogNamespace

INF = math.inf
NUMBERS = (0, -1, 0.5, INF, -INF)
POSITIVE = (0.5, INF)
NOT_NEGATIVE = (0, *POSITIVE)

# By default, an int may be 0, and a float may be `NOT_NEGATIVE`. A key is a pattern for `Class.method.name`.
DOCUMENTED = {
    r"(LedgerShape\.\w+|\.import_ledgers)\.\w+_size$": (0,),
    r"\.(ensemble_size|\w+_quorum_size|keep|duration_s|\w+_zones)$|Cluster\.__init__": (),
    r"\.(wait_ms|timeout_ms|visible_after_ms|retention_hours|hours|age_ms)$": NUMBERS,
    r"\.(completed_before_ms|since_ms|time_ms|at_txid\.txid|seed|back\.count|max_listed)$": NUMBERS,
    r"\.(segment_\w+|within_s|entries_per_second)$": POSITIVE,
    r"\.(count|limit|max_bytes)$": NOT_NEGATIVE,
    r"\.(max_skew|percent|pause_s)$": (0, 0.5),
    r"\.(bookie_timeout_s|session_timeout_ms|recovery_window_entries)$": (0.5,),
    r"(entries|batches|payloads|Scope\.__init__)\.last$": (0, -1),  # -1 ends an empty range
    r"\.min_(racks|regions)$": (0,),
}
DISABLED_BY_ZERO = (
    r"add_quorum|linger|changes_max|explicit_lac|open_timeout|quarantine|slow_|refresh|weight_m|per_s"
)

_PACKAGES = ("client", "client.prometheus", "streams", "operations", "testing")
_CONSTRUCTED = (
    r"Blocking(BookKeeper(Admin)?|LogNamespace)|\w*(Cluster|Collector|Settings|Options|Shape|Sample|Scope)"
)
# The library calls these itself, or they only compute something from a result.
_NOT_ENTRY_POINTS = (
    r"LedgerWriter(Adv)?\.(add_failed|adds_stored|channel_lost)|\w+Adv\.append_many"
    r"|EntrySample\.(size|entry_ids)|\w+Result\.reason|LedgerEnd\.applied_to|UndoRecord\.belongs_to"
)


class Argument(NamedTuple):
    """A parameter of a public method or constructor."""

    owner: type
    method: str
    name: str
    annotation: str
    default: object

    def __str__(self) -> str:
        return f"{self.owner.__name__}.{self.method}.{self.name}"

    @property
    def is_number(self) -> bool:
        return bool(re.match(r"(int|float|LedgerId)\b", self.annotation))

    @property
    def valid_numbers(self) -> tuple[float, ...]:
        if not self.is_number:
            return {"bool": NUMBERS, "Codec": (0,)}.get(self.annotation, ())
        for pattern, numbers in DOCUMENTED.items():
            if re.search(pattern, str(self)):
                return numbers
        if self.name in ClientOptions.__annotations__:
            return NOT_NEGATIVE if re.search(DISABLED_BY_ZERO, self.name) else POSITIVE
        return NOT_NEGATIVE if self.annotation.startswith("float") else (0,)


def public_classes() -> list[type]:
    """Return the exported classes, and the handles that their methods return."""
    modules = [import_module(f"bkctl.{name}") for name in _PACKAGES]
    exported = [getattr(module, name) for module in modules for name in module.__all__]
    assert not any(map(inspect.isfunction, exported)), "extend this module to functions"
    classes = [each for each in exported if inspect.isclass(each) and not issubclass(each, enum.Enum)]
    for owner in classes:
        for method in _methods(owner).values():
            result = method.__annotations__.get("return")
            is_ours = inspect.isclass(result) and result.__module__.startswith("bkctl.")
            if is_ours and not is_dataclass(result) and result not in classes:
                classes.append(result)
    return classes


@functools.cache
def _methods(owner: type) -> dict[str, Any]:
    members = inspect.getmembers(owner, lambda each: inspect.isfunction(each) or inspect.ismethod(each))
    return {
        name: member
        for name, member in members
        if name[0] != "_" or (name == "__init__" and re.fullmatch(_CONSTRUCTED, owner.__name__))
        if not re.fullmatch(_NOT_ENTRY_POINTS, f"{owner.__name__}.{name}")
    }


@functools.cache
def _parameters(owner: type, method: str) -> list[inspect.Parameter]:
    return [p for p in inspect.signature(getattr(owner, method)).parameters.values() if p.name != "self"]


def arguments_of(owner: type) -> Iterator[Argument]:
    """Yield the parameters. Only `ClientSettings` has all settings; one stands for them elsewhere."""
    for method in _methods(owner):
        for each in _parameters(owner, method):
            annotations = {each.name: each.annotation}
            if each.kind is each.VAR_KEYWORD:
                is_quoted = each.annotation == "Unpack[ClientOptions]"
                keys = (ClientOptions if is_quoted else get_args(each.annotation)[0]).__annotations__
                omitted = ClientOptions.__annotations__.keys() - {"add_timeout_ms"}
                annotations = {name: kind for name, kind in keys.items() if name not in omitted}
            for name, annotation in annotations.items():
                text = re.sub(r"<\w+ '|'>|\b[a-z_]+\.", "", str(annotation))
                yield Argument(owner, method, name, text, each.default)


class Subjects:
    """Holds an instance of each public class, and a valid value for each required parameter."""

    def __init__(self, loop: LoopThread, logs: LogNamespace, values: dict[str, Any]) -> None:
        self.loop = loop
        self.values = values
        self.instances: dict[str, Any] = {}
        loop.wait(self._open(logs, logs.client))

    def add(self, *instances: object) -> None:
        self.instances |= {type(each).__name__: each for each in instances}

    async def _open(self, logs: LogNamespace, client: BookKeeper) -> None:
        name = self.values["name"]
        async with await logs.writer(name) as writer:
            await writer.write(b"old", 0)
        writer, ledger = await logs.writer(name), await client.create_ledger()
        await writer.write(b"new", 0)
        await writer.wait_visible()
        for _ in range(3):
            await ledger.add(b"entry")
        await ledger.publish_last_add_confirmed()
        reader, counts = await client.open_ledger_no_recovery(ledger.ledger_id), logs.statistics()
        await reader.read(0, 0)  # later single reads take the fast path
        self.add(
            client, ledger, reader, await client.create_ledger_adv(), BookKeeperAdmin.from_client(client)
        )
        self.add(logs, writer, await logs.reader(name), logs.upkeep(name), logs.positions(name))
        self.add(
            StatisticsCollector(), counts, counts.ledgers, counts.ledgers.adds, counts.ledgers.adds.latency
        )
        self.values |= {
            **dict.fromkeys(("first", "last", "entry_id", "timeout_ms", "hours", "age_ms"), 1),
            **dict.fromkeys(("position", "end"), Dlsn(2, 0, 0)),
            **dict.fromkeys(("ledgers", "ledger_ids", "targets"), (ledger.ledger_id,)),
            "count_after.last": await logs.positions(name).last(),
            "completed_before_ms": 1,
            "ledger_id": ledger.ledger_id,
            "payload": b"payload",
            "payloads": [b"payload"],
            "subscriber_id": "billing",
            "segments": [],
            "entries": {},
            "level": "info",
            "restart": "true {bookie}",
            "client": client,
            "metadata": client.metadata,
            "settings": client.settings,
        }

    def call(self, argument: Argument, value: object) -> Any:
        """Call the method with this value, and return its result or its first item."""
        owner, method = argument.owner, argument.method
        positional, keywords = [], {argument.name: value}
        for each in _parameters(owner, method):
            is_required = each.default is each.empty or each.name in ("uri", "metadata_uri", "entry_id")
            is_required |= f"{method}.{each.name}" in self.values
            if each.kind is each.VAR_POSITIONAL and each.name in keywords:
                positional.append(keywords.pop(each.name))
            elif is_required and each.name not in keywords and each.kind is not each.VAR_KEYWORD:
                special = self.values.get(f"{method}.{each.name}")
                keywords[each.name] = self.values[each.name] if special is None else special
        function = owner if method == "__init__" else getattr(self._instance(owner), method)
        call = functools.partial(function, *positional, **keywords)
        if method != "__init__" and not issubclass(owner, Wrapper):
            return self.loop.wait(_complete(call))
        result = call()
        return next(result, None) if inspect.isgenerator(result) else result

    def _instance(self, owner: type) -> object:
        instance = self.instances[owner.__name__.removeprefix("Blocking")]
        if not issubclass(owner, Wrapper):
            return instance
        wrapper = object.__new__(owner)
        Wrapper.__init__(wrapper, self.loop, instance)
        return wrapper


async def _complete(call: Any) -> Any:
    result = call()
    if isinstance(result, AsyncIterator):
        async with aclosing(result):
            return await anext(result, None)
    return await result if inspect.isawaitable(result) else result


def invalid_values(argument: Argument) -> Iterator[object]:
    """Yield the values that the parameter must reject. No text is passed where it could be an address."""
    annotation = argument.annotation
    yield from (each for each in NUMBERS if each not in argument.valid_numbers)
    yield math.nan
    if not re.search(r"\bstr\b|Path|BookieId", annotation) or annotation.startswith("Mapping"):
        yield from () if argument.name == "seed" else ("false", "12")
    if not annotation.startswith("bytes"):
        yield b"12"
    if annotation == "bool":  # any other value has its truth value
        return
    yield object()
    if not annotation.startswith("Container"):
        yield from ([math.nan], {"key": -1} if annotation.startswith("Mapping") else [-1])
    if "Dlsn" in annotation:
        yield from (Dlsn(1, 0, part) for part in (INF, math.nan, 0.5, "0", 1 << 63))
    if "Last" in annotation:
        yield from (kind(part) for kind in (AtTime, AtTxid, Last) for part in (math.nan, "1"))
    if "None" not in annotation and argument.default is inspect.Parameter.empty:
        yield None


def check_rejections(subjects: Subjects, owner: type, snapshot: Any) -> None:
    """Assert that each invalid value raises an error that names its argument, and that nothing changes."""
    faults, before = [], snapshot()
    for argument in arguments_of(owner):
        for value in invalid_values(argument):
            expected = (
                (TypeError,)
                if argument.name.startswith("payload")
                else (BadInputError, IncorrectParameterError)
            )
            try:
                outcome = subjects.call(argument, value)
            except Exception as error:
                outcome = error
            if not (isinstance(outcome, expected) and argument.name.removesuffix("s") in str(outcome)):
                faults.append(f"{argument}={value!r}: {outcome!r:.120}")
    assert not faults, "\n".join(faults)
    assert snapshot() == before
