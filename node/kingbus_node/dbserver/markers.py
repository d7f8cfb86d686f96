"""The marks that a command leaves on a server, outside its binlog, so that the nodes and other commands do not rely on
that server's data.

All that the nodes need to know is in information_schema.SCHEMATA, so that a poll opens no table.
"""

from enum import StrEnum
from typing import Final

from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.facts.variables import read_persisted
from kingbus_node.dbserver.queries import Queries
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import Suggestion, suggest

PROVISION_LOCK: Final = "kingbus_provision"
"""The named lock that a command holds while it changes a server with the DBA's account."""
INSTALL_LOCK: Final = "kingbus.plugins"
"""The named lock that a command holds while it installs a plugin."""
JOURNAL_SCHEMA: Final = "kingbus_restore"
"""The database in which such a command records its work until it has finished."""
RESTART_MARK: Final = "report_user"
"""The persisted variable that names such a command while a clone restarts the server. Its value has no effect."""
PLACEHOLDER_COLLATION: Final = "ascii_bin"
"""The collation of a `JOURNAL_SCHEMA` that records no work. Releases up to 0.6.0 left one beside each `Mark`."""


class Mark(StrEnum):
    """A reason why a server is no candidate, no donor and no source of backups. Each value names a database whose
    existence is the mark. The graver one comes first.
    """

    DIFFERS = "kingbus_differs"  # a comparison has found other data than the source's
    NOT_COMPARED = "kingbus_not_compared"  # a command has changed its data, and has yet to prove the result

    @property
    def reason(self) -> str:
        """A phrase that follows the server's address."""
        return "differs from the source" if self is Mark.DIFFERS else "has not been compared with the source yet"

    def remedy(self, server: object) -> Message:
        """Return the advice for getting rid of this mark."""
        verify = suggest("replicas verify", server, "--clear-mark")
        if self is Mark.DIFFERS:
            return Message("Rebuild it, or repair it and run ", verify)
        return Message("Run ", verify)


def has_unfinished_work(server: Queries) -> bool:
    """Return whether a command is changing the server, or was interrupted: its GTIDs may not describe its data."""
    return bool(
        server.query(
            f"SELECT 1 FROM DUAL WHERE IS_USED_LOCK('{PROVISION_LOCK}') "
            f"OR EXISTS (SELECT 1 FROM information_schema.SCHEMATA WHERE SCHEMA_NAME = '{JOURNAL_SCHEMA}' "
            f"AND DEFAULT_COLLATION_NAME <> '{PLACEHOLDER_COLLATION}')"
        )
    )


def is_held_by_command(server: Queries) -> bool:
    """Return whether a command has the server's lock, or will take it again after a clone."""
    is_locked = bool(server.value(f"SELECT IS_USED_LOCK('{PROVISION_LOCK}')"))
    return is_locked or read_persisted(server).get(RESTART_MARK, "").startswith("kingbus ")


def has_placeholder(server: Queries) -> bool:
    """Return whether the server has a `JOURNAL_SCHEMA` that records no work."""
    return bool(
        server.query(
            f"SELECT 1 FROM information_schema.SCHEMATA WHERE SCHEMA_NAME = '{JOURNAL_SCHEMA}' "
            f"AND DEFAULT_COLLATION_NAME = '{PLACEHOLDER_COLLATION}'"
        )
    )


def replace_command(server: object) -> Suggestion:
    """Name the one command that makes a candidate of a server that has lost its disk, whatever it has got since."""
    return suggest("candidates add", server, "--replace")


def read_marks(server: Queries) -> tuple[Mark, ...]:
    """Return the server's marks, the graver one first."""
    names = ", ".join(map(quote, Mark))
    found = server.query(f"SELECT SCHEMA_NAME FROM information_schema.SCHEMATA WHERE SCHEMA_NAME IN ({names})")
    return tuple(mark for mark in Mark if (mark.value,) in found)
