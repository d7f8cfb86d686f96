"""Reads the accounts and roles from the grant tables, which a load fills before it puts them into effect."""

import json
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from typing import Final, NamedTuple

from kingbus_node.dbserver.fingerprints.model import Fingerprint, ObjectName, Part, Scope, digest, digests
from kingbus_node.dbserver.queries import Queries, read_pages


class _GrantTable(NamedTuple):
    name: str
    part: Part
    user: str = "user"  # the columns that name the account
    host: str = "host"


_GRANT_TABLES: Final = (
    *(_GrantTable(name, Part.PRIVILEGES) for name in ("global_grants", "db", "tables_priv", "columns_priv")),
    *(_GrantTable(name, Part.PRIVILEGES) for name in ("procs_priv", "proxies_priv")),
    *(_GrantTable(name, Part.ROLES) for name in ("roles_mapping", "default_roles")),
    _GrantTable("role_edges", Part.ROLES, "to_user", "to_host"),
)
BUILT_IN_USERS: Final = ("mysql.sys", "mysql.session", "mysql.infoschema", "mariadb.sys")
"""The users at localhost that belong to the server's release."""
_SHOW_CREATE_ROUTINE: Final = 1 << 39  # in MariaDB's `access`; the first bit that 10.11 does not use
_HISTORY: Final = frozenset({"timestamp", "grantor", "password_last_changed", "version_id"})
"""The fields that say when and by whom an account was changed."""
_UNSET: Final[tuple[object, ...]] = (None, "", "N", False, {}, [])
"""The values that are left out, so that a field which a later version has added makes no difference."""


def read_accounts(
    server: Queries, scope: Scope, ignored: Collection[str] = ()
) -> Iterator[tuple[ObjectName, Fingerprint]]:
    """Yield each account's fingerprint, which has only a short digest of a password's hash. It lacks the `ignored`
    privileges. Raises ServerError.
    """
    existing = {str(name) for (name,) in server.query("SHOW TABLES FROM mysql")}
    accounts: dict[ObjectName, dict[Part, list[str]]] = {}
    # Where global_priv exists, mysql.user is a view of it.
    main = _GrantTable("global_priv" if "global_priv" in existing else "user", Part.LOGIN)
    for name, fields in _rows(server, main):
        if scope(name) and not (name.name in BUILT_IN_USERS and name.host == "localhost"):
            fields |= json.loads(str(fields.pop("priv", None) or "{}"), parse_int=str)
            if fields.get("password_last_changed") == "0":  # MariaDB's form of PASSWORD EXPIRE
                fields["password_expired"] = "Y"
            privileges = {key: fields.pop(key) for key in list(fields) if key == "access" or key.endswith("_priv")}
            if "show_create_routine" in ignored and "access" in privileges:
                privileges["access"] = str(int(str(privileges["access"])) % _SHOW_CREATE_ROUTINE)
            granted = _digest(_without(privileges, ignored))
            accounts[name] = defaultdict(list, {Part.LOGIN: [_digest(fields)], Part.PRIVILEGES: [granted]})
    for table in _GRANT_TABLES:
        if accounts and table.name in existing:
            for name, fields in _rows(server, table):
                # A row of global_grants is one privilege.
                if name in accounts and str(fields.get("priv")).lower() not in ignored:
                    accounts[name][table.part].append(table.name + _digest(_without(fields, ignored)))
    for name, parts in accounts.items():
        yield name, Fingerprint(digests({part: sorted(rows) for part, rows in parts.items()}))


def _rows(server: Queries, table: _GrantTable) -> Iterator[tuple[ObjectName, dict[str, object]]]:
    for row in read_pages(server, f"SELECT * FROM mysql.{table.name}"):
        fields: dict[str, object] = {column.lower(): value for column, value in row.items()}
        yield ObjectName.of_account(str(fields.pop(table.user)), str(fields.pop(table.host))), fields


def _without(fields: Mapping[str, object], privileges: Collection[str]) -> dict[str, object]:
    columns = {f"{name}_priv" for name in privileges}
    return {key: value for key, value in fields.items() if key not in columns}


def _digest(fields: Mapping[str, object]) -> str:
    return digest(sorted([key, value] for key, value in fields.items() if _is_set(key, value)))


def _is_set(field: str, value: object) -> bool:
    is_no_limit = field.startswith("max_") and value in ("0", "0.000000")
    return not (field in _HISTORY or value in _UNSET or is_no_limit)
