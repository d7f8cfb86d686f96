"""The reasons for which transactions cannot be undone exactly.

For a rewind, NOT_LAST, CASCADE, GENERATED_COLUMN and BINLOG_FILTER are only doubts: they refuse it if the server cannot
be compared with the source afterwards.
"""

from enum import StrEnum, auto

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.util.problems import AnyCause, Text


class Obstacle(StrEnum):
    """The kinds of refusal. Their values appear in JSON."""

    # In the binlog
    NOT_IN_BINLOG = auto()
    NOT_LAST = auto()  # other transactions have followed them
    DDL = auto()  # or any other statement that is always logged as text, such as GRANT
    STATEMENT = auto()  # rows were changed in statement format
    ROW_IMAGE = auto()  # binlog_row_image was not FULL
    PARTIAL_JSON = auto()
    XA = auto()
    UNSUPPORTED_EVENT = auto()  # an incident, or an event or a column type that Kingbus cannot read
    TOO_LARGE = auto()
    # In the tables
    NON_TRANSACTIONAL = auto()
    TABLE_TYPE = auto()  # a system-versioned table or a sequence
    NO_KEY = auto()
    CASCADE = auto()
    GENERATED_COLUMN = auto()  # its former value depended on a session's time zone
    TABLE_CHANGED = auto()
    ROW_CHANGED = auto()
    # In the server
    SETTINGS = auto()  # another value of a setting would allow the rewind
    PURGED = auto()  # the cluster has purged transactions that the server lacks
    EMPTY = auto()  # it has never been filled, or has lost its data
    NO_COMMON_GTID = auto()  # it shares no transaction with the cluster, so there is no point to rewind to
    SKIPPED = auto()  # it may have skipped transactions that have its own server_id
    FILTERED = auto()  # it is a filtered replica, so it lacks rows
    BINLOG_FILTER = auto()
    TRIGGERS = auto()  # the account can only change rows in a way that would run them again
    NOT_APPLIED = auto()  # the server rejected the inverse, or did not arrive at the former rows
    # After the undo
    DIFFERS = auto()  # its tables differ from the source's, or the source's transactions do not fit them


class CannotUndoError(OperationError):
    """The rows must come from a copy instead. The tables are unchanged, unless the obstacle is DIFFERS."""

    def __init__(self, summary: Text, obstacle: Obstacle, *, cause: AnyCause = "", advice: Text = "") -> None:
        super().__init__(summary, Reason.CANNOT_UNDO, cause=cause, advice=advice)
        self.obstacle = obstacle

    @property
    def has_remedy(self) -> bool:
        """Whether the message ends with a way to make the undo possible."""
        return self.obstacle is Obstacle.SETTINGS or isinstance(self, UnprovableError)


class UnprovableError(CannotUndoError):
    """A refusal to undo transactions, because the result could not be compared with the source."""
