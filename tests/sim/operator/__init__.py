"""The operator's world: whole bookies, clients and administrative operations, in virtual time.

The simulations in `tests.sim` follow one ledger through network and disk faults. The simulations here follow
a cluster through deletions, undo, backups, restores, moves, corruption and garbage collection. Every process
runs the production code from its composition root down; only sockets, threads, clocks and RocksDB are
replaced.
"""
