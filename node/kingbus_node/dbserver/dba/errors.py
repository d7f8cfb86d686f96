"""The error of every step that works on a server with the DBA's account."""

from __future__ import annotations

from enum import StrEnum, auto

from kingbus_node.util.problems import AnyCause, ProblemError, Text


class Reason(StrEnum):
    """The kinds of refusal and failure."""

    OTHER = auto()
    LOGIN = auto()  # a server that the user has named is unreachable, or refuses the login
    PRIVILEGES = auto()
    ACCOUNT = auto()  # an account exists with another password, or could not log in
    BUSY = auto()  # another command is working on the server
    UNFINISHED = auto()  # another command has left the server half changed
    IN_USE = auto()  # it is a source, a replica or a candidate
    SETTINGS = auto()  # it has a setting that only a restart can change
    PLUGIN = auto()  # it lacks a plugin, whose installation could hang it
    FILTERED = auto()  # it is a filtered replica, or would become one
    NOT_EMPTY = auto()
    BACKUP = auto()  # there is no backup that can be loaded
    POSITION = auto()  # its GTIDs do not lead to the target, or do not describe its data
    SKIP = auto()  # a transaction cannot be left out
    LOAD = auto()
    DIFFERS = auto()  # its data is not what it should be, or it is marked as unproven
    REPLICATION = auto()
    INTERRUPTED = auto()


class OperationError(ProblemError):
    """A refusal or a failure. `reason` is its problem's code."""

    def __init__(
        self, summary: Text, reason: Reason = Reason.OTHER, *, cause: AnyCause = "", advice: Text = ""
    ) -> None:
        super().__init__(summary, code=reason, cause=cause, advice=advice)
        self.reason = reason


class ContentionError(OperationError):
    """A dump or a clone has failed because of other work on its server, or a failover. A retry may succeed."""
