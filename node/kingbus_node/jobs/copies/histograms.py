"""Builds the optimizer's histograms that a dump asks for. The load cannot, because read_only is on: the server then
answers such a statement with a message, and no error.
"""

import contextlib
import re
from typing import Final

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.position import read_position
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import ServerError

_NAME: Final = rb"`(?:[^`\n]|``)+`"
_LINE: Final = re.compile(
    rb"\n(?:USE (?P<database>%b)|(?:/\*!80002 )?ANALYZE TABLE (?P<table>%b) "
    rb"(?P<clause>UPDATE HISTOGRAM ON %b WITH \d+ BUCKETS(?: AUTO UPDATE)?)(?: \*/)?);" % (_NAME, _NAME, _NAME)
)
_LONGEST_LINE: Final = 1024  # bytes, with two names of 64 characters
_TIMEOUT: Final = 86_400.0


class Histograms:
    """The histograms of one dump."""

    def __init__(self) -> None:
        self._statements: list[str] = []
        self._database = b""  # of the dump's last USE
        self._rest = b""  # the end of the previous bytes, in which a line may have begun

    def read(self, sql: bytes) -> None:
        """Note the histograms in a dump's next bytes. Whole INSERTs may be left out."""
        text = self._rest + sql
        end = 0
        for line in _LINE.finditer(text):
            end = line.end()
            self._database = line["database"] or self._database
            if line["table"] and self._database:
                statement = b"ANALYZE LOCAL TABLE %b.%b %b" % (self._database, line["table"], line["clause"])
                self._statements.append(statement.decode(errors="surrogateescape"))
        self._rest = text[max(end, len(text) - _LONGEST_LINE) :]

    def build(self, session: DbaSession) -> None:
        """Build them on the server that has loaded the dump. Its accounts must not be in effect yet, because read_only
        is off meanwhile. Raises ServerError and OperationError.
        """
        before = read_position(session)
        restore = "SET GLOBAL read_only = ON"
        for done, statement in enumerate(self._statements):
            session.observer.progress("Building histograms", done, len(self._statements), "columns")
            try:
                session.run("SET GLOBAL read_only = OFF", statement, restore, timeout=_TIMEOUT)
            except ServerError:
                with contextlib.suppress(ServerError):  # the next run will do it
                    session.run(restore)
                raise
        # This session writes no binlog, so a new GTID is from a client that wrote while read_only was off.
        if read_position(session) != before:
            raise OperationError(
                f"a client has written to {session.address}",
                Reason.IN_USE,
                advice="Keep all clients away, and run this again",
            )
