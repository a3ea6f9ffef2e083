"""The `bkctl cookie` commands."""
