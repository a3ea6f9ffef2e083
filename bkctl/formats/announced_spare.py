"""The spare bookie that a writer has announced, stored in the ledger's custom metadata.

Before a writer replaces a slow bookie, it sends its adds to the replacement too (`quorum.handover`). A bookie
rejects the adds of a ledger whose metadata does not name it, so the writer first stores the bookie's id under
the key `bkctl.spare`. Its next write of the metadata removes the key. Apache BookKeeper ignores it.
"""

from dataclasses import replace

from bkctl.types import BookieId, LedgerMetadata

KEY = "bkctl.spare"


def is_announced(metadata: LedgerMetadata, bookie_id: BookieId) -> bool:
    return metadata.custom_metadata.get(KEY) == bookie_id.encode()


def with_spare(metadata: LedgerMetadata, bookie_id: BookieId) -> LedgerMetadata:
    return replace(metadata, custom_metadata={**metadata.custom_metadata, KEY: bookie_id.encode()})


def without_spare(metadata: LedgerMetadata) -> LedgerMetadata:
    if KEY not in metadata.custom_metadata:
        return metadata
    return replace(metadata, custom_metadata={k: v for k, v in metadata.custom_metadata.items() if k != KEY})
