"""Restores and undos that would leave a cluster inconsistent are refused."""

from unittest.mock import Mock

import pytest

from bkctl.errors import BadInputError, RefusedError
from bkctl.operations.metadata.restore import require_namespaces_outside, with_streams_under
from bkctl.operations.metadata.undo_records import UndoRecord


def test_streams_are_not_restored_inside_the_cluster():
    backup = Mock(head=Mock(root="/ledgers", namespaces=("/apps/streams",)))
    with pytest.raises(BadInputError, match="outside of /ledgers"):
        with_streams_under(backup, "/ledgers/streams")
    with pytest.raises(BadInputError, match="/apps/streams would be inside"):
        require_namespaces_outside(backup, "/apps")
    require_namespaces_outside(backup, "/app")


def test_an_operation_that_changed_files_is_not_undone():
    record = UndoRecord("name", "", "bkctl bookie rename", "", None, (), rollback_hint="rename it back")
    with pytest.raises(RefusedError, match="cannot be undone; rename it back"):
        record.require_undoable()
