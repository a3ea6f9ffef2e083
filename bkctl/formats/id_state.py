"""What a bookie reports about a ledger id that a client is about to use.

The request is a READ_LAC with the additional field `reuse`. Other bookies ignore that field, and their
ordinary response still shows whether they store entries under the id.
"""

import enum


class IdState(enum.IntEnum):
    """The values of `idState` in the response, in ascending order of what prevents a reuse."""

    UNUSED = 0
    REMOVED = 1  # an earlier ledger had the id, and nothing is left of it
    REMOVABLE = 2  # the bookie deletes the earlier ledger on request
    STORED = 3  # the bookie does not delete it on request, but lets a new writer replace its entries
    KEPT = 4  # the bookie must not delete the earlier ledger
    FENCED = 5  # the fence of the earlier ledger would stop the new writer too
