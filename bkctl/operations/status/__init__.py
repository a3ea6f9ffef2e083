"""Reads the state of a cluster: health, bookies, autorecovery and garbage collection."""
