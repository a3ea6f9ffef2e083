"""Every public parameter rejects invalid values by name, before anything changes.

`integration/test_public_arguments.py` passes the unusual values that are valid.
"""

import copy
import dataclasses
import enum
import pickle
from contextlib import AsyncExitStack
from decimal import Decimal
from fractions import Fraction
from pathlib import Path

import pytest

from bkctl import errors, operations
from bkctl.client import ClientSettings
from bkctl.client.arguments import FLAG, INT, NON_NEGATIVE
from bkctl.client.loop_thread import LoopThread
from bkctl.formats.log_binding import Binding
from bkctl.streams import Codec, LedgerShape, LogNamespace, WriterOptions
from tests.support.public_calls import Subjects, arguments_of, check_rejections, public_classes
from tests.unit.client.fake_cluster import FakeCluster

# A temporary cluster needs processes, so the integration test covers it.
CLASSES = [c for c in public_classes() if any(arguments_of(c)) and "TemporaryCluster" not in c.__name__]


async def nodes_below(tree, path):
    nodes = {path: await tree.get(path)}
    for name in (await tree.children(path))[0]:
        nodes |= await nodes_below(tree, f"{path.rstrip('/')}/{name}")
    return nodes


@pytest.mark.slow
@pytest.mark.parametrize("owner", CLASSES, ids=lambda owner: owner.__name__)
def test_an_invalid_argument_is_named_and_changes_nothing(owner, tmp_path):
    cluster, loop, stack = FakeCluster(3), LoopThread(), AsyncExitStack()
    files = (
        "backup",
        "before",
        "after",
        "conf",
        "destination",
        "directory",
        "file",
        "path",
        "record",
        "source",
    )
    values = {
        **dict.fromkeys(files, str(tmp_path / "file")),
        **dict.fromkeys(("uri", "metadata_uri"), f"sqlite://{tmp_path}/metadata.db"),
        **dict.fromkeys(("bookie_id", "bookies", "old", "new"), "b1"),
        "name": "orders",
    }
    for each in arguments_of(owner):
        if each.name == "plan":  # without attributes, since the call must fail before it reads one
            values[f"{each.method}.plan"] = object.__new__(getattr(operations, each.annotation.split()[0]))

    async def open_namespace():
        client = await stack.enter_async_context(cluster.client())
        await client.metadata.tree.create("/logs")
        logs = LogNamespace(client, client.metadata.tree, "/logs", Binding("", "/ledgers"), LedgerShape())
        return await stack.enter_async_context(logs)

    async def snapshot():
        await subjects.instances["LogWriter"].flush()
        nodes = await nodes_below(logs.client.metadata.tree, "/")
        stored = [(bookie.ledgers, bookie.fenced) for bookie in cluster.bookies.values()]
        closed = [getattr(each, "closed", None) for each in subjects.instances.values()]
        return nodes, copy.deepcopy(stored), closed, sorted(tmp_path.rglob("*"))

    try:
        logs = loop.wait(open_namespace())
        subjects = Subjects(loop, logs, values)
        check_rejections(subjects, owner, lambda: loop.wait(snapshot()))
    finally:
        loop.wait(stack.aclose())
        loop.stop()


class Index:
    """An integer of another library, such as NumPy."""

    def __index__(self):
        return 3


@pytest.mark.parametrize("three", [3.0, Index(), Decimal(3), Fraction(3), enum.IntEnum("Size", "A B C").C])
def test_a_number_of_any_class_is_converted(three):
    converted = INT("n", three), NON_NEGATIVE("n", three), LedgerShape(three).ensemble_size
    assert [(type(each), each) for each in converted] == [(int, 3)] * 3


def test_a_float_that_may_be_a_rounded_id_is_rejected():
    with pytest.raises(errors.InvalidArgumentError, match="ledger_id"):
        INT("ledger_id", float(2**53 + 1))


def test_equivalent_values_keep_working():
    assert [FLAG("force", each) for each in (1, "1", "True", [0], 0, None, "")] == [True] * 4 + [False] * 3
    assert {WriterOptions(each).codec for each in ("lz4", "LZ4", 1)} == {Codec.LZ4}
    assert LedgerShape(0, 0, 0) == LedgerShape(None, None, None)
    given = ClientSettings(tls_trust_store=Path("ca"), zk_user=None, open_timeout_ms=None, add_timeout_ms=1.5)
    assert given == ClientSettings(tls_trust_store="ca", open_timeout_ms=0, add_timeout_ms=2)


@pytest.mark.parametrize(
    "kind", [errors.BadInputError, errors.IncorrectParameterError, TypeError, ValueError]
)
def test_the_error_is_caught_as_before_and_shows_no_secret(kind):
    for secret in ("1234", 1234):
        with pytest.raises(kind, match=r"^password must be bytes, not \D+$"):
            LedgerShape(password=secret)


@pytest.mark.parametrize("kind", [*errors.BY_CODE.values(), *errors.MetadataStoreError.__subclasses__()])
def test_the_error_of_a_failed_writer_is_a_conflict_and_of_the_class_of_its_cause(kind):
    error = pickle.loads(pickle.dumps(errors.writer_failed_error(kind("cause"), "message")))
    assert isinstance(error, errors.ConflictError)
    assert isinstance(error, kind) != (kind is errors.ClientClosedError)
    assert (str(error), error.retriable) == ("message", kind.retriable)


def test_a_subclass_may_annotate_a_field_with_a_name_that_only_type_checkers_import():
    @dataclasses.dataclass(frozen=True, kw_only=True)
    class Settings(ClientSettings):
        budget: Money | None = None  # noqa: F821

    assert Settings(add_timeout_ms=1234, budget=5).add_timeout_ms == 1234
    with pytest.raises(errors.BadInputError, match="add_timeout_ms"):
        Settings(add_timeout_ms=-1)


def test_an_outage_of_the_store_is_retriable():
    assert errors.MetadataUnreachableError("").retriable
    assert not errors.MetadataAccessError("").retriable
