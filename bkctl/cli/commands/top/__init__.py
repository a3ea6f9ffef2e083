"""The `bkctl top` command."""
