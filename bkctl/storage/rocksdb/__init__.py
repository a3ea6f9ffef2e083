"""Runs RocksDB: in the calling process for the offline tools, and in child processes for a bookie.

rocksdict 0.3.29 holds the GIL while it opens a database, writes, or uses an iterator, and cannot restrict an
iterator to cached blocks. Within a bookie, one hung disk would therefore stop every thread. Each directory's
databases run in an index process instead, for which the bookie's threads wait without the GIL. This also
gives each disk its own RocksDB threads for flushes and compactions.

An index process imports only `worker`, `messages`, `descriptors` and `engine`. They must not import the rest
of bkctl, so that it stays small and starts quickly.
"""

MEMTABLES_MAX = 4  # of a `locations` index, including those that wait for their flush
MEMTABLE_BYTES_MAX = 8 << 20
