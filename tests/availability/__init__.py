"""Compares the availability of bkctl's bookies with that of Apache BookKeeper's."""
