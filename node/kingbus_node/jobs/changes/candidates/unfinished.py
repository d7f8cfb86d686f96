"""The refusal of a server that another command has left half changed."""

from __future__ import annotations

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.jobs.copies.journal import Command
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message


def unfinished_error(command: Command, server: Address, advice: str) -> OperationError:
    """Return the error for a server whose journal says that `command` has not finished."""
    summary = Message(command.suggestion, f" has not finished on {server}")
    return OperationError(summary, Reason.UNFINISHED, advice=advice)
