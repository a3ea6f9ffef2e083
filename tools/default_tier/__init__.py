"""Selects the tests of `make test` by their value for their CPU time.

__main__   runs the candidates twice, and writes tests/deferred.toml
measure    the pytest plugin that records the time or the branches of each test
records    the files that hold these measurements
selection  the decision, without I/O
"""
