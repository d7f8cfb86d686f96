"""Finds a transaction that a MariaDB replica has applied twice.

MariaDB stores its position after DDL, or after a change to a table without transactions, in a step of its own. If it
crashes before that step, it applies the statement again after its restart, unless gtid_strict_mode is on. A RENAME
TABLE that swaps two tables then swaps them back. Its GTIDs look as usual afterwards. Only the binlog file that the
restart began gives it away: that file starts with a GTID that its own list of earlier GTIDs includes.
"""

from typing import Final

from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.binlog_files import read_binlog_files, read_listed_events
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.queries import Queries

_FILES: Final = 5
"""How many of the newest files are read. A server may have restarted several times since it was last polled."""
_FIRST_EVENTS: Final = 6
"""Enough for a file's header, its checkpoints and its first GTID."""
_FIRST_EVENTS_WITH_DOMAINS: Final = 200
"""Parallel appliers can commit the transactions of other domains before the repeated one."""


class RepeatReader:
    """Reads the beginnings of one replica's newest binlog files, and remembers the result until it restarts."""

    def __init__(self) -> None:
        self._repeated = ""
        self._last_read: tuple[int, ServerGtids] | None = None
        self._finished_boot: int | None = None  # the newest file was long enough, so the result is final

    def read(self, server: Queries, boot: int, gtids: ServerGtids) -> str:
        """Return the newest repeated GTID, or ''. `boot` is the server's start time. Raises Disconnected."""
        if boot == self._finished_boot or (boot, gtids) == self._last_read:
            return self._repeated
        try:
            self._read_files(server, boot, gtids)
        except QueryError, Refused:
            # A file was just purged, and the next poll reads again. Or the server has no binlog or the account no
            # privilege to read it, and `promotion_blockers` says so.
            return self._repeated
        self._last_read = (boot, gtids)
        return self._repeated

    def _read_files(self, server: Queries, boot: int, gtids: ServerGtids) -> None:
        has_domains = len(gtids.highest().position()) > 1
        limit = _FIRST_EVENTS_WITH_DOMAINS if has_domains else _FIRST_EVENTS
        repeated = ""
        is_long_enough = False
        for name, _ in read_binlog_files(server)[-_FILES:]:
            events = read_listed_events(server, name, limit)
            earlier = MariadbState()
            for event in events:
                if event.type == "Gtid_list":
                    earlier = MariadbState.parse(event.info.strip("[]"))
                elif event.gtid and earlier.has(MariadbGtid.parse(event.gtid)):
                    repeated = event.gtid
            is_long_enough = len(events) == limit
        self._repeated = repeated
        self._finished_boot = boot if is_long_enough else None
