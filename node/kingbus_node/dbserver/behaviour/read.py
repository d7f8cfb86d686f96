"""Reads a server's behaviour. No query waits for more than a moment, whatever holds the system tables."""

import hashlib
import re
from collections.abc import Collection, Iterator, Sequence
from typing import Final

from kingbus_node.dbserver.behaviour.variables import common_name, common_value, may_differ
from kingbus_node.dbserver.dialect import Dialect, quote
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.stored_accounts import SOCKET_PLUGINS
from kingbus_node.dbserver.facts.variables import SHOWN_LENGTH
from kingbus_node.dbserver.prefetch import prefetch
from kingbus_node.dbserver.provider_objects import PROVIDER_ACCOUNT_REGEXP
from kingbus_node.dbserver.queries import Queries, Row
from kingbus_node.store.behaviour import Behaviour, Kind

ACCOUNTS_TABLE: Final = "mysql.user"

_UNREADABLE: Final = (1044, 1142, 1143, 1146)  # the account may not read the table, or a load has dropped it
_NAMED_ACCOUNTS: Final = 5
_DAYS: Final = ("2026-01-15", "2026-03-20", "2026-04-02", "2026-07-15", "2026-10-15", "2026-10-29")
"""Days whose offsets tell apart the rules for daylight saving time. They are fixed, so that the result is too."""
_FUNCTION_RESULTS: Final = {"0": "STRING", "1": "REAL", "2": "INTEGER", "4": "DECIMAL"}
_UNSEEN_PLUGIN_TYPES: Final = ("INFORMATION SCHEMA", "REPLICATION", "GROUP REPLICATION", "CLONE", "KEYRING", "DAEMON")
_UNSEEN_EXTENSIONS: Final = re.compile(
    r"log_|audit|sql_error_log|query_response_time|keyring|key_management|mysqlbackup|telemetry|replication"
    r"|reference_cache|option_tracker|^scheduler$|^(rds|aws|aurora|cloudsql|azure)"
)
"""The plugins and components for logging, keys, backups and replication, and those of providers."""
_HAS_HOST_NAME: Final = "Host <> 'localhost' AND Host NOT LIKE '%:%' AND LOWER(Host) REGEXP '[a-z]'"


def read_behaviour(server: Queries) -> Behaviour:
    """Read the settings and objects that affect applications. Raises ServerError, also while a system table is locked.

    It needs SELECT on mysql.*. The tables that the account may not read are listed in the result.
    """
    # The server's own defaults could cut the results, or leave a transaction open that locks the system tables.
    limits = f"sql_select_limit = {2**64 - 1}, sql_big_selects = 1, {server.dialect.no_limits}"
    server.query(f"SET SESSION autocommit = 1, {limits}")
    server = prefetch(server, _read_settings, _read_offsets, _read_plugins, _read_reference_systems)
    settings = _read_settings(server)
    offsets = _read_offsets(server)
    plugins = _read_plugins(server)
    objects = plugins | _read_reference_systems(server)
    authentication = Behaviour("", objects=plugins).of_kind(Kind.AUTHENTICATION)
    queries = dict(_table_queries(server.dialect, authentication))
    server = prefetch(server, lambda trial: trial.query_all(*queries.values()))
    tables = {table: _rows_if_allowed(server, query) for table, query in queries.items()}
    for name, result, library, kind in tables["mysql.func"] or ():
        returns = f"RETURNS {_FUNCTION_RESULTS[str(result)]} SONAME {quote(str(library))}"
        objects[Kind.FUNCTION.key(str(name).lower())] = f"AGGREGATE {returns}" if kind == "aggregate" else returns
    for name, *definition in tables["mysql.servers"] or ():
        objects[Kind.SERVER.key(str(name))] = _digest(definition)
    for (urn,) in tables.get("mysql.component") or ():
        name = str(urn).removeprefix("file://").removeprefix("component_")
        if not _UNSEEN_EXTENSIONS.search(name):
            objects[Kind.COMPONENT.key(name)] = str(urn)
    logins = {str(need): _name_accounts(count, names) for need, count, names in tables[ACCOUNTS_TABLE] or () if names}
    named_hosts = logins.pop("", "")
    unread = tuple(table for table, rows in tables.items() if rows is None)
    return Behaviour(server.dialect.version_text, settings, objects, unread, logins, named_hosts, offsets)


def _read_settings(server: Queries) -> dict[str, str]:
    # The condition spares the server the variables that take a lock which a waiting commit may hold.
    skipped = " AND ".join(f"Variable_name NOT LIKE '{prefix}%'" for prefix in ("gtid", "binlog", "rpl", "wsrep"))
    settings = {}
    for shown_name, shown in server.query(f"SHOW GLOBAL VARIABLES WHERE {skipped}"):
        name, value = str(shown_name).lower(), shown or ""
        if may_differ(name):
            continue
        if name == "init_connect" or len(value) >= SHOWN_LENGTH:  # SHOW also loses the characters that utf8mb3 lacks
            value = bytes.fromhex(server.value(f"SELECT HEX(@@GLOBAL.{name})")).decode(errors="replace")
        settings[common_name(name)] = common_value(server.dialect, name, value)
    return settings


def _read_offsets(server: Queries) -> dict[str, str]:
    def minutes(zone: str) -> str:
        days = (f"TIMESTAMPDIFF(MINUTE, '{day}', CONVERT_TZ('{day}', '+00:00', {zone}))" for day in _DAYS)
        return server.dialect.brief_select(", ".join(days))

    own, system = server.query_all(minutes("@@GLOBAL.time_zone"), minutes("'SYSTEM'"))
    return {"time_zone": _as_offsets(own[0]), "system_time_zone": _as_offsets(system[0])}


def _as_offsets(row: Row) -> str:
    minutes = [int(value or 0) for value in row]
    offsets = [f"{'-' if one < 0 else '+'}{abs(one) // 60:02}:{abs(one) % 60:02}" for one in minutes]
    return offsets[0] if len(set(offsets)) == 1 else " ".join(offsets)


def _read_plugins(server: Queries) -> dict[str, str]:
    """Return the active plugins that an application can notice. Of the built-in ones, few can be turned off."""
    rows = server.query(
        "SELECT LOWER(PLUGIN_NAME), PLUGIN_TYPE, PLUGIN_LIBRARY FROM information_schema.PLUGINS "
        "WHERE PLUGIN_STATUS = 'ACTIVE'"
    )
    plugins = {}
    for name, kind, library in rows:
        if kind == "AUTHENTICATION":
            plugins[Kind.AUTHENTICATION.key(str(name))] = library or ""
        elif kind in _UNSEEN_PLUGIN_TYPES or _UNSEEN_EXTENSIONS.search(str(name)):
            continue
        elif library or name in ("federated", "archive", "blackhole"):
            plugins[Kind.PLUGIN.key(str(name))] = library or ""
    return plugins


def _read_reference_systems(server: Queries) -> dict[str, str]:
    """Return the spatial reference systems that users have defined. The built-in ones are EPSG's, up to 32767."""
    if not server.dialect.has_data_dictionary:
        return {}
    query = (
        "SRS_ID, SRS_NAME, DEFINITION FROM information_schema.ST_SPATIAL_REFERENCE_SYSTEMS "
        "WHERE SRS_ID > 32767 OR (SRS_ID > 0 AND (ORGANIZATION IS NULL OR ORGANIZATION <> 'EPSG'))"
    )
    rows = server.query(server.dialect.brief_select(query))
    return {Kind.REFERENCE_SYSTEM.key(str(number)): _digest(definition) for number, *definition in rows}


def _table_queries(dialect: Dialect, authentication: Collection[str]) -> Iterator[tuple[str, str]]:
    yield "mysql.func", dialect.brief_select("name, ret, dl, type FROM mysql.func")
    # A digest of the password could be cracked.
    yield "mysql.servers", dialect.brief_select("Server_name, Host, Db, Username, Port, Wrapper FROM mysql.servers")
    if dialect.has_data_dictionary:
        yield "mysql.component", dialect.brief_select("component_urn FROM mysql.component")
    yield ACCOUNTS_TABLE, dialect.brief_select(_logins_query(dialect, authentication))


def _logins_query(dialect: Dialect, authentication: Collection[str]) -> str:
    """Return a query for the accounts of each plugin that a server may lack, and under '' those with a host name."""
    if not dialect.is_mariadb:
        accounts, uses = "mysql.user WHERE account_locked = 'N'", "plugin = {}"
    elif dialect.has_second_password:
        accounts = "mysql.global_priv WHERE NOT IFNULL(JSON_CONTAINS(Priv, 'true', '$.account_locked'), 0)"
        uses = "JSON_CONTAINS(JSON_EXTRACT(Priv, '$.plugin', '$.auth_or[*].plugin'), JSON_QUOTE({}))"
    else:
        accounts, uses = "mysql.user WHERE TRUE", "plugin = {}"
    everywhere = "mysql_native_password" if dialect.is_mariadb else "caching_sha2_password"
    # An account that logs in through the socket cannot follow the source to another host anyway.
    plugins = sorted(set(authentication) - {everywhere, *SOCKET_PLUGINS})
    needs = {"": _HAS_HOST_NAME} | {plugin: uses.format(quote(plugin)) for plugin in plugins}
    every_name = "GROUP_CONCAT(User, '@', Host ORDER BY User, Host SEPARATOR ', ')"
    names = f"SUBSTRING_INDEX({every_name}, ', ', {_NAMED_ACCOUNTS})"
    own = f"User NOT REGEXP {quote(PROVIDER_ACCOUNT_REGEXP)}"
    return " UNION ALL SELECT ".join(
        f"{quote(need)}, COUNT(*), {names} FROM {accounts} AND {condition} AND {own}"
        for need, condition in needs.items()
    )


def _name_accounts(count: str | None, names: str) -> str:
    more = int(count or 0) - _NAMED_ACCOUNTS
    return f"{names} and {more} more" if more > 0 else names


def _rows_if_allowed(server: Queries, query: str) -> Sequence[Row] | None:
    try:
        return server.query(query)
    except (QueryError, Refused) as error:
        if error.code in _UNREADABLE:
            return None
        raise


def _digest(definition: Sequence[str | None]) -> str:
    return hashlib.sha256(repr(list(definition)).encode()).hexdigest()[:12]
