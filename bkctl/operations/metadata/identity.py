"""Keeps a plan from being executed on another cluster than the one for which it was made."""

from typing import TYPE_CHECKING

from bkctl.metadata.identity import require_same_cluster

if TYPE_CHECKING:
    from bkctl.metadata.store import MetadataStore


async def require_instance_id(store: "MetadataStore", planned: str | None) -> None:
    """Raise RefusedError unless the cluster has the instance id that it had when the plan was made."""
    require_same_instance(planned, await store.instance_id())


def require_same_instance(planned: str | None, found: str | None) -> None:
    """Raise RefusedError if the two instance ids differ."""
    require_same_cluster(planned, found, "the plan", "nothing was changed, so plan it again")
