"""The directory that the tests put on the PYTHONPATH of their children."""
