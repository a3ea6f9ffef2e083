"""Starts bkctl processes by forking a server that has already imported bkctl.

Imports take most of the CPU time of a short command or a test's bookie. A forked process skips them, and
still has its own pid, streams, environment, signals and exit code.

    process    what tests call: `run_bkctl`, `start_bkctl`, and the owner of the server
    proxy      a small program that takes the place of `bkctl`, and exits as the forked process does
    server     the program that forks

A fork cannot show a missing import, the start-up time or the memory of a process. Tests of those, the long
tests and tests/end_to_end therefore start new interpreters.
"""
