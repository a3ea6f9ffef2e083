"""The reasons for pauses of the garbage collector. Running bookies send them over gRPC."""

DISK_FULL = "disk full"
DELETIONS_PAUSED = "deletions are paused until 'bkctl gc resume --deletions'"
