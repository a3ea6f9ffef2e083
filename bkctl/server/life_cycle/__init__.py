"""The life cycle of a ledger id on a bookie, from its first add to its reuse by another ledger."""
