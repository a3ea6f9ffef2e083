"""The gap check, which finds the entries that bookies have missed, whatever became of their writer."""
