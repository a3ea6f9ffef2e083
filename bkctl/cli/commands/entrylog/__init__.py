"""The `bkctl entrylog` commands."""
