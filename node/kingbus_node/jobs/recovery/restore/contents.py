"""Tells from a server's journal and facts where ``restore --into`` begins or resumes. This module is pure."""

from enum import Enum, auto
from typing import Final

from kingbus_node.jobs.copies.fill import Phase
from kingbus_node.jobs.recovery.restore.record import RestoreJournal

NO_BACKUP: Final = "none"
"""The value of ``--backup`` with which nothing is loaded, so that the server's data is used as it is."""


class ServerContents(Enum):
    """Says which data a restore of a whole server finds there. It is derived on each run, and not stored."""

    EMPTY = auto()
    PARTIAL_BACKUP = auto()  # an earlier run was interrupted while loading
    BACKUP_BY_POSITION = auto()  # an earlier run has loaded a backup, and replays by file and position
    BACKUP_BY_GTID = auto()  # the same, by GTID
    OTHER_BACKUP = auto()  # the same, but the user now wants another backup
    SOME_TABLES = auto()  # an earlier run, with --table, has loaded a part of a backup
    USER_DATA = auto()  # the user has loaded it or wants to keep it, so it is never deleted
    USER_DATA_WITHOUT_GTIDS = auto()  # the same, but nothing tells which transactions it has


def classify_contents(
    journal: RestoreJournal | None, wanted: str | None, *, is_empty: bool, target_by_position: bool
) -> ServerContents:
    """Classify a server's data by the `journal` of an unfinished restore, if it has one.

    `wanted` is the value of ``--backup``. `target_by_position` says that the source had no GTIDs at the target.
    """
    if journal is not None and journal.phase is Phase.LOADING:
        return ServerContents.PARTIAL_BACKUP
    if journal is not None and not journal.is_whole_server:
        return ServerContents.SOME_TABLES
    began_by_position = journal is not None and journal.is_by_position
    if wanted != NO_BACKUP:
        if began_by_position:
            return ServerContents.BACKUP_BY_POSITION
        if is_empty:
            return ServerContents.EMPTY
        # The journal names no backup if the earlier run has replayed on the user's own data.
        if journal is not None and journal.backup:
            # The journal has a file's name without its directory.
            is_wanted = wanted is None or wanted.rpartition("/")[2] == journal.backup
            return ServerContents.BACKUP_BY_GTID if is_wanted else ServerContents.OTHER_BACKUP
    if began_by_position or target_by_position:
        return ServerContents.USER_DATA_WITHOUT_GTIDS
    return ServerContents.USER_DATA
