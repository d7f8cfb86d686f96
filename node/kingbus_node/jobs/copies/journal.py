"""The record of a command's unfinished work. It is kept on the server itself, outside its binlog, so that the command
can continue from any machine, and no other command builds on half of its work.

The table is InnoDB, so `CommandRecord.statement` can be part of the transaction whose commit it records.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import IntEnum, StrEnum
from typing import Any, Final, Self, TypeVar

from kingbus_node.dbserver.dba.databases import has_table
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.facts.variables import read_persisted
from kingbus_node.dbserver.markers import (
    JOURNAL_SCHEMA,
    PLACEHOLDER_COLLATION,
    RESTART_MARK,
    has_placeholder,
    read_marks,
)
from kingbus_node.util.typed_json import encode

_TABLE: Final = f"{JOURNAL_SCHEMA}.journal"
_CREATE_TABLE: Final = (
    f"CREATE TABLE IF NOT EXISTS {_TABLE} (id INT PRIMARY KEY, json LONGTEXT NOT NULL) ENGINE = InnoDB"
)
_PLACEHOLDER: Final = '{"command": "marked"}'  # the commands of earlier releases refuse a record that they cannot read

CREATE: Final = (f"CREATE DATABASE IF NOT EXISTS {JOURNAL_SCHEMA} CHARACTER SET utf8mb4", _CREATE_TABLE)
CREATE_PLACEHOLDER: Final = (
    f"CREATE DATABASE IF NOT EXISTS {JOURNAL_SCHEMA} COLLATE {PLACEHOLDER_COLLATION}",
    _CREATE_TABLE,
    f"INSERT IGNORE INTO {_TABLE} VALUES (1, {quote(_PLACEHOLDER)})",
)
"""The statements that keep earlier releases away from a marked server. They leave a command's record as it is."""
DROP: Final = f"DROP DATABASE IF EXISTS {JOURNAL_SCHEMA}"
RESTART_SETTINGS: Final = ("skip_replica_start", RESTART_MARK)

_T = TypeVar("_T")


class Attachment(IntEnum):
    """The rows that follow a command's record, and that stay when it is replaced. Earlier releases ignore them."""

    REPORT = 2
    OWN_PARTS = 3
    INVENTORY = 4


class Command(StrEnum):
    """The commands that keep a journal. The values are stored."""

    RESTORE = "restore --into"
    ADD = "replicas add"
    REWIND = "source rejoin --rewind"
    REBUILD = "source rejoin --rebuild"


@dataclass(slots=True, kw_only=True)
class CommandRecord:
    """The base of each command's record, whose fields are stored as JSON: an enum is read back as its value. Record
    each change before it is made.
    """

    command: Command = Command.RESTORE

    @classmethod
    def read(cls, session: DbaSession, command: Command) -> Self | None:
        """Return the server's record, if it has one. Raises ServerError, and OperationError for another command's."""
        if (other := unfinished_command(session)) not in (None, command):
            raise OperationError(
                f"`kingbus {other}` has not finished on {session.address}. Run that command again", Reason.UNFINISHED
            )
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
    return (DROP, *CREATE) if has_placeholder(session) else CREATE


def delete(session: DbaSession) -> tuple[str, ...]:
    """Return the statements that delete the journal. Raises ServerError."""
    return (DROP, *CREATE_PLACEHOLDER) if read_marks(session) else (DROP,)


def attach(kind: Attachment, value: object) -> str:
    """Return the statement that saves a dataclass beside the command's record."""
    return f"REPLACE INTO {_TABLE} VALUES ({kind.value}, {quote(json.dumps(encode(value)))})"


def read_attachment(session: DbaSession, kind: Attachment, parse: Callable[[Any], _T]) -> _T | None:
    """Return what `parse` makes of an attachment's JSON value, if there is one. Raises ServerError, OperationError."""
    text = _read_row(session, kind.value)
    try:
        return parse(json.loads(text)) if text else None
    except (ValueError, TypeError) as error:
        raise _unreadable(session) from error


def unfinished_command(session: DbaSession) -> Command | None:
    """Return the command that has begun to change the server, and not finished. Raises ServerError, OperationError."""
    values = _read(session)
    return restart_mark(session) if values is None else Command(values["command"])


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
    `names`: all that were persisted for the restart, with the mark last.
    """
    return [
        f"SET PERSIST_ONLY {name} = {quote(own[name])}" if name in own else f"RESET PERSIST IF EXISTS {name}"
        for name in names
    ]


def restart_mark(session: DbaSession) -> Command | None:
    """Return the command that `mark_restart` has recorded, until `unmark_restart`. Raises ServerError."""
    mark = read_persisted(session).get(RESTART_MARK, "")
    return next((command for command in Command if f"{mark} ".startswith(f"kingbus {command} ")), None)


def restart_note(session: DbaSession) -> str:
    """Return the note that `mark_restart` has recorded, or ''. Raises ServerError."""
    command = restart_mark(session)
    return read_persisted(session)[RESTART_MARK].removeprefix(f"kingbus {command}").strip() if command else ""


def _read_row(session: DbaSession, number: int) -> str:
    return session.value(f"SELECT json FROM {_TABLE} WHERE id = {number}") if has_table(session, _TABLE) else ""


def _read(session: DbaSession) -> dict[str, Any] | None:
    text = _read_row(session, 1)
    if not text or text == _PLACEHOLDER:
        return None
    try:
        values = dict(json.loads(text))
        return values | {"command": Command(values.get("command", Command.RESTORE))}
    except (ValueError, TypeError) as error:
        raise _unreadable(session) from error


def _unreadable(session: DbaSession) -> OperationError:
    return OperationError(f"cannot read {_TABLE} on {session.address}. Use a new server", Reason.UNFINISHED)
