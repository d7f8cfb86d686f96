"""The error of every step that works on a server with the DBA's account."""

from enum import StrEnum, auto

from kingbus_node.util.problems import AnyCause, ProblemError, Text


class Reason(StrEnum):
    """The kinds of refusal and failure. A pod reports the value to `kubectl kingbus`, so never change one."""

    # The command and its surroundings
    REQUEST = auto()  # an option or an argument is wrong or missing, or selects nothing
    NOT_CONFIRMED = auto()  # the user has answered no, or could not be asked
    INTERRUPTED = auto()
    FILE = auto()  # a local file cannot be read or written, or has the wrong content
    PROGRAM = auto()  # a program that the command runs is missing, or has failed
    UNSUPPORTED = auto()  # Kingbus cannot do this with such a server, table or platform

    # The cluster
    CONFIGURATION = auto()  # its configuration or its files do not allow the command
    CLUSTER = auto()  # it has no leader, a node or a host is down, or a change has not reached it yet
    OLD_RELEASE = auto()  # a node, a pod or the CRD must be upgraded first
    BINLOGS = auto()  # the binlogs that the command needs are missing or unreadable
    BACKUP = auto()  # there is no backup that can be loaded
    NEEDED = auto()  # a reader or another archive may still need what would be deleted

    # A database server
    LOGIN = auto()  # a server that the user has named is unreachable, or refuses the login
    PRIVILEGES = auto()
    ACCOUNT = auto()  # an account exists with another password, or could not log in
    STATEMENT = auto()  # a statement has failed, or the connection was lost
    WRONG_SERVER = auto()  # it is another server than the command needs or has expected
    CHANGED = auto()  # it, or its role, has changed while the command ran
    BUSY = auto()  # another command is working on the server
    UNFINISHED = auto()  # another command has left the server half changed
    IN_USE = auto()  # it is a source, a replica or a candidate
    SETTINGS = auto()  # it has a setting that only a restart can change
    PLUGIN = auto()  # it lacks a plugin, whose installation could hang it
    FILTERED = auto()  # it is a filtered replica, or would become one
    NO_GTIDS = auto()  # the command needs GTIDs, and the server or the source has none
    ERRANT = auto()  # it has transactions that the log or the archive lacks
    NOT_EMPTY = auto()
    POSITION = auto()  # its GTIDs do not lead to the target, or do not describe its data
    SKIP = auto()  # a transaction cannot be left out
    COPY = auto()  # a dump or a clone of it has failed
    LOAD = auto()
    NOT_COMPARED = auto()  # a comparison was not possible, so its data may or may not be right
    DIFFERS = auto()  # its data is not what it should be, or it is marked as unproven
    REPLICATION = auto()
    CANNOT_UNDO = auto()  # the transactions cannot be taken back in the way that was asked for

    OTHER = auto()  # only for a failure in a pod that has reported no reason, or one that this release does not know


class OperationError(ProblemError):
    """A refusal or a failure. `reason` is its problem's code."""

    def __init__(self, summary: Text, reason: Reason, *, cause: AnyCause = "", advice: Text = "") -> None:
        super().__init__(summary, code=reason, cause=cause, advice=advice)
        self.reason = reason


class ContentionError(OperationError):
    """A dump or a clone has failed because of other work on its server, or a failover. A retry may succeed."""
