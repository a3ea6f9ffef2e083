"""Tests of upgrades from the previous release, and of rollbacks to it."""

PREVIOUS_RELEASE = "3cca71a9"
