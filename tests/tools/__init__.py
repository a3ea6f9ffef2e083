"""Tests of the build, of the programs in tools/, and of the suites' own helpers."""
