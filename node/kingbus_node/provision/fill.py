"""Fills a server with a dump, under temporary settings. Each step is first recorded in the server's journal, so that
the command can be killed at any point and run again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from enum import StrEnum, auto
from typing import Final

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.dbserver.dba.databases import drop_databases
from kingbus_node.dbserver.dba.login import ClientProgram
from kingbus_node.dbserver.dba.position import reset_gtids
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dba.settings import Settings, set_statements
from kingbus_node.dbserver.markers import Mark
from kingbus_node.provision import journal
from kingbus_node.provision.accounts import account_warnings
from kingbus_node.provision.journal import CommandRecord
from kingbus_node.provision.load import SET_BY_DUMPS, load_dump
from kingbus_node.provision.marking import remove_marks

_LAST: Final = "super_read_only"  # changed back last, because it keeps the journal from being written


class Phase(StrEnum):
    LOADING = auto()  # the data is incomplete, whatever the GTIDs say
    LOADED = auto()  # the GTIDs describe the data, and there is no channel
    REPLAYING = auto()


@dataclass(slots=True)
class FillJournal(CommandRecord):
    """The record of a command that fills a server. The field names are stored."""

    phase: Phase
    backup: str = ""  # the `SqlDump.name`; '' if the server was loaded by other means
    server_id: str = ""  # the one that the command has set. A server that has another has restarted
    settings: dict[str, str] = field(default_factory=dict)  # the original values of those that were changed
    # For a copy that goes by position: see `provision.resume`. Older releases refuse a journal with these.
    position: str = field(default="", metadata={"sparse": True})  # FILE:POSITION of the copy, before any replication
    boot: int = field(default=0, metadata={"sparse": True})  # when the server had started, in Unix seconds

    def __post_init__(self) -> None:
        self.phase = Phase(self.phase)


@dataclass(frozen=True, slots=True)
class SqlDump:
    """A dump to load. `name` is a backup's id, a file's name, or the address of the server that is being dumped."""

    name: str
    size: int  # 0 if unknown
    taken: float | None  # Unix seconds
    chunks: Callable[[], Iterator[bytes]]
    version: tuple[int, ...]  # of the server whose system tables it has; () if none


def change_settings(session: DbaSession, record: FillJournal, wanted: Settings) -> None:
    """Write the journal, and change the settings. The event scheduler is turned off, and is not changed back."""
    variables, wanted = session.variables(), dict(wanted)
    changed = [*wanted, *(SET_BY_DUMPS if record.phase is Phase.LOADING else ())]
    record.settings = {name: variables[name] for name in changed if name in variables} | record.settings
    # The journal must not have a new server_id before the server does: that would look like a restart.
    first = {"server_id": record.server_id}
    if variables.get("event_scheduler") == "ON":
        first["event_scheduler"] = "OFF"
    if _LAST in wanted:
        first[_LAST] = wanted.pop(_LAST)
    session.run(
        *set_statements(variables, first),
        *journal.create(session),
        record.statement(),
        *set_statements(variables, wanted),
    )
    session.assume(first | wanted)


def change_back(session: DbaSession, originals: Settings, save: str | Sequence[str], *last: str) -> None:
    """Restore the settings, in one batch with `save`, which updates or deletes the journal, and with `last`."""
    variables, originals = session.variables(), dict(originals)
    after: Settings = {name: originals.pop(name) for name in (_LAST, "server_id") if name in originals}
    saving = [save] if isinstance(save, str) else save
    session.run(*set_statements(variables, originals), *saving, *set_statements(variables, after), *last)
    session.assume(originals | after)


def replace_data(
    session: DbaSession,
    client: ClientProgram,
    dump: SqlDump,
    gtids: Callable[[], ExecutedSet | str],
    record: FillJournal,
) -> None:
    """Empty a server that does not replicate, load the dump, and then give the server the `gtids`."""

    def tick(sent: int) -> None:
        session.observer.progress("Loading", sent, dump.size)
        session.keep_alive()

    reset_gtids(session)
    drop_databases(session)
    remove_marks(session, *Mark)  # before the load, because a dump of a marked server brings that mark
    session.perform(
        lambda: load_dump(session, client, dump.chunks(), dump.taken, tick),
        lambda: session.observer.note(f"Here the dump is piped into {client.path}, after SET sql_log_bin = 0."),
    )
    # A dump that was taken with --master-data sets up the default channel.
    session.run(session.dialect.delete_channel())
    reset_gtids(session, gtids())  # only now: until here, the server must not look like a whole copy
    record.phase = Phase.LOADED
    session.run(record.statement())
    for warning in account_warnings(session, dump.version):
        session.observer.note(warning)
