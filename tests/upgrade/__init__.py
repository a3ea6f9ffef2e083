"""Tests of upgrades from the previous release, and of rollbacks to it."""

PREVIOUS_RELEASE = "4097dcb7"
