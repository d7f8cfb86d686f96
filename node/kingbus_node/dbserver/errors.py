"""Errors in talking to a server, classified by whether a retry helps or an administrator must act."""

from enum import StrEnum
from typing import Final

from kingbus_node.util.problems import AnyCause, ProblemError, Text
from kingbus_node.util.server_text import cut_error

ER_VIEW_INVALID: Final = 1356
UNUSABLE_VIEW: Final = (ER_VIEW_INVALID, 1052, 1054, 1064, 1267, 1270, 1271)
"""The errors of SHOW CREATE VIEW for a view whose names, syntax or collations no longer fit."""
NAMES_ARE_GONE: Final = (1049, 1052, 1054, 1146, 1305)
"""The errors for a query with an unknown database, column, table or function, or an ambiguous column."""
ER_HOST_NOT_PRIVILEGED: Final = 1130
ER_PLUGIN_IS_NOT_LOADED: Final = 1524
ER_ACCESS_DENIED_NO_PASSWORD: Final = 1698
UNKNOWN_LOGIN: Final = (1045, ER_HOST_NOT_PRIVILEGED, ER_PLUGIN_IS_NOT_LOADED, ER_ACCESS_DENIED_NO_PASSWORD)
"""The errors for a login with a wrong password or without an account. To hide which accounts exist, a server picks an
authentication plugin at random for an unknown user: also a socket's, or on MySQL 8.4 one that is not loaded.
"""


class Cause(StrEnum):
    """The failures of replication that code tells apart from the others. The API reports these values."""

    NO_SPACE = "no_space"  # on the leader, or on too many followers
    TRANSACTIONS_MISSING = "transactions_missing"  # the source has lost or purged them; the message gives no remedy
    OTHER_HISTORY = "other_history"  # the source's binlog differs from the log, although it may have the same GTIDs
    SESSIONS_BLOCKED = "sessions_blocked"  # a semi-sync source accepts connections, but does not answer them


class ServerError(ProblemError):
    """The base class. The message is shown to users, and never contains a secret."""


class Disconnected(ServerError):
    """A lost connection or an unreachable server. Retry soon. `code`: the error with which a login ended, if any."""

    def __init__(self, summary: Text = "", *, code: int | None = None, cause: AnyCause = "", advice: Text = "") -> None:
        super().__init__(summary, cause=cause, advice=advice)
        self.code = code


class Unanswered(Disconnected):
    """A timeout on an open connection. The server may hang, or a waiting commit may block this session."""


class QueryError(ServerError):
    """The server's error for a statement. `code` is MySQL's error number, and `text` the safe part of its message.

    `whole_text` may quote the statement or a row. It is for decisions and for a DBA's terminal, and is never logged or
    stored. `what`: what has failed, to put before the message.
    """

    def __init__(self, code: int, text: str, what: str = "") -> None:
        self.code = code
        self.text = f"{what}: {cut_error(code, text)}" if what else cut_error(code, text)
        self.whole_text = text
        super().__init__(f"{self.text} (error {code})")


class StreamError(ServerError):
    """An invalid binlog stream. Reconnect and resume; if the source's own file is corrupt, the error recurs."""


class Refused(ServerError):
    """A refusal by the source (with its error `code`) or by Kingbus, which lasts until an administrator acts.

    :param missing: the GTIDs at issue, if known: purged on the source, or in the log but not on the source
    :param known_cause: is given if code treats this refusal differently from the others
    """

    def __init__(
        self,
        summary: Text,
        *,
        code: int | None = None,
        missing: str | None = None,
        known_cause: Cause | None = None,
        cause: AnyCause = "",
        advice: Text = "",
    ) -> None:
        super().__init__(summary, cause=cause, advice=advice)
        self.code = code
        self.missing = missing
        self.known_cause = known_cause


class LoginRefused(Refused):
    """A refusal during the login. MySQL sends the same codes later on for a missing privilege."""


class StillStopping(Refused):
    """A replica that is still carrying out Kingbus's STOP REPLICA. Wait for it: further statements would queue up."""


class DumpError(ServerError):
    """An ERR packet that ended a dump, with the `code`, `sqlstate` and `text` that the source sent."""

    def __init__(self, code: int, sqlstate: str, text: str) -> None:
        super().__init__(f"{text} (error {code}, SQLSTATE {sqlstate})")
        self.code = code
        self.sqlstate = sqlstate
        self.text = text


class Stopped(ServerError):
    """A stop request that interrupted a wait."""


class DeadlineMissedError(ServerError):
    """A change to a server was not made because its deadline had passed: another node may be the leader by now."""
