"""Errors in talking to a source, classified by whether a retry helps or an administrator must act."""

from __future__ import annotations

from enum import StrEnum


class Cause(StrEnum):
    """The failures of replication that code tells apart from the others. The API reports these values."""

    NO_SPACE = "no_space"  # on the leader, or on too many followers
    TRANSACTIONS_MISSING = "transactions_missing"  # the source has lost or purged them; the message gives no remedy


class SourceError(Exception):
    """The base class. The message is shown to users, and never contains a secret."""


class Disconnected(SourceError):
    """A lost connection or an unreachable server. Retry soon."""


class StreamError(SourceError):
    """An invalid binlog stream. Reconnect and resume; if the source's own file is corrupt, the error recurs."""


class Refused(SourceError):
    """A refusal by the source (with its error `code`) or by Kingbus, which lasts until an administrator acts.
    `missing`: the GTIDs at issue, if known: purged on the source, or in the log but not on the source.
    """

    def __init__(
        self, message: str, *, code: int | None = None, missing: str | None = None, cause: Cause | None = None
    ) -> None:
        super().__init__(message)
        self.code = code
        self.missing = missing
        self.cause = cause


class LoginRefused(Refused):
    """A refusal during the login. MySQL sends the same codes later on for a missing privilege."""


class StillStopping(Refused):
    """A replica that is still carrying out Kingbus's STOP REPLICA. Wait for it: further statements would queue up."""


class Diverged(Refused):
    """A source whose binlog does not continue the log, despite matching names or GTIDs. Append nothing from it."""


class PositionGone(SourceError):
    """A source that no longer has the file in which the log ends. Resume by GTID instead of by position."""


class OwnReplica(Refused):
    """The server replicates from this cluster."""


class OtherServer(SourceError):
    """A balanced address that led to another server than the one wanted. Connect again at once."""


class UnexpectedFile(SourceError):
    """A new binlog `file` that may belong to another history. Reconnect, which compares the source with the log."""

    def __init__(self, file: str, previous: str) -> None:
        super().__init__(f"the source has started {file} without rotating from {previous}")
        self.file = file


class DumpError(SourceError):
    """An ERR packet that ended a dump, with the `code`, `sqlstate` and `text` that the source sent."""

    def __init__(self, code: int, sqlstate: str, text: str) -> None:
        super().__init__(f"{text} (error {code}, SQLSTATE {sqlstate})")
        self.code = code
        self.sqlstate = sqlstate
        self.text = text


class Stopped(SourceError):
    """A stop request that interrupted a wait."""


class DeadlineMissedError(SourceError):
    """A change to a server was not made because its deadline had passed: another node may be the leader by now."""
