"""Whole bookies on disks that rot, fail, change places and go back in time, in virtual time.

Each bookie has a journal and several ledger directories, each on its own volume in memory. A seed is one
round: clients write, faults strike, the operator replaces the failed disks, and the oracle checks that the
cluster has healed. Consecutive seeds share a cluster, so that a round meets the journals, logs and stale
disks that earlier rounds left behind.
"""
