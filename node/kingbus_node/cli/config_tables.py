"""Tells whether a user receives a table, and why, for ``kingbus config check --table``."""

from kingbus_node.binlog.filtering.tables import AllowedTables, TableFilter
from kingbus_node.binlog.table_names import TableName, split_pattern


def parse_table(text: str) -> TableName:
    """Parse the name of one table, written as in a pattern. Raises ValueError."""
    database, table = split_pattern(text)
    if database is None:
        raise ValueError(f"{text!r}: expected DATABASE.TABLE")
    names = []
    for part in (database, table):
        if part.startswith("`"):
            names.append(part[1:-1].replace("``", "`"))
        elif "*" in part or "," in part or part != part.strip():
            raise ValueError(f"{text!r}: expected one table, without wildcards or spaces around its name")
        else:
            names.append(part)
    return TableName(*names)


def table_access(name: TableName, user: str, tables: TableFilter | None) -> dict[str, object]:
    """Return the answer for both ways in which a source may treat letter case, because the source is not asked."""
    return {
        "table": str(name),
        "user": user,
        "filtered": tables is not None,
        "case_sensitive": _match(name, tables, ignore_case=False),
        "case_insensitive": _match(name, tables, ignore_case=True),
    }


def _match(name: TableName, tables: TableFilter | None, *, ignore_case: bool) -> dict[str, object]:
    if tables is None:
        return {"allowed": True, "include": [], "exclude": []}
    allowed = AllowedTables(tables, ignore_case=ignore_case)
    include, exclude = allowed.matches(name)
    return {"allowed": allowed.allows(name), "include": include, "exclude": exclude}
