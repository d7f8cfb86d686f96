"""Reads the statements that create a server's objects outside its databases. Functions raise ServerError."""

from collections.abc import Iterator

from kingbus_node.dbserver.dialect import quote, quote_name
from kingbus_node.dbserver.queries import Queries
from kingbus_node.store.behaviour import Behaviour, Kind


def reference_system_statements(server: Queries, behaviour: Behaviour) -> Iterator[tuple[str, str]]:
    """Yield the key and the statement of each spatial reference system that the server's `behaviour` lists."""
    for number in behaviour.of_kind(Kind.REFERENCE_SYSTEM):
        for name, definition, organization, own_number, description in server.query(
            "SELECT SRS_NAME, DEFINITION, ORGANIZATION, ORGANIZATION_COORDSYS_ID, DESCRIPTION "
            f"FROM information_schema.ST_SPATIAL_REFERENCE_SYSTEMS WHERE SRS_ID = {int(number)} LIMIT 1"
        ):
            statement = f"CREATE SPATIAL REFERENCE SYSTEM {number} NAME {quote(name or '')}"
            statement += f" DEFINITION {quote(definition or '')}"
            if organization is not None:
                statement += f" ORGANIZATION {quote(organization)} IDENTIFIED BY {int(own_number or 0)}"
            if description is not None:
                statement += f" DESCRIPTION {quote(description)}"
            yield Kind.REFERENCE_SYSTEM.key(number), statement


def server_statements(server: Queries, behaviour: Behaviour) -> Iterator[tuple[str, str]]:
    """Yield the key and the CREATE SERVER of each server that the `behaviour` lists. These have passwords."""
    texts = {"HOST": "Host", "DATABASE": "Db", "USER": "Username", "PASSWORD": "Password"}
    texts |= {"SOCKET": "Socket", "OWNER": "Owner"}
    for name in behaviour.of_kind(Kind.SERVER):
        for row in server.table(f"SELECT * FROM mysql.servers WHERE Server_name = {quote(name)} LIMIT 1"):
            options = [f"{option} {quote(value)}" for option, column in texts.items() if (value := row[column])]
            options.append(f"PORT {int(row['Port'] or 0)}")
            wrapper = f"FOREIGN DATA WRAPPER {quote_name(row['Wrapper'] or '')}"
            yield Kind.SERVER.key(name), f"CREATE SERVER {quote_name(name)} {wrapper} OPTIONS ({', '.join(options)})"
