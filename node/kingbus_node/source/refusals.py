"""Classifies the error with which a source ends a dump, and gives the remedy for a refused login.

Nearly every such error has the number 1236 (ER_MASTER_FATAL_ERROR_READING_BINLOG), so the text is matched. The texts
come from MySQL 5.6 to 9.7 and MariaDB 10.11 (captures or errmsg files), with "master" as well as "source".
"""

import re
from typing import Final

from kingbus_node.dbserver.client.auth_plugins import UnknownKeyError
from kingbus_node.dbserver.errors import (
    ER_HOST_NOT_PRIVILEGED,
    ER_PLUGIN_IS_NOT_LOADED,
    UNKNOWN_LOGIN,
    Cause,
    Disconnected,
    DumpError,
    LoginRefused,
    Refused,
    ServerError,
)
from kingbus_node.source.errors import Diverged, PositionGone
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest
from kingbus_node.wire.errors import ErrorCode

ANONYMOUS_WHILE_ON: Final = (
    "the source has transactions without a GTID, which it does not send while gtid_mode is ON. Set it to "
    "ON_PERMISSIVE until the cluster has them, or see docs/reference/alerts.md#kingbussourcerefused"
)

_TRANSIENT_ERRORS: Final = frozenset({1040, 1053, 1158, 1159, 1160, 1161, 1317, 1927, 2006, 2013, 4031})
"""Transient errors: shutdown, killed connection, network errors, too many connections and timeouts."""

_WRONG_PASSWORD: Final = Message(
    "the password in this node's source.password_file; if another node has the correct one, run ",
    suggest("leader transfer"),
)
_WRONG_PLUGIN: Final = "that the account exists, and uses an authentication plugin that the server has loaded"

_MISSING = re.compile(r"the missing transactions are '([^']*)'")


def classify(error: DumpError, *, by_position: bool, purged: str = "") -> ServerError:
    """Convert `error` to the error class for its remedy. `by_position`: the dump was requested by file and position.
    `purged`: the GTIDs to report as missing after a purge. MySQL's error lists them, but MariaDB's does not.
    """
    text = error.text
    if error.code in _TRANSIENT_ERRORS:
        return Disconnected("the source ended the dump", cause=error)
    if "anonymous transaction" in text:
        return Refused(f"{ANONYMOUS_WHILE_ON}. Source error: {error}", code=error.code)
    if "Cannot replicate GTID-transaction" in text:
        return Refused(
            "the source has transactions with a GTID, which it does not send while gtid_mode is OFF. Set it to "
            f"OFF_PERMISSIVE until the cluster has caught up. Source error: {error}",
            code=error.code,
        )
    if error.code != ErrorCode.MASTER_FATAL_ERROR_READING_BINLOG:
        return Refused("the source refuses to send its binlog", cause=error, code=error.code)
    if by_position and (wrong_position := _classify_wrong_position(error)) is not None:
        return wrong_position
    return _classify_binlog_error(error, purged)


def _classify_wrong_position(error: DumpError) -> ServerError | None:
    """Classify an error 1236 that says that the source lacks the requested file or position. None for any other."""
    text = error.text
    if "Could not find first log file name" in text:
        return PositionGone("the source no longer has the binlog file in which the log ends", cause=error)
    if any(part in text for part in ("position > file size", "impossible position")):
        return Diverged(
            "the source's binlog file is shorter than the copy in the log: the source was reset, or lost its "
            f"newest transactions in a crash. Source error: {error}",
            code=error.code,
        )
    if any(part in text for part in ("bogus data", "exceeded max_allowed_packet", "truncated in the middle")):
        return Diverged(
            "the source's binlog file has different event boundaries than the copy in the log: the source may "
            f"have been reset or restored from a backup. Source error: {error}",
            code=error.code,
        )
    return None


def _classify_binlog_error(error: DumpError, purged: str) -> Refused:
    """Classify an error 1236 that means the same however the dump was requested. For `purged`, see `classify`."""
    text = error.text
    if "Could not find first log file name" in text:
        return Refused("the source does not have the file that source.start names", cause=error, code=error.code)
    if "more GTIDs than the" in text or "is not in the master's binlog" in text:
        return Diverged("the source lacks transactions that are in the log", cause=error, code=error.code)
    if "purged" in text:
        found = _MISSING.search(text)
        missing = (found[1] if found else purged) or None
        known = f" (missing: {missing})" if missing else ""
        return Refused(
            f"the source has purged binary logs that Kingbus needs{known}. Source error: {error}",
            code=error.code,
            missing=missing,
            known_cause=Cause.TRANSACTIONS_MISSING,
        )
    if "same server_uuid/server_id" in text or "same server_id" in text or "same server_uuid" in text:
        return Refused(
            "another replica of the source uses this cluster's server_id or server_uuid. Make source.server_id "
            f"unique. Source error: {error}",
            code=error.code,
        )
    return Refused("the source cannot send its binlog", cause=error, code=error.code)


def login_advice(error: Exception, endpoint: Address, *, has_logged_in: bool, has_failover: bool = False) -> Text:
    """Return the advice to append to an error, if it is a refused login. `has_logged_in`: the cluster has had a source.

    A server does not tell a missing account from a wrong password, nor who it is before the login.
    """
    is_unknown = isinstance(error, UnknownKeyError) or (isinstance(error, LoginRefused) and error.code in UNKNOWN_LOGIN)
    if is_unknown and has_logged_in and has_failover:  # only a promotion changes the source
        return Message(
            ". If another server has this address now, as after the loss of a volume, the source is down: run ",
            suggest("source promote"),
            ". Otherwise restore the cluster's account or the server's key",
        )
    prepare = Message(
        "run ", suggest("source prepare", endpoint, "--to", "DIR"), " with the directory of the cluster's files"
    )
    if isinstance(error, UnknownKeyError):
        return Message(
            ". A new primary has another key, and may lack the account too: ",
            prepare,
            ", and give every node the source.public_key_file that it extends",
        )
    if not isinstance(error, LoginRefused) or error.code not in UNKNOWN_LOGIN:
        return ""
    moved = Message(
        ". If this address now leads to another server, as after a failover, that one may lack the account: create it "
        "there, or ",
        prepare,
    )
    if error.code == ER_HOST_NOT_PRIVILEGED:  # no account at all may log in from this host
        return moved if has_logged_in else ""
    suspect: Text = _WRONG_PLUGIN if error.code == ER_PLUGIN_IS_NOT_LOADED else _WRONG_PASSWORD
    return Message(moved, ". Otherwise check ", suspect) if has_logged_in else Message(". Check ", suspect)
