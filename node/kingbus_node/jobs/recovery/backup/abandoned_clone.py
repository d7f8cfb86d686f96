"""Ends the clone that a killed backup has left on a server.

The server waits for minutes for a recipient to resume. Meanwhile it refuses other clones, and can hold up DDL. A backup
therefore takes one named lock in the clone's session, which outlives it, and one in the watching session, which does
not. A session that has the first while nobody has the second was abandoned.
"""

import contextlib
from typing import Final

from kingbus_node.dbserver.dba.locks import get_lock
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.dbserver.queries import Queries

_DONOR_LOCK: Final = "kingbus.clone.donor"
_WATCHER_LOCK: Final = "kingbus.clone.watcher"
_DISCONNECT_WAIT: Final = 1  # seconds in which a server notices that an idle client has gone
_KILL_WAIT: Final = 8  # seconds


def replace_abandoned_clone(watcher: Queries, donor: Queries) -> None:
    """End an abandoned clone, and mark these sessions of one server as those of a backup. Raises ServerError.

    The clone of a running backup or of another tool is left alone, and the server then refuses the new one.
    """
    if not get_lock(watcher, _WATCHER_LOCK, _DISCONNECT_WAIT):
        # Another backup is running on the server, or the server forbids named locks.
        return
    if abandoned := watcher.value(f"SELECT IS_USED_LOCK('{_DONOR_LOCK}')"):
        with contextlib.suppress(QueryError):  # it has just ended, or belongs to another account
            watcher.query(f"KILL {int(abandoned)}")
    get_lock(donor, _DONOR_LOCK, _KILL_WAIT)
