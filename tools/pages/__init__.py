"""Generates the tables of the manual."""
