"""Programs that each measure one cost of bkctl."""
