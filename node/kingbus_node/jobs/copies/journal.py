"""The record of a command's unfinished work. It is kept on the server itself, outside its binlog, so that the command
can continue from any machine, and no other command builds on half of its work.

The table is InnoDB, so `CommandRecord.statement` can be part of the transaction whose commit it records.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import IntEnum, StrEnum
from typing import Any, Final, Self

from kingbus_node.dbserver.dba.databases import has_table
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.facts.variables import read_persisted
from kingbus_node.dbserver.markers import (
    JOURNAL_SCHEMA,
    RESTART_MARK,
    has_placeholder,
)
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import Suggestion, mention
from kingbus_node.util.typed_json import encode

_TABLE: Final = f"{JOURNAL_SCHEMA}.journal"
_CREATE_TABLE: Final = (
    f"CREATE TABLE IF NOT EXISTS {_TABLE} (id INT PRIMARY KEY, json LONGTEXT NOT NULL) ENGINE = InnoDB"
)
_PLACEHOLDER: Final = '{"command": "marked"}'  # see `markers.PLACEHOLDER_COLLATION`

CREATE: Final = (f"CREATE DATABASE IF NOT EXISTS {JOURNAL_SCHEMA} CHARACTER SET utf8mb4", _CREATE_TABLE)
DROP: Final = f"DROP DATABASE IF EXISTS {JOURNAL_SCHEMA}"
RESTART_SETTINGS: Final = ("skip_replica_start", RESTART_MARK)


class Attachment(IntEnum):
    """The rows that follow a command's record, and that stay when it is replaced."""

    REPORT = 2
    OWN_PARTS = 3
    INVENTORY = 4


class Command(StrEnum):
    """The commands that keep a journal. The values are stored."""

    RESTORE = "restore --into"
    ADD = "replicas add"
    REWIND = "source rejoin --rewind"
    REBUILD = "source rejoin --rebuild"

    @property
    def suggestion(self) -> Suggestion:
        """The command as a message names it, which is without its arguments."""
        match self:
            case Command.RESTORE:
                return mention("restore --into")
            case Command.ADD:
                return mention("replicas add")
            case Command.REWIND:
                return mention("source rejoin --rewind")
            case Command.REBUILD:
                return mention("source rejoin --rebuild")


@dataclass(slots=True, kw_only=True)
class CommandRecord:
    """The base of each command's record, whose fields are stored as JSON: an enum is read back as its value. Record
    each change before it is made.
    """

    command: Command = Command.RESTORE

    @classmethod
    def read(cls, session: DbaSession, command: Command) -> Self | None:
        """Return the server's record, if it has one. Raises ServerError, and OperationError for another command's."""
        other = unfinished_command(session)
        if other is not None and other != command:
            raise unfinished_error(other, session.address, advice="Run that command again")
        values = _read(session)
        if values is None:
            return None
        try:
            return cls(**values)
        except (ValueError, TypeError) as error:
            raise _unreadable(session) from error

    def statement(self) -> str:
        """Return the statement that saves this record, in place of any other."""
        return f"REPLACE INTO {_TABLE} VALUES (1, {quote(json.dumps(encode(self)))})"


def create(session: DbaSession) -> tuple[str, ...]:
    """Return the statements after which a record can be saved. Raises ServerError."""
    if has_placeholder(session):  # its collation tells the nodes that no command is at work
        return (DROP, *CREATE)
    return CREATE


def attach(kind: Attachment, value: object) -> str:
    """Return the statement that saves a dataclass beside the command's record."""
    return f"REPLACE INTO {_TABLE} VALUES ({kind.value}, {quote(json.dumps(encode(value)))})"


def read_attachment[T](session: DbaSession, kind: Attachment, parse: Callable[[Any], T]) -> T | None:
    """Return what `parse` makes of an attachment's JSON value, if there is one. Raises ServerError, OperationError."""
    text = _read_row(session, kind.value)
    try:
        return parse(json.loads(text)) if text else None
    except (ValueError, TypeError) as error:
        raise _unreadable(session) from error


def unfinished_command(session: DbaSession) -> Command | None:
    """Return the command that has begun to change the server, and not finished. Raises ServerError, OperationError."""
    values = _read(session)
    # A clone deletes the journal, and then only the persisted setting of `mark_restart` names the command.
    return restart_mark(session) if values is None else Command(values["command"])


def unfinished_error(command: Command, server: object, *, advice: str) -> OperationError:
    """Return the error for a server on which `command` has not finished."""
    summary = Message(command.suggestion, f" has not finished on {server}")
    return OperationError(summary, Reason.UNFINISHED, advice=advice)


def mark_restart(command: Command, note: str = "") -> tuple[str, ...]:
    """Return the statements that make a MySQL server restart without replicating, and remember the command and its
    `note`. A clone deletes the journal, and keeps only the persisted settings.
    """
    return (
        f"SET PERSIST_ONLY {RESTART_MARK} = {quote(f'kingbus {command} {note}'.rstrip())}",
        "SET PERSIST_ONLY skip_replica_start = ON",
    )


def replaced_by_mark(session: DbaSession) -> dict[str, str]:
    """Return the server's own persisted settings that `mark_restart` would replace. Raises ServerError."""
    if restart_mark(session):  # an earlier run has replaced them
        return {}
    persisted = read_persisted(session)
    return {name: persisted[name] for name in RESTART_SETTINGS if name in persisted}


def unmark_restart(own: Mapping[str, str], names: Sequence[str] = RESTART_SETTINGS) -> list[str]:
    """Return the statements that undo `mark_restart`. The variables keep their running values until the next restart.

    :param own: the server's own persisted values, from `replaced_by_mark`
    :param names: all variables that were persisted for the restart, with the mark last
    """
    statements = []
    for name in names:
        if name in own:  # the DBA had persisted this variable, so it gets that value back
            statements.append(f"SET PERSIST_ONLY {name} = {quote(own[name])}")
        else:
            statements.append(f"RESET PERSIST IF EXISTS {name}")
    return statements


def restart_mark(session: DbaSession) -> Command | None:
    """Return the command that `mark_restart` has recorded, until `unmark_restart`. Raises ServerError."""
    mark = read_persisted(session).get(RESTART_MARK, "")
    return next((command for command in Command if f"{mark} ".startswith(f"kingbus {command} ")), None)


def restart_note(session: DbaSession) -> str:
    """Return the note that `mark_restart` has recorded, or ''. Raises ServerError."""
    command = restart_mark(session)
    if command is None:
        return ""
    return read_persisted(session)[RESTART_MARK].removeprefix(f"kingbus {command}").strip()


def _read_row(session: DbaSession, number: int) -> str:
    """Return the JSON text of one row, or '' if the server lacks that row or the whole journal."""
    if not has_table(session, _TABLE):
        return ""
    return session.value(f"SELECT json FROM {_TABLE} WHERE id = {number}")


def _read(session: DbaSession) -> dict[str, Any] | None:
    """Return the fields of the command's record, or None if no command is unfinished."""
    text = _read_row(session, 1)
    if not text or text == _PLACEHOLDER:
        return None
    try:
        values = dict(json.loads(text))
        command = Command(values.get("command", Command.RESTORE))  # a record that names none is a restore's
        return values | {"command": command}
    except (ValueError, TypeError) as error:
        raise _unreadable(session) from error


def _unreadable(session: DbaSession) -> OperationError:
    return OperationError(f"cannot read {_TABLE} on {session.address}", Reason.UNFINISHED, advice="Use a new server")
