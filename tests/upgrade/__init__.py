"""Tests of upgrades from the previous release, and of rollbacks to it."""

PREVIOUS_RELEASE = "f056e7e3"
