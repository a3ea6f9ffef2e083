"""Checks of prose, layout and generated files, which `make lint` runs."""
