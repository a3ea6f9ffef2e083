"""Counts the sequential round trips of every command, on whole bookies in virtual time."""
