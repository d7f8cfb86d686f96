"""The privileges with which a CDC tool takes a snapshot of the tables that its filter allows, and of no others.

1. The account only reads and locks. It cannot replicate, acknowledge commits or log in to a fenced server.
2. A database is granted as a whole, with its future tables, if the filter allows all of it.
3. Otherwise it is granted table by table, because GRANT has no exceptions and no wildcard for tables. That leaves out
   its views, and the tables that are created later, unless the filter names them.
4. A wildcard for databases covers those that exist. GRANT's own wildcard is deprecated, and would match ``mysql``.
5. No view or MERGE table is granted that may read a hidden table. So rule 3 also applies to a database with one.
"""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from kingbus_node.binlog.filtering.tables import ALL_TABLES, AllowedTables, TableFilter
from kingbus_node.binlog.table_names import ANY_TABLE, TableName, TablePattern, split_pattern
from kingbus_node.dbserver.dba.databases import SYSTEM_SCHEMAS
from kingbus_node.dbserver.dialect import Dialect, quote_name
from kingbus_node.dbserver.facts.grants import Grants

SELECT: Final = "SELECT"
CREATE: Final = "CREATE"
RELOAD: Final = "RELOAD"
_LOCK_TABLES: Final = "LOCK TABLES"
_SHOW_VIEW: Final = "SHOW VIEW"
_MAX_NAME: Final = 64
_WILDCARD: Final = re.compile(r"([_%\\])")

Privileges = Mapping[TableName, frozenset[str]]
"""Privileges by their scope, whose database is spelled as GRANT takes it."""


@dataclass(frozen=True, slots=True)
class Catalog:
    """The facts about the source that decide the grants."""

    databases: Sequence[str]  # without the server's own
    tables: Sequence[TableName]  # with the views; at least those of `databases_in`
    views: Collection[TableName]
    indirect_readers: Sequence[TableName]  # the views and MERGE tables that may read a hidden table
    ignore_case: bool
    partial_revokes: Collection[bool]  # its values on the source and the candidates. If on, _ and % are no wildcards


class GrantPlan(NamedTuple):
    """`gaps`: each kind of allowed table that the privileges do not cover, as a phrase."""

    privileges: Privileges
    gaps: Sequence[str] = ()


def databases_in(tables: TableFilter, existing: Sequence[str], *, ignore_case: bool) -> list[str]:
    """Return the databases that may have an allowed table: among the existing ones, and those that the filter names."""
    allowed = AllowedTables(tables, ignore_case=ignore_case)
    named = (_literal(pattern, allowed).database for pattern in tables.include)
    folded = {allowed.fold(TableName(name, None)).database: name for name in (*named, *existing) if name}
    return sorted(name for name in folded.values() if name != "information_schema" and allowed.allows_part_of(name))


def plan_unfiltered(catalog: Catalog, dialect: Dialect) -> GrantPlan:
    """Return the privileges for a snapshot of all tables, but not of the password hashes in the database mysql."""
    plan = plan_filtered(ALL_TABLES, catalog, dialect)
    everywhere = frozenset((_SHOW_VIEW, RELOAD, dialect.binlog_monitor_privilege))
    return plan._replace(privileges={**plan.privileges, ANY_TABLE: everywhere})


def plan_filtered(tables: TableFilter, catalog: Catalog, dialect: Dialect) -> GrantPlan:
    """Return the privileges for a snapshot of the tables that a filter allows, by the rules above."""
    allowed = AllowedTables(tables, ignore_case=catalog.ignore_case)
    # On some servers, the privilege for SHOW MASTER STATUS also reads the binlog, with its hidden tables. It is left
    # out there, and the node answers that statement with its own account.
    privileges = {ANY_TABLE: frozenset({RELOAD, dialect.binlog_monitor_privilege} - dialect.binlog_reading_privileges)}
    named = [_literal(pattern, allowed) for pattern in tables.include]
    # A pattern with a wildcard for databases is granted only on those that exist (rule 4).
    gaps = ["databases that are created later"] if any(name.database is None for name in named) else []
    databases = databases_in(tables, catalog.databases, ignore_case=catalog.ignore_case)
    partial = _partial_databases(databases, allowed, catalog)
    for database in databases:
        scope = allowed.fold(TableName(_spelling(database, catalog), None))
        # LOCK TABLES is granted by database, but applies only to the tables that the account may read. `scope` has no
        # database if no GRANT can name this one alone.
        if scope.database and database not in SYSTEM_SCHEMAS:
            privileges[scope] = frozenset((_LOCK_TABLES,))
        if database not in partial:
            privileges[scope] = privileges.get(scope, frozenset()) | {SELECT}
        elif _has_table_wildcard(tables, database, allowed, catalog):
            gaps.append(f"views and later tables in {database}{partial[database]}")
    by_table = _plan_tables(partial, named, allowed, catalog)
    return GrantPlan({**privileges, **by_table.privileges}, [*gaps, *by_table.gaps])


def _plan_tables(
    databases: Collection[str], named: Sequence[TableName], allowed: AllowedTables, catalog: Catalog
) -> GrantPlan:
    """Grant the allowed tables of these databases one by one: those that exist, and those that the filter has `named`.

    A view is never granted, and counts as a gap only if the filter names it.
    """
    folded_databases = {allowed.fold(TableName(database, None)).database for database in databases}
    views = set(map(allowed.fold, catalog.views))
    indirect_readers = set(map(allowed.fold, catalog.indirect_readers))
    without_wildcard = [name for name in named if name.database and name.table]
    privileges = {}
    gaps = []
    for name in sorted({*map(allowed.fold, catalog.tables), *without_wildcard}):
        if name.database not in folded_databases or not allowed.allows(name):
            continue
        if name in views:
            if name in named:
                gaps.append(f"the view {name}")
        elif name in indirect_readers:
            gaps.append(f"the MERGE table {name}, which may have a hidden part")
        else:
            privileges[name] = frozenset((SELECT,))
    return GrantPlan(privileges, gaps)


def _literal(pattern: str, allowed: AllowedTables) -> TableName:
    """Return the names in a pattern, with None for one that has a wildcard."""
    database, table = split_pattern(pattern)
    return allowed.fold(TableName(_literal_part(database), _literal_part(table)))


def _literal_part(part: str | None) -> str | None:
    """Return the name in one half of a pattern, without its backticks; None if it is missing or has a wildcard."""
    if not part:
        return None
    if part.startswith("`"):
        return part[1:-1].replace("``", "`")
    return None if "*" in part else part


def _has_table_wildcard(tables: TableFilter, database: str, allowed: AllowedTables, catalog: Catalog) -> bool:
    """Return whether a pattern with a wildcard for tables may match in this database, and so allows later tables."""
    return any(
        TablePattern.parse(pattern, ignore_case=catalog.ignore_case).may_match(TableName(database, None))
        for pattern in tables.include
        if _literal(pattern, allowed).table is None
    )


def _spelling(database: str, catalog: Catalog) -> str | None:
    """Return the name under which every server grants this database and no other, if there is one."""
    escaped = _WILDCARD.sub(r"\\\1", database)
    spellings = {database if is_literal else escaped for is_literal in catalog.partial_revokes}
    if len(spellings) != 1:  # the name has _ or %, and the servers differ in partial_revokes
        return None
    (spelling,) = spellings
    # The backslashes count toward the server's limit for the length of a name.
    return spelling if len(spelling) <= _MAX_NAME else None


def unescaped(database: str) -> str:
    """Return the name of the database that a GRANT spells with escaped wildcards."""
    return re.sub(r"\\([_%\\])", r"\1", database)


def _partial_databases(databases: Sequence[str], allowed: AllowedTables, catalog: Catalog) -> dict[str, str]:
    """Return the databases that cannot be granted as a whole, each with the reason, unless that is the filter."""
    partial = {name: "" for name in databases if not allowed.allows_all_of(name)}
    for name in databases:
        if name not in partial and _spelling(name, catalog) is None:
            partial[name] = " (no GRANT names only that database on every server)"
    for reader in catalog.indirect_readers:
        partial.setdefault(str(reader.database), f" ({reader} may read hidden tables)")
    return partial


def held(grants: Grants, dialect: Dialect) -> Privileges:
    """Return those of an account's privileges that a plan decides. Any others were added by an administrator."""
    ours = {SELECT, _SHOW_VIEW, _LOCK_TABLES, RELOAD, dialect.binlog_monitor_privilege}
    # CREATE counts on a single table, where `changes` grants it for a moment, and a kill may have left it.
    found = {grant.on: grant.privileges & (ours | {CREATE} if grant.on.table else ours) for grant in grants.granted}
    return {scope: names for scope, names in found.items() if names}


def changes(current: Privileges, wanted: Privileges) -> Iterator[tuple[TableName, frozenset[str], frozenset[str]]]:
    """Yield each scope with the privileges to grant and then to revoke there, so that no replica can refuse them.

    A replica stops at the REVOKE of a privilege that it lacks. Unless a GRANT has CREATE, it also stops if it lacks the
    table. All that is wanted is granted again, for a replica that lacks the account.
    """
    for scope, names in current.items():
        if extra := names - wanted.get(scope, frozenset()):
            if scope.table:
                extra |= {CREATE}
            yield scope, extra, extra
    for scope, names in wanted.items():
        temporary = frozenset((CREATE,) if scope.table else ())
        yield scope, names | temporary, temporary


def statements(account: str, current: Privileges, wanted: Privileges) -> Iterator[str]:
    """Yield the statements of `changes` for an account, which is given as SQL."""
    for scope, granted, revoked in changes(current, wanted):
        target = ".".join("*" if name is None else quote_name(name) for name in scope)
        yield f"GRANT {', '.join(sorted(granted))} ON {target} TO {account}"
        if revoked:
            yield f"REVOKE {', '.join(sorted(revoked))} ON {target} FROM {account}"


def beyond_filter(grants: Grants, allowed: AllowedTables) -> str:
    """Return a scope in which an account may read a hidden table, now or once it is created; or ''."""
    for grant in grants.granted:
        database, table = grant.on
        # A stock MariaDB gives PUBLIC the database test, so those grants count only once they have a table.
        if grant.privileges.isdisjoint({SELECT, "ALL PRIVILEGES"}) or grant.grantee.strip("`") == "PUBLIC":
            continue
        if table is not None:
            is_allowed = allowed.allows(grant.on)
        else:
            has_wildcard = database is None or "%" in database.replace(r"\%", "")
            is_allowed = not has_wildcard and allowed.allows_all_of(unescaped(database or ""))
        if not is_allowed:
            return grant.scope
    return ""
