"""Answers SHOW statements, with the column names and types of the real servers."""

import contextlib
import itertools
import sys
from collections.abc import Iterable, Iterator
from typing import Any, Final

from kingbus_node.serve.sql.privileges import Privilege, filter_comment, grants
from kingbus_node.serve.sql.replica_status import replica_status
from kingbus_node.serve.sql.session_state import SessionState
from kingbus_node.serve.sql.statements import (
    Combined,
    Comparison,
    Condition,
    Negated,
    Show,
    ShowBinlogEvents,
    ShowGrants,
    ShowVariables,
    ShowWarnings,
)
from kingbus_node.serve.sql.view import LogEvent, LogFile
from kingbus_node.util.suggestions import suggest
from kingbus_node.wire import limits
from kingbus_node.wire.errors import ErrorCode, error
from kingbus_node.wire.resultset import (
    BINARY_CHARSET,
    Column,
    ColumnFlag,
    ColumnType,
    ResultSet,
    Value,
    integer_column,
    text_column,
)

_MYSQL_COLLATIONS: Final = frozenset((76, 213, 245, *range(248, 256)))
"""The collation ids that MariaDB does not have, or gives another name."""


def _row(*values: str | int | None) -> list[Value]:
    return [None if value is None else str(value).encode("utf-8", "replace") for value in values]


def show_variables(session: SessionState, show: ShowVariables) -> ResultSet:
    """Answer SHOW VARIABLES or SHOW STATUS."""
    pairs = _status(session) if show.status else session.variables.rows(global_only=show.is_global)
    columns = (text_column("Variable_name", 256), text_column("Value", 4096, nullable=not session.view.mariadb))
    steps = iter(range(limits.WILDCARD_STEPS))
    rows = [
        (name.encode(), value.encode())
        for name, value in session.interruptible(pairs)
        if show.condition is None
        or _matches(show.condition, {"variable_name": name.lower(), "value": value.lower()}, steps)
    ]
    if next(steps, None) is None:
        raise session.timeout_error()
    return ResultSet(columns, session.apply_limit(rows))


def _status(session: SessionState) -> Iterator[tuple[str, str]]:
    """Yield the status variables that drivers and dump tools read."""
    if session.view.mariadb:
        current = session.view.current_file()
        yield "Binlog_snapshot_file", current.name if current else ""
        yield "Binlog_snapshot_position", str(current.size if current else 0)
    info = session.info
    yield "Compression", "ON" if info.compression else "OFF"
    if not session.view.mariadb:
        yield "Compression_algorithm", info.compression
        yield "Compression_level", str(info.compression_level)
    yield "Ssl_cipher", session.info.tls_cipher
    yield "Ssl_version", session.info.tls
    yield "Threads_connected", str(len(session.node.processes()))
    yield "Uptime", str(session.view.uptime())
    yield "Uptime_since_flush_status", str(session.view.uptime())


def show_other(session: SessionState, show: Show) -> ResultSet:
    """Answer a SHOW statement that is parsed as the generic `Show`, such as SHOW BINARY LOGS or SHOW PROCESSLIST."""
    session.check_privilege(show.subject)
    match show.subject:
        case "BINARY LOGS":
            return _binary_logs(session)
        case "BINARY LOG STATUS":
            return _binary_log_status(session)
        case "REPLICAS":
            return _replicas(session, show.new_keywords)
        case "REPLICA STATUS":
            return _replica_status(session, show)
        case "PROCESSLIST":
            return _process_list(session, show.full)
        case "COLLATION":
            return _collations(session)
        case "DATABASES":
            return ResultSet((text_column("Database", 256),), [(b"information_schema",)])
        case _:
            raise AssertionError(f"SHOW {show.subject} without an answer")


def _collations(session: SessionState) -> ResultSet:
    """List the collations that can appear in a node's column definitions. Connector/NET needs their ids."""
    from pymysql.charset import charset_by_id

    columns = [
        text_column("Collation", 256),
        text_column("Charset", 256),
        integer_column("Id"),
        text_column("Default", 12),
        text_column("Compiled", 12),
    ]
    rows: list[list[Value]] = []
    for number in range(1, 256):  # a login names its collation in one byte
        if session.view.mariadb and number in _MYSQL_COLLATIONS:
            continue
        with contextlib.suppress(KeyError):
            known: Any = charset_by_id(number)  # its type stub lacks the attributes
            default = "Yes" if known.collation == session.variables.default_collation(known.name) else ""
            rows.append(_row(known.collation, known.name, number, default, "Yes"))
    return ResultSet(columns, rows)


def _replica_status(session: SessionState, show: Show) -> ResultSet:
    """Answer SHOW REPLICA STATUS. A cluster has only the default replication channel."""
    if show.channel and session.view.mariadb:
        raise error(ErrorCode.NO_MASTER_CONNECTION, f"There is no master connection '{show.channel}'")
    if show.channel:
        raise error(ErrorCode.NO_CHANNEL, f"Replica channel '{show.channel}' does not exist.")
    return replica_status(
        # Dump tools record this row as the position of their snapshot. In a pass-through session the snapshot is the
        # source's, which the log lags behind. The source's own row is about a server that the client does not read.
        {} if session.passes_through else session.node.source_status(),
        mariadb=session.view.mariadb,
        new_keywords=show.new_keywords,
        all_channels=show.all_channels and session.view.mariadb,
    )


def _binary_logs(session: SessionState) -> ResultSet:
    columns = [text_column("Log_name"), integer_column("File_size")]
    ahead = () if session.source is None else session.source.files_ahead()
    files = session.interruptible(_with_files_ahead(session.view.log_files(), ahead))
    if session.view.mariadb or session.view.version.startswith("5."):
        return ResultSet(columns, (_row(*file) for file in files))
    columns.append(text_column("Encrypted", 12))
    return ResultSet(columns, (_row(*file, "No") for file in files))


def _with_files_ahead(stored: Iterable[LogFile], ahead: Iterable[LogFile]) -> Iterator[LogFile]:
    """Yield the log's files and then those that have not arrived yet, so that any reported position is in one."""
    sizes = dict(ahead)
    for file in stored:
        size_at_source = sizes.pop(file.name, 0)
        yield LogFile(file.name, max(file.size, size_at_source))
    yield from itertools.starmap(LogFile, sizes.items())


def _binary_log_status(session: SessionState) -> ResultSet:
    columns = [
        text_column("File", 2048),
        integer_column("Position"),
        text_column("Binlog_Do_DB"),
        text_column("Binlog_Ignore_DB"),
    ]
    current = session.view.current_file()
    if not session.view.mariadb:
        columns.append(text_column("Executed_Gtid_Set", 4096))
    if current is None:
        return ResultSet(columns, [])
    row = _row(*current, "", "")
    if not session.view.mariadb:
        row.append(session.view.executed().encode())
    return ResultSet(columns, [row])


def _replicas(session: SessionState, new_keywords: bool) -> ResultSet:
    new_terms = new_keywords and not session.view.mariadb
    columns = [
        integer_column("Server_Id" if new_terms else "Server_id", 11, wide=False),
        text_column("Host"),
        integer_column("Port", 8, wide=False),
        integer_column("Source_Id" if new_terms else "Master_id", 11, wide=False),
    ]
    if not session.view.mariadb:
        columns.append(text_column("Replica_UUID" if new_terms else "Slave_UUID", 144))
    own = session.view.server_id
    rows = [_row(one.server_id, one.host, one.port, own, one.uuid) for one in session.node.replicas()]
    return ResultSet(columns, [row[: len(columns)] for row in rows])  # MariaDB has no UUID


def _process_list(session: SessionState, full: bool) -> ResultSet:
    columns = [
        integer_column("Id", 22, unsigned=False),
        text_column("User", 128),
        text_column("Host"),
        text_column("db", 256, nullable=True),
        text_column("Command", 64),
        integer_column("Time", 8, unsigned=False, wide=False),
        text_column("State", 120, nullable=True),
        Column(b"Info", ColumnType.LONG_BLOB, 0xFFFFFFFF, 0, 31) if full else text_column("Info", 400, nullable=True),
    ]
    if session.view.mariadb:
        flags = ColumnFlag.BINARY | ColumnFlag.NOT_NULL
        columns.append(Column(b"Progress", ColumnType.DOUBLE, 7, flags, 3, BINARY_CHARSET))
    rows: list[list[Value]] = []
    see_all = Privilege.PROCESS in session.info.privileges
    for process in session.node.processes():
        if not see_all and process.user != session.info.user:
            continue
        hidden = session.info.tables is not None and process.user != session.info.user  # it may query any table
        info = None if process.info is None or hidden else process.info.encode()
        row = _row(process.connection_id, process.user, process.host, process.database, process.command)
        row += [*_row(process.seconds, process.state), info if full or info is None else info[:100]]
        rows.append([*row, b"0.000"] if session.view.mariadb else row)
    return ResultSet(columns, rows)


def show_events(session: SessionState, show: ShowBinlogEvents) -> ResultSet:
    session.check_privilege("BINLOG EVENTS")
    columns = (
        text_column("Log_name", 80),
        integer_column("Pos", 12),
        text_column("Event_type", 80),
        integer_column("Server_id", 11, wide=False),
        integer_column("End_log_pos", 12),
        text_column("Info", 80),
    )
    events = session.interruptible(_events(session, show))
    end = sys.maxsize if show.count is None else show.offset + show.count  # 18446744073709551615 means all rows
    selected = itertools.islice(events, min(show.offset, sys.maxsize), min(end, sys.maxsize))
    return ResultSet(columns, itertools.starmap(_row, selected))


def _events(session: SessionState, show: ShowBinlogEvents) -> Iterator[LogEvent]:
    """Return a file's events. In a pass-through session, they end with an error if the source has more."""
    view = session.view
    if session.source is None:
        return view.events(show.file, show.position, session.info.tables)
    name = show.file or next((file.name for file in view.log_files()), "")
    current = view.current_file()
    is_stored = view.has_file(name)
    is_closed = is_stored and current is not None and name != current.name
    if is_closed or name not in dict(session.source.files_ahead()):
        return view.events(show.file, show.position, session.info.tables)
    stored = view.events(name, show.position, session.info.tables) if is_stored else ()
    return _incomplete_events(stored, name)


def _incomplete_events(stored: Iterable[LogEvent], name: str) -> Iterator[LogEvent]:
    yield from stored
    text = f"The rest of {name} has not reached this node yet. Check {suggest('status')}, then try again"
    raise error(ErrorCode.UNKNOWN_ERROR, text)


def show_grants(session: SessionState, show: ShowGrants) -> ResultSet:
    """Answer SHOW GRANTS. Asking about another user fails as it does without access to the grant tables."""
    own = session.info.user
    mariadb = session.view.mariadb
    host = "%" if show.host is None or (mariadb and not show.host) else show.host
    if show.user is not None and mariadb and (show.user, host) != (own, "%"):
        raise error(ErrorCode.DBACCESS_DENIED, f"Access denied for user '{own}'@'%' to database 'mysql'")
    if show.user is not None and show.user != own:
        message = f"SELECT command denied to user '{own}'@'{session.info.host}' for table 'user'"
        raise error(ErrorCode.TABLEACCESS_DENIED, message)
    if host != "%":
        message = f"There is no such grant defined for user '{own}' on host '{host}'"
        raise error(ErrorCode.NONEXISTING_GRANT, message)
    lines = grants(own, session.info.privileges, require_tls=session.info.require_tls, mariadb=mariadb)
    lines[0] += filter_comment(session.info.tables)
    column = text_column(f"Grants for {own}@%", 4096)
    return ResultSet([column], [(line.encode("utf-8", "surrogateescape"),) for line in lines])


def show_warnings(session: SessionState, show: ShowWarnings) -> ResultSet:
    """Answer SHOW WARNINGS or SHOW ERRORS."""
    count = session.count_diagnostics(errors_only=show.errors_only)
    if show.count_only:
        name = "@@session.error_count" if show.errors_only else "@@session.warning_count"
        return ResultSet((integer_column(name, nullable=True),), [(b"%d" % count,)])
    columns = (text_column("Level", 28), integer_column("Code", 5, wide=False), text_column("Message", 2048))
    diagnostic = session.diagnostic
    if diagnostic is None or not count:
        return ResultSet(columns, [])
    return ResultSet(columns, [_row(diagnostic.level, diagnostic.code, diagnostic.message)])


# -- conditions --------------------------------------------------------------------------------------------------------


def _matches(condition: Condition, row: dict[str, str], steps: Iterator[int]) -> bool:
    """Return whether a row, in lower case, matches the condition. For `steps`, see `like`."""
    match condition:
        case Combined(operator="AND"):
            return all(_matches(part, row, steps) for part in condition.parts)
        case Negated():
            return not _matches(condition.part, row, steps)
        case Combined():
            return any(_matches(part, row, steps) for part in condition.parts)
        case Comparison():
            text = row[condition.column]
            if condition.operator == "LIKE":
                found = like(text, condition.values[0], steps)
            else:
                found = text in condition.values
            return found != condition.negated


def like(text: str, pattern: str, steps: Iterator[int]) -> bool:
    """Match SQL's LIKE: ``%`` is any characters, ``_`` is one, and a backslash escapes the next character.

    Backtracks only to the last ``%``, so the work is at most len(text) * len(pattern). Each step consumes one item of
    `steps`; once they are used up, the result is meaningless.
    """
    at = 0
    pos = 0
    resume = -1
    marked = 0
    for _ in steps:
        if pos < len(pattern) and pattern[pos] == "%":
            resume = pos + 1
            marked = at
            pos += 1
            continue
        if at == len(text):
            return not pattern[pos:].strip("%")
        if pos < len(pattern):
            if pattern[pos] == "_":
                at = at + 1
                pos = pos + 1
                continue
            escaped = pattern[pos] == "\\" and pos + 1 < len(pattern)
            if pattern[pos + escaped] == text[at]:
                at = at + 1
                pos = pos + 1 + escaped
                continue
        if resume < 0:
            return False
        marked += 1
        at = marked
        pos = resume
    return False
