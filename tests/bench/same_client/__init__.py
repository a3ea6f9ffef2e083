"""Compares the bookies of Apache BookKeeper, an earlier checkout and this one under the same Java client.

    python -m tests.bench.same_client plan --before CHECKOUT      # the workloads, and the duration
    python -m tests.bench.same_client run DIR --before CHECKOUT   # measures what DIR lacks, then reports
    python -m tests.bench.same_client report DIR                  # the tables, as Markdown
    python -m tests.bench.same_client page DIR                    # updates docs/performance.md

The earlier checkout is optional. It needs its compiled loops, and it runs in its own `.venv` if it has one.
After an interruption or a failure, the same command resumes the campaign.
"""
