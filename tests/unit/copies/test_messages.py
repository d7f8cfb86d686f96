"""The messages of a fill keep their commands as typed parts."""

import pytest

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.jobs.copies.clauses import as_clause
from kingbus_node.jobs.copies.journal import Command, unfinished_error
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest


@pytest.mark.parametrize("command", Command)
def test_unfinished_command_is_named_as_the_journal_stores_it(command):
    error = unfinished_error(command, "db2:3306", advice="Run it again")
    assert error.reason is Reason.UNFINISHED
    assert error.problem.message.commands == [suggest(command.value)]


def test_clause_loses_its_full_stop_and_keeps_its_commands():
    status = suggest("status")
    assert as_clause(OperationError(Message("see ", status, ", or wait."), Reason.BUSY)) == Message(
        "see ", status, ", or wait"
    )
    assert as_clause(Message("see ", status)) == Message("see ", status)
    assert not as_clause("")
