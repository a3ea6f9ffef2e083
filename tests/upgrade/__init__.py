"""Tests of upgrades from the previous release, and of rollbacks to it."""

PREVIOUS_RELEASE = "d715b2a5"
