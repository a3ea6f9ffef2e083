"""Ends the library's objects in every way and at every point, while the metadata store loses a message."""
