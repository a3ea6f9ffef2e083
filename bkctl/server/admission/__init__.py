"""Decides whether a bookie stores, delays or rejects an add, and whether it may deny an entry."""
