"""The I/O of the overwrite check, for bookies without threads and without a store guard."""

from bkctl.errors import CorruptDataError, WriteError
from bkctl.server.admission.overwrite_check import CurrentLedger


class InlineLookup:
    """Reads the disk at once, and finds no ledger in the metadata store."""

    def read_disk(self, _directory, load, then):
        try:
            result = load()
        except (OSError, CorruptDataError) as error:
            result = WriteError(str(error))
        then(result)

    def read_store(self, _ledger_id, then):
        then(CurrentLedger())

    def read_digest_type(self, _ledger_id, then):
        then(None)
