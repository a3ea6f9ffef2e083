"""Benchmarks bkctl and a released Apache BookKeeper on one machine, in alternating runs.

    python -m tests.bench plan                 # the cells, and how long a campaign takes
    python -m tests.bench run DIR --runs 5     # raw results into DIR, as JSON lines
    python -m tests.bench report DIR           # all tables, as Markdown
    python -m tests.bench curves DIR           # how bkctl's add rate scales with the workload
    python -m tests.bench draw DIR             # DIR/performance-*.svg from the curves

Each run uses ZooKeeper, three bookies of one implementation, and that implementation's client. Every result
is validated: the acknowledged entries must be in the closed ledger, and readable.

`python -m tests.bench.same_client` compares only the bookies, under the same Java client.
"""
