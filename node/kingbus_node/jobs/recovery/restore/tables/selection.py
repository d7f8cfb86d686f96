"""Chooses the tables that a restore loads for the user's patterns, and the filter that it replays them with."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from kingbus_node.binlog.filtering.tables import AllowedTables, ReplayFilter, TableFilter
from kingbus_node.binlog.table_names import ANY_TABLE, TableName, TablePattern, split_pattern, with_database
from kingbus_node.dbserver.dba.databases import SYSTEM_SCHEMAS
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dialect import quote_table
from kingbus_node.dbserver.fingerprints.model import Kind, ObjectName
from kingbus_node.jobs.recovery.restore.tables.dependencies import Dependencies, Need
from kingbus_node.util.listing import list_some
from kingbus_node.util.problems import Message, ProblemError
from kingbus_node.util.suggestions import shell_words, suggest

WHOLE_SERVER: Final = "Restore the whole server, without --table"
_MAX_ADDED: Final = 1000  # tables; a filter tries each pattern on each new name


class SystemTablesError(ProblemError, ValueError):
    """A pattern names one of the server's own databases, such as mysql."""


def parse_patterns(patterns: Sequence[str]) -> ReplayFilter:
    """Return the filter that allows the tables of ``--table``. Raises ValueError."""
    include = tuple(sorted(set(map(with_database, patterns))))
    for pattern in include:
        database = (split_pattern(pattern)[0] or "").strip("`")
        if database.lower() in SYSTEM_SCHEMAS:
            raise SystemTablesError(f"{pattern!r}: the database {database} is the server's own", advice=WHOLE_SERVER)
    return ReplayFilter(include, exclude=tuple(f"{database}.*" for database in SYSTEM_SCHEMAS))


@dataclass(frozen=True, slots=True)
class TableSelection:
    """Says which tables a restore loads and replays, and which of them stay on the server.

    :ivar patterns: the values of ``--table``
    :ivar chosen: tests whether those patterns match a table
    :ivar filter: the filter for the load and the replay, which also allows the tables that the chosen ones need
    :ivar allowed: tests whether that filter allows a table
    :ivar added: the tables that only the replay needs, each with the reason
    :ivar kept: the tables that stay at the end: the chosen ones, with their sequences and the parts of MERGE tables
    :ivar ties: a phrase for each foreign key between a kept table and another one
    """

    patterns: tuple[str, ...]
    chosen: AllowedTables
    filter: ReplayFilter
    allowed: AllowedTables
    added: Mapping[TableName, str]
    kept: Sequence[TableName]
    ties: Sequence[str]

    @property
    def key(self) -> str:
        """A text that is equal for two restores only if one can continue the other."""
        return repr((self.filter.include, self.filter.foreign_key_checks))

    def loads(self, name: ObjectName) -> bool:
        """Return whether an object of the backup is loaded.

        A database is loaded if it may have an allowed table, and a trigger goes with its table. For any other object,
        the filter is asked about its database, without a table's name.
        """
        if name.kind is Kind.DATABASE:
            return self.allowed.allows_part_of(name.database)
        table = {Kind.TABLE: name.name, Kind.TRIGGER: name.table}.get(name.kind)
        return self.allowed.allows(TableName(name.database, table))

    def notes(self) -> Iterator[str]:
        if self.ties:
            yield f"Foreign keys tie these tables to some that are not restored: {list_some(self.ties, 50, '; ')}."


def select_tables(
    wanted: ReplayFilter, found: Dependencies, *, ignore_case: bool, must_exist: bool = True
) -> TableSelection:
    """Return the selection for a result of `parse_patterns`. Raises OperationError.

    With `must_exist`, each pattern has to match a table at the target.
    """
    chosen = AllowedTables(wanted, ignore_case=ignore_case)
    tables = [name for name, relation in found.relations.items() if not relation.is_view and chosen.allows(name)]
    if must_exist:
        _refuse_unmatched(wanted, tables, found, ignore_case=ignore_case)
    # Without foreign_key_checks, a table needs no parent, but nothing cascades either. So the parents are added only if
    # a restored table is among the `checked` ones, which would otherwise get other rows or keys.
    added, allowed = _add_needed(wanted, found, ignore_case, checks_keys=False)
    if any(map(allowed.allows, found.checked)):
        added, allowed = _add_needed(wanted, found, ignore_case, checks_keys=True)
    _refuse_obstacles(found, allowed)
    checks_keys = not _lacks_parent(found, allowed)
    # Views are not restored. But the filter assumes that the server has a view from before the log, and would send its
    # rename. So those transactions are skipped by their GTIDs.
    renames = (gtid for gtid, names in found.view_renames.items() if any(map(allowed.allows, names)))
    kept = _with_parts(tables, found)
    return TableSelection(
        patterns=wanted.include,
        chosen=chosen,
        filter=replace(_including(wanted, added), skip_gtids=tuple(renames), foreign_key_checks=checks_keys),
        allowed=allowed,
        added={name: why for name, why in added.items() if name in found.relations or name in found.removed},
        kept=sorted(kept),
        ties=sorted(set(_ties(kept, found))),
    )


def _refuse_unmatched(
    wanted: ReplayFilter, tables: Sequence[TableName], found: Dependencies, *, ignore_case: bool
) -> None:
    """Refuse a pattern that matches none of the `tables` at the target."""
    for text in wanted.include:
        # Unlike the filter, a plain pattern does not match the shadow tables of an online schema change.
        pattern = TablePattern.parse(text, ignore_case=ignore_case)
        if not any(map(pattern.may_match, tables)):
            raise _no_match(text, pattern, found)


def _refuse_obstacles(found: Dependencies, allowed: AllowedTables) -> None:
    """Refuse the restore if no filter can replay one of its tables, or a table whose name the log does not tell."""
    for table, problem in found.obstacles.items():
        if None in table or allowed.allows(table):
            what = "single tables" if table == ANY_TABLE else f"{table} by itself"
            raise OperationError(
                f"cannot restore {what}: {problem}", Reason.FILTERED, advice=f"{WHOLE_SERVER}, or stop before it"
            )


def _lacks_parent(found: Dependencies, allowed: AllowedTables) -> bool:
    """Return whether a restored table needs one that is not restored. That can only be a foreign key's parent."""
    return any(
        not allowed.allows(other) for table, needs in found.needs.items() if allowed.allows(table) for other in needs
    )


def _no_match(text: str, pattern: TablePattern, found: Dependencies) -> OperationError:
    """Return the error for a pattern without a match. It names the last removal of a table that would match."""
    problem = f"--table {text} matches no table at the target"
    for name, gtid in reversed(found.removed.items()):
        if pattern.may_match(name):
            by_position = Message("--until-position with what ", suggest("binlogs search"), " finds")
            option = shell_words("--before-gtid", gtid) if gtid else by_position
            return OperationError(
                problem,
                Reason.FILTERED,
                cause=f"{name} was dropped or renamed earlier",
                advice=Message("To get it as it was then, use ", option),
            )
    advice = TableFilter((text,)).find_mistake() or "Check its spelling and letter case. Views are not restored"
    return OperationError(problem, Reason.FILTERED, advice=advice)


def _including(wanted: ReplayFilter, added: Mapping[TableName, str]) -> ReplayFilter:
    return replace(wanted, include=(*wanted.include, *sorted(map(quote_table, added))))


def _add_needed(
    wanted: ReplayFilter, found: Dependencies, ignore_case: bool, *, checks_keys: bool
) -> tuple[dict[TableName, str], AllowedTables]:
    """Return the tables that the wanted ones need, directly or not, each with the reason; and all of them together."""
    added: dict[TableName, str] = {}
    while True:  # a new pattern allows its shadow tables too, and those have needs of their own
        allowed = AllowedTables(_including(wanted, added), ignore_case=ignore_case)
        missing = {
            other: need.value.format(table)
            for table, needs in found.needs.items()
            if needs and allowed.allows(table)
            for other, need in needs.items()
            if (checks_keys or need is not Need.PARENT) and not allowed.allows(other)
        }
        if not missing:
            return added, allowed
        for other, why in missing.items():
            # The log does not tell its whole name, or the filter still hides it after it was added, as it hides the
            # server's own databases.
            if None in other or other in added:
                raise OperationError(
                    f"the replay needs {other}, which cannot be restored by itself: {why}",
                    Reason.FILTERED,
                    advice=WHOLE_SERVER,
                )
        added |= missing
        if len(added) > _MAX_ADDED:
            raise OperationError(
                f"the replay needs over {_MAX_ADDED:,} other tables",
                Reason.FILTERED,
                advice="Choose their databases with a wildcard, such as --table "
                f"{shell_words(TableName(next(iter(missing)).database, None))}",
            )


def _with_parts(tables: Sequence[TableName], found: Dependencies) -> set[TableName]:
    """Return the tables, with the sequences and MERGE parts without which they cannot be opened."""
    kept = set()
    waiting = list(tables)
    while waiting:
        if (name := waiting.pop()) not in kept and name in found.relations:
            kept.add(name)
            waiting += found.relations[name].parts
    return kept


def _ties(kept: set[TableName], found: Dependencies) -> Iterator[str]:
    """Yield a phrase for each foreign key of which only the child or only the parent is `kept`."""
    for child, relation in found.relations.items():
        for key in relation.keys:
            if not key.is_dropped and (child in kept) != (key.parent in kept):
                cascades = f" (its {' and '.join(f'{kind}s' for kind in sorted(key.cascades))} cascade)"
                yield f"{child} refers to {key.parent}{cascades if key.cascades else ''}"
