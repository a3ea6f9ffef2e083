"""One record for each command, from which the tests of all commands take their cases.

record.py explains the facts in a record. tests/unit/cli/test_command_records.py reports what is missing.
"""

from tests.commands import autorecovery, bookie, cluster, ledger, log, metadata, shell, storage, utilities
from tests.commands.record import Change, Example, MetadataChange, OtherChange, Rows, TestedIn, Trips

# The examples run in this order on one cluster, and some need what an earlier one has left.
GROUPS = (cluster, bookie, ledger, log, storage, metadata, autorecovery, utilities, shell)
RECORDS = {record.name: record for group in GROUPS for record in group.RECORDS}


def by_command(kind):
    return {name: fact for name, record in RECORDS.items() for fact in record.all(kind)}


def by_line(kind):
    return {record.line(fact.words): fact for record in RECORDS.values() for fact in record.all(kind)}


EXAMPLES = {name: Example() for name in RECORDS if not RECORDS[name].all(TestedIn)} | by_command(Example)
CHANGES = by_command(Change)
METADATA_CHANGES = by_command(MetadataChange)
OTHER_CHANGES = by_command(OtherChange)
CHANGING_LINES = {name: RECORDS[name].line(change.words) for name, change in CHANGES.items()}
BUDGETS = by_line(Trips)
LISTS = by_line(Rows)
