"""Lists a server's scheduled events, and enables or disables them."""

from dataclasses import dataclass
from typing import Final

from kingbus_node.dbserver.dialect import quote, quote_name
from kingbus_node.dbserver.executor import Executor
from kingbus_node.dbserver.queries import Queries

REPLICATED: Final = "STATUS IN ('SLAVESIDE_DISABLED', 'REPLICA_SIDE_DISABLED')"
"""The condition for events that a replicated statement has created or altered."""
LAST_RUN: Final = "UNIX_TIMESTAMP(CONVERT_TZ(IFNULL(EXECUTE_AT, ENDS), TIME_ZONE, 'SYSTEM'))"
"""The expression for the end of an event's schedule, in Unix seconds; NULL if it has none."""


@dataclass(frozen=True, slots=True)
class Event:
    """A scheduled event. `definer` is quoted for SQL."""

    schema: str
    event_name: str
    definer: str
    character_set: str
    collation: str

    @property
    def name(self) -> str:
        """The qualified name, quoted for SQL."""
        return f"{quote_name(self.schema)}.{quote_name(self.event_name)}"


def list_events(server: Queries, condition: str, prefix: str = "") -> list[Event]:
    """Return the events that meet an SQL condition. `prefix` precedes the query."""
    columns = "EVENT_SCHEMA, EVENT_NAME, DEFINER, CHARACTER_SET_CLIENT, COLLATION_CONNECTION"
    events = []
    for row in server.query(f"{prefix}SELECT {columns} FROM information_schema.EVENTS WHERE {condition}"):
        schema, name, definer, character_set, collation = (value or "" for value in row)
        user, _, host = definer.rpartition("@")
        is_role = server.dialect.is_mariadb and not host  # an empty host would mean %
        quoted = quote_name(user) if is_role else f"{quote_name(user)}@{quote_name(host)}"
        events.append(Event(schema, name, quoted, character_set, collation))
    return events


def set_enabled(server: Executor, event: Event, *, enabled: bool) -> None:
    set_status(server, event, "ENABLE" if enabled else "DISABLE")


def set_status(server: Executor, event: Event, status: str) -> None:
    """Set an event's status with its own definer, character set and collation, which ALTER EVENT overwrites."""
    alter = f"ALTER DEFINER = {event.definer} EVENT {event.name} {status}"
    encoded = server.required_value(
        f"SELECT HEX(CONVERT(_utf8mb4 X'{alter.encode().hex()}' USING {quote_name(event.character_set)}))"
    )
    session = f"character_set_client = {quote(event.character_set)}, collation_connection = {quote(event.collation)}"
    try:
        server.run(f"SET SESSION {session}")
        server.run(bytes.fromhex(encoded).decode(errors="surrogateescape"))
    finally:
        server.run("SET NAMES utf8mb4")
