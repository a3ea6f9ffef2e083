"""Measures bkctl, alone and beside Apache BookKeeper."""
