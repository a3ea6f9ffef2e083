"""The operator's world on unequal, finite disks, where replicas must move without filling a bookie.

Bookies, workers and commands run the shipped code, with real journals, entry logs, disk checks and garbage
collection. The disks hold a few MiB, and the reserves are set to match. The indexes are in memory, and take
no space.
"""
