"""The sessions on a server, and the replicas that have registered with it."""

from __future__ import annotations

from dataclasses import dataclass

from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.dbserver.queries import Queries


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

    @property
    def reads_binlog(self) -> bool:
        return self.command.startswith("Binlog Dump")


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
        )
        for row in server.table("SHOW PROCESSLIST")
    )


def read_binlog_readers(server: Queries) -> tuple[ServerSession, ...]:
    return tuple(session for session in read_sessions(server) if session.reads_binlog)


def read_registered_replicas(server: Queries) -> tuple[ServerIdentity, ...]:
    """Return the replicas that have registered. One that has sent no UUID has none, also on MySQL."""
    rows = ({name.lower(): value for name, value in row.items()} for row in server.table(server.dialect.show_replicas))
    return tuple(
        ServerIdentity(int(row["server_id"] or 0), (row.get("replica_uuid") or row.get("slave_uuid") or "").lower())
        for row in rows
    )
