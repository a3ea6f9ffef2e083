"""The `bkctl man` command."""
