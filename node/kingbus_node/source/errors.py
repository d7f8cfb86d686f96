"""The errors that only the reader of the source raises. The others are in `dbserver.errors`."""

from kingbus_node.dbserver.errors import Refused, ServerError


class Diverged(Refused):
    """A source whose binlog does not continue the log, despite matching names or GTIDs. Append nothing from it."""


class PositionGone(ServerError):
    """A source that no longer has the file in which the log ends. Resume by GTID instead of by position."""


class OwnReplica(Refused):
    """The server replicates from this cluster."""


class OtherServer(ServerError):
    """A balanced address that led to another server than the one wanted. Connect again at once."""


class MemberNotReady(ServerError):
    """A member that is behind the log, or out of its group. The group normally mends that by itself, so retry."""


class UnexpectedFile(ServerError):
    """A new binlog `file` that may belong to another history. Reconnect, which compares the source with the log."""

    def __init__(self, file: str, previous: str) -> None:
        super().__init__(f"the source has started {file} without rotating from {previous}")
        self.file = file
