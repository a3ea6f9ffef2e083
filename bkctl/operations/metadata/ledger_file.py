"""Exports the metadata of one ledger to a file, and imports it again.

The file holds the bytes of the ledger's node, like the files of upstream's LedgerMetaDataCommand.
"""

from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

from bkctl.errors import BadInputError, CorruptDataError, NoNodeError, NotFoundError
from bkctl.formats import ledger_metadata
from bkctl.formats.ledger_path import ledger_path
from bkctl.operations.metadata.identity import require_instance_id
from bkctl.runtime.files import replace_file
from bkctl.types import LedgerId

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.metadata.store import MetadataStore
    from bkctl.operations.metadata.steps import RestoreStep

_BYTES_MAX = 1 << 20  # the size limit of a ZooKeeper node


@dataclass(frozen=True, slots=True)
class MetadataExportResult:
    """Reports the export of a ledger's metadata.

    Attributes:
        ledger_id: The ledger.
        size_bytes: The size of the file.
    """

    ledger_id: LedgerId
    size_bytes: int


@dataclass(frozen=True, slots=True)
class MetadataImportPlan:
    """Describes the import of a ledger's metadata from a file.

    Attributes:
        ledger_id: The ledger.
        update: Whether existing metadata may be replaced.
        step: What would happen to the ledger's node.
    """

    ledger_id: LedgerId
    update: bool
    step: "RestoreStep"
    _data: bytes = field(repr=False)
    _instance_id: str | None = field(repr=False)


async def export_metadata(store: "MetadataStore", ledger_id: LedgerId, file: Path) -> MetadataExportResult:
    """Write the stored bytes of a ledger's metadata to a file, even if they are corrupt."""
    try:
        node = await store.tree.get(ledger_path(store.root, store.layout.manager, ledger_id))
    except NoNodeError:
        raise NotFoundError(f"no such ledger: {ledger_id}") from None
    try:
        replace_file(file, node.data)
    except OSError as error:
        raise BadInputError(f"cannot write {file}: {error.strerror}") from error
    return MetadataExportResult(ledger_id, len(node.data))


async def plan_import(
    client: "BookKeeper", ledger_id: LedgerId, file: Path, *, update: bool
) -> MetadataImportPlan:
    """Check whether the metadata in the file can be imported, without writing anything."""
    from bkctl.operations.metadata.restore import import_ledger_metadata

    data = read_metadata(file)
    instance_id = await client.metadata.instance_id()
    step = await import_ledger_metadata(client, ledger_id, data, update=update, apply=False)
    return MetadataImportPlan(ledger_id, update, step, data, instance_id)


async def execute_import(client: "BookKeeper", plan: MetadataImportPlan) -> "RestoreStep":
    """Check the ledger and its bookies again, and write the metadata that the plan has read."""
    from bkctl.operations.metadata.restore import import_ledger_metadata

    await require_instance_id(client.metadata, plan._instance_id)
    return await import_ledger_metadata(client, plan.ledger_id, plan._data, update=plan.update)


def read_metadata(path: Path) -> bytes:
    """Read and validate a metadata file. Raises NotFoundError, BadInputError or CorruptDataError."""
    try:
        with path.open("rb") as file:
            data = file.read(_BYTES_MAX + 1)
    except FileNotFoundError:
        raise NotFoundError(f"there is no file {path}") from None
    except OSError as error:
        raise BadInputError(f"cannot read {path}: {error.strerror}") from error
    try:
        ledger_metadata.decode(data)
    except CorruptDataError as error:
        raise CorruptDataError(f"{path}: {error}") from error
    return data
