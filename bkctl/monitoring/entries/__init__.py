"""Pages through the entries of ledgers and the records of streams, without fencing them."""
