"""Validates the nodes of a metadata store or of its backup."""

from collections.abc import AsyncIterator
from dataclasses import dataclass

from bkctl.errors import CorruptDataError, MetadataSerializationError
from bkctl.formats.ledger_path import is_ledger_child
from bkctl.inspection.facts import validate_metadata
from bkctl.operations.metadata.backup import BackupSource, SegmentCheck
from bkctl.operations.metadata.nodes import NodeSubject, classify_node, parse_node
from bkctl.operations.progress import ProgressCallback, report_step
from bkctl.types import LedgerId


@dataclass(frozen=True, slots=True)
class NodeProblem:
    """Describes an invalid node.

    Attributes:
        path: The path of the node.
        subject: What the node describes.
        problem: What is wrong with it.
    """

    path: str
    subject: NodeSubject
    problem: str


@dataclass(frozen=True, slots=True)
class MetadataVerification:
    """Reports the validation of a cluster's metadata.

    Attributes:
        nodes: The number of nodes that were checked.
        problems: The invalid nodes.
    """

    nodes: int
    problems: tuple[NodeProblem, ...]


class MetadataVerifier:
    """Checks each node of one source, and counts the nodes in `nodes`."""

    def __init__(self, source: BackupSource) -> None:
        self._source = source
        self.nodes = 0

    async def problems(self, progress: ProgressCallback | None) -> AsyncIterator[NodeProblem]:
        """Yield the problems as they are found. Raises CorruptDataError if a backup is not intact."""
        head = self._source.head
        segments = SegmentCheck(head)
        with report_step(progress, "nodes", None) as update:
            async for node in self._source.nodes():
                self.nodes += 1
                update(self.nodes, f"{self.nodes:,} checked")
                subject = classify_node(head.root, head.manager, node.path)
                if problem := segments.problem(subject, node) or self._problem(subject, node.data):
                    yield NodeProblem(node.path, subject, problem)
        if self._source.shards is not None and (older := await self._source.shards.problem()):
            yield NodeProblem(head.root, NodeSubject("other", head.root), older)

    async def verify(self, progress: ProgressCallback | None) -> MetadataVerification:
        """Check all nodes and return the result."""
        problems = tuple([each async for each in self.problems(progress)])
        return MetadataVerification(self.nodes, problems)

    def _problem(self, subject: NodeSubject, data: bytes) -> str | None:
        head = self._source.head
        try:
            value = parse_node(subject, data)
            if subject.kind == "ledger":
                if value is None:
                    return "it has no metadata"
                validate_metadata(LedgerId(int(subject.name)), value)
        except (CorruptDataError, MetadataSerializationError) as error:
            return str(error)
        if subject.kind == "cookie":
            instance_id = None if value is None else value.instance_id
            if instance_id != head.instance_id:
                return f"it belongs to the cluster {instance_id}, but this cluster is {head.instance_id}"
        elif subject.kind == "other" and data and subject.name.startswith(f"{head.root}/"):
            child = subject.name[len(head.root) + 1 :].split("/")[0]
            if is_ledger_child(head.manager, child):
                return "it is in the ledger hierarchy but is not a ledger"
        return None
