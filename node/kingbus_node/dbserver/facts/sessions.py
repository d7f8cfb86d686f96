"""The sessions on a server, and the replicas that have registered with it."""

import re
from dataclasses import dataclass
from typing import Final

from kingbus_node.binlog.statement_kind import StatementKind, statement_kind
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.dbserver.queries import Queries
from kingbus_node.util.addresses import Address

WATCH_DATABASE: Final = "performance_schema"
"""The default database of a binlog dump with which a backup looks for DDL. Unlike a named lock, this mark shows in the
same row as the dump, and every server allows it.
"""
_SHOWN_BYTES: Final = 96  # of a statement that SHOW PROCESSLIST cuts at 100, perhaps inside a character
_STATEMENT_START: Final = 16384  # characters, enough for the comments and the WITH clause in front of a verb
_NAME: Final = r"(?:`[^`]+`|[\w$]+)"
_ON_TABLE: Final = re.compile(
    r"\s*(?:(?:ALTER|CREATE|DROP|RENAME|TRUNCATE|OPTIMIZE|REPAIR|ANALYZE|LOCK)\s+TABLES?|TRUNCATE)\s+"
    rf"(?:IF\s+(?:NOT\s+)?EXISTS\s+)?{_NAME}(?:\.{_NAME})?",
    re.IGNORECASE,
)


@dataclass(frozen=True, slots=True)
class ServerSession:
    """A row of SHOW PROCESSLIST. `statement` has only the first 100 characters, and may hold a password."""

    id: int
    user: str
    host: str
    command: str
    seconds: int  # in its current state
    state: str
    statement: str
    database: str = ""

    @property
    def may_be_cut(self) -> bool:
        return len(self.statement.encode(errors="replace")) >= _SHOWN_BYTES

    @property
    def client(self) -> str:
        """The user and the host, without the port."""
        return f"{self.user}@{self.host.rpartition(':')[0] or self.host}"

    @property
    def awaits_acknowledgement(self) -> bool:
        return "semi-sync ACK" in self.state

    @property
    def reads_binlog(self) -> bool:
        return self.command.startswith("Binlog Dump")


def name_statement(statement: str) -> str:
    """Return what may be shown of a statement or of its start: its verb, and its table or kind of object; or ''."""
    if found := _ON_TABLE.match(statement):
        return " ".join(found[0].split())
    kind = statement_kind(statement, truncated=True)
    return f"{kind.verb} {kind.object}".strip()


def read_sessions(server: Queries) -> tuple[ServerSession, ...]:
    """Return all sessions; without the PROCESS privilege, only those of the own user."""
    return tuple(
        ServerSession(
            id=int(row["Id"] or 0),
            user=row["User"] or "",
            host=row["Host"] or "",
            command=row["Command"] or "",
            seconds=int(row["Time"] or 0),
            state=row["State"] or "",
            statement=row["Info"] or "",
            database=row.get("db") or "",
        )
        for row in server.table("SHOW PROCESSLIST")
    )


def read_statement_kinds(server: Queries) -> dict[int, StatementKind]:
    """Return what each session is running, by its id. This reads much more of a statement than `read_sessions`."""
    rows = server.table(
        f"SELECT ID, LEFT(INFO, {_STATEMENT_START}) AS statement FROM information_schema.PROCESSLIST WHERE INFO <> ''"
    )
    return {int(row["ID"] or 0): statement_kind(row["statement"] or "") for row in rows}


def read_binlog_readers(server: Queries) -> tuple[ServerSession, ...]:
    return tuple(session for session in read_sessions(server) if session.reads_binlog)


def tag_sql(tag: str) -> str:
    """Return the statement that tags a session for `read_tagged_sessions`. `tag` has at most 52 characters.

    The tag is a named lock, because others can see that without performance_schema.
    """
    return f"DO GET_LOCK(CONCAT({quote(tag)}, '.', CONNECTION_ID()), 0)"


def read_tagged_sessions(server: Queries, tag: str) -> list[int]:
    """Return the ids of the sessions that have this tag, and have not been killed."""
    rows = server.query(
        "SELECT ID FROM information_schema.PROCESSLIST "
        f"WHERE COMMAND <> 'Killed' AND IS_USED_LOCK(CONCAT({quote(tag)}, '.', ID)) = ID"
    )
    return [int(number or 0) for (number,) in rows]


def read_registered_replicas(server: Queries) -> tuple[ServerIdentity, ...]:
    """Return the replicas that have registered. One that has sent no UUID has none, also on MySQL."""
    return tuple(identity for identity, _ in read_replica_addresses(server))


def read_replica_addresses(server: Queries) -> tuple[tuple[ServerIdentity, Address], ...]:
    """Return `read_registered_replicas` with the address that each claims. On MySQL, the host is '' by default."""
    rows = ({name.lower(): value for name, value in row.items()} for row in server.table(server.dialect.show_replicas))
    return tuple(
        (
            ServerIdentity(
                int(row["server_id"] or 0), (row.get("replica_uuid") or row.get("slave_uuid") or "").lower()
            ),
            Address(row.get("host") or "", int(row.get("port") or 0)),
        )
        for row in rows
    )


def read_application_users(server: Queries) -> list[str]:
    """Return the users of the other sessions that seem to work with the data: those in a database other than the
    server's own, and those of other accounts without PROCESS, which monitoring has. The account needs PROCESS.
    """
    monitors = server.query("SELECT GRANTEE FROM information_schema.USER_PRIVILEGES WHERE PRIVILEGE_TYPE = 'PROCESS'")
    harmless = {str(account).rpartition("@")[0][1:-1] for (account,) in monitors}
    harmless |= {"event_scheduler", "unauthenticated user", server.value("SELECT USER()").rpartition("@")[0]}
    rows = server.query(
        "SELECT USER, DB NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema') "
        "FROM information_schema.PROCESSLIST WHERE ID <> CONNECTION_ID() AND USER <> 'system user'"
    )
    return sorted({str(user) for user, uses_data in rows if uses_data == "1" or user not in harmless})
