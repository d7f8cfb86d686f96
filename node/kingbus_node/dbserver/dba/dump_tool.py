"""Finds the ``mysqldump`` or ``mariadb-dump`` for a server, and knows the options and the output of each release."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.dbserver.dba.errors import OperationError
from kingbus_node.dbserver.dba.login import ClientProgram
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.facts.variables import read_variable
from kingbus_node.dbserver.queries import Queries

FIRST_DATABASE: Final = b"\n-- Current Database: "
"""The first output for which the tool has its snapshot."""
LAST_LINE: Final = b"\n-- Dump completed"

_ALWAYS: Final = (
    "--default-character-set=utf8mb4",
    "--no-tablespaces",  # those of NDB, whose query is slow and would run while commits are blocked
)
_WHOLE_SERVER: Final = (
    *("--all-databases", "--single-transaction", "--routines", "--events", "--hex-blob"),
    "--max-allowed-packet=1G",
)
_ONLY_TRIGGERS: Final = ("--no-create-db", "--no-create-info", "--no-data", "--skip-lock-tables")
_NEW_SYNTAX: Final = (8, 4)  # up to this series, MySQL has removed things that the dump tool of the one before needs
_GTID_PURGED: Final = re.compile(rb"^SET @@GLOBAL.GTID_PURGED=(?:/\*!80000 '\+'\*/ )?'([^']*)';", re.MULTILINE)


class DumpTool:
    """The program that dumps a server of one dialect."""

    def __init__(self, dialect: Dialect, *, by_position: bool) -> None:
        """Raise OperationError unless PATH has a suitable one. `by_position`: the dump is to set no GTIDs."""
        self._dialect, self._by_position = dialect, by_position
        self.program = program = ClientProgram.find(*dialect.dump_programs)
        if program.flavor is not dialect.flavor or program.version < min(dialect.series, _NEW_SYNTAX):
            raise OperationError(
                f"{program.path} is from {program.flavor} {'.'.join(map(str, program.version))}, and cannot dump a "
                f"server of version {dialect.version_text}. Put that server's client programs first in PATH"
            )

    def options(self, server: Queries, gtids: ExecutedSet, *, triggers: bool) -> list[str]:
        """Return the options for a dump of a whole server, whose data has these `gtids`. Raises ServerError."""
        has_binlog = read_variable(server, "log_bin") == "1"
        if self._dialect.is_mariadb:
            own = self._mariadb_options(is_logged=has_binlog and read_variable(server, "gtid_binlog_pos") == str(gtids))
        else:
            own = self._mysql_options(has_binlog=has_binlog)
        return [*_ALWAYS, *_WHOLE_SERVER, *own, "--triggers" if triggers else "--skip-triggers"]

    def trigger_options(self, schemas: Sequence[str]) -> list[str]:
        """Return the options for a dump of only the triggers."""
        own = [] if self._dialect.is_mariadb else ["--set-gtid-purged=OFF", *self._statistics_options()]
        return [*_ALWAYS, *_ONLY_TRIGGERS, *own, "--databases", "--", *schemas]

    def check_head(self, head: bytes, gtids: ExecutedSet) -> None:
        """Raise OperationError unless a dump that begins with `head` will give a MySQL server these `gtids`."""
        if self._dialect.is_mariadb or self._by_position:
            return
        found = _GTID_PURGED.search(head.partition(FIRST_DATABASE)[0])
        if GtidSet.parse(found[1].decode(errors="replace") if found else "") != gtids:
            raise OperationError(
                f"{self.program.path} does not begin the dump with the GTIDs of its snapshot. Put the mysqldump of "
                "MySQL 8.0 or later first in PATH"
            )

    def appendix_start(self) -> bytes:
        """Return the SQL with which statements after the tool's output are logged just like its rows."""
        return b"" if self._dialect.is_mariadb else b"SET sql_log_bin = 0;\n"

    def appendix_end(self, gtids: ExecutedSet) -> bytes:
        """Return the lines that a reader expects at the end of a dump."""
        position = f"-- SET GLOBAL gtid_slave_pos='{gtids}';\n" if self._dialect.is_mariadb else ""
        return position.encode() + LAST_LINE + b"\n"

    def _mysql_options(self, *, has_binlog: bool) -> list[str]:
        tool = self.program.version
        can_read_position = (tool < _NEW_SYNTAX) == (self._dialect.series < _NEW_SYNTAX)
        if self._by_position:
            options = ["--set-gtid-purged=OFF"]
            if can_read_position:  # it becomes a comment, for a person who loads the dump
                options.append("--source-data=2" if tool >= (8, 0, 26) else "--master-data=2")
        else:
            options = ["--set-gtid-purged=ON"]
            # Without --source-data, some releases log their FLUSH TABLES: an errant transaction on a replica.
            if has_binlog and can_read_position and tool >= (8, 0, 32):
                options.append("--source-data=2")
        return [*options, *self._statistics_options()]

    def _mariadb_options(self, *, is_logged: bool) -> list[str]:
        # Under the dump's LOCK TABLES, a table whose default is a sequence's next value cannot be loaded.
        options = ["--skip-add-locks"]
        # The position becomes a comment, for a person who loads the dump. The tool knows only that of the binlog.
        if is_logged:
            options += ["--master-data=2", "--gtid"]
        if self._dialect.can_load_history and self.program.version >= (10, 11):
            options.append("--dump-history")
        return options

    def _statistics_options(self) -> list[str]:
        asks_in_vain = self.program.version >= (8,) and not self._dialect.has_column_statistics
        return ["--column-statistics=0"] if asks_in_vain else []
