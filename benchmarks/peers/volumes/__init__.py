"""Compares one bookie of bkctl and of Apache BookKeeper on slow volumes, under the same memory limit.

    python -m benchmarks.peers.volumes run DIR            # measures, then reports; needs root
    python -m benchmarks.peers.volumes run DIR --checkout before=../old --runs 3
    python -m benchmarks.peers.volumes run DIR --bookies bkctl --setups shared --loads highest-rate
    python -m benchmarks.peers.volumes report DIR [DIR…]  # the tables, as Markdown
    python -m benchmarks.peers.volumes page DIR [DIR…]    # updates docs/reference/measurements.md

Each result is saved at once. `run` measures only what is missing or invalid, or has come from other sources
or settings. It therefore resumes a campaign, and reuses Apache BookKeeper's results while you change bkctl.
The results of a later directory replace those of an earlier one. docs/reference/measurements.md describes the
method.
"""
