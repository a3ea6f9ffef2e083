"""The parts into which a bookie divides each file system, in its gRPC messages and its metrics."""

PARTS = ("live", "garbage", "moved", "retained", "journal", "index", "other", "free")
"""They add up to its size. Each has a field `NAME_bytes`."""
