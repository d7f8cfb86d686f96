"""A server's replication channel: its default one, or a temporary one without filters for a restore."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.binlog.position import FilePosition
from kingbus_node.failover.server.channel import Row, assignments, channel_rows, quote, quote_name
from kingbus_node.failover.server.status import Options
from kingbus_node.provision.errors import ProvisionError, Reason
from kingbus_node.provision.session import Session
from kingbus_node.util.addresses import Address

NAME: Final = "kingbus_restore"
"""The temporary channel's name and its user. MySQL 5.7 may not have named channels, so the user identifies it."""

_STOP_TIMEOUT: Final = 3600.0  # the applier first finishes or rolls back its transaction
FILTERS: Final = (
    *("Do_DB", "Ignore_DB", "Do_Table", "Ignore_Table"),
    *("Wild_Do_Table", "Wild_Ignore_Table", "Rewrite_DB"),
)


@dataclass(frozen=True, slots=True)
class ChannelStatus:
    """A row of SHOW REPLICA STATUS. `received` and `applied` are a file and position in the source's log."""

    receiving: bool  # the receiver runs
    connecting: bool  # it runs, but has no connection
    applying: bool
    received: tuple[str, int]
    applied: tuple[str, int]
    receiver_error: tuple[int, str]
    applier_error: tuple[int, str]
    source: str  # its server_uuid, or on MariaDB its server_id, once the receiver has connected

    @property
    def is_working(self) -> bool:
        # The receiver has a file name only once the source has accepted its position.
        return self.applying and self.receiving and not self.connecting and bool(self.received[0])


class Channel:
    """The temporary channel or the `default` one, which need not exist yet. Methods raise SourceError."""

    def __init__(self, session: Session, *, default: bool = False) -> None:
        self._session, self._is_default = session, default
        self.replica = session.replica_keyword
        self._source = "SOURCE" if self.replica == "REPLICA" else "MASTER"
        self.has_own_filters = session.is_mariadb or session.version >= (8,)
        self._name = f" '{NAME}'" if session.is_mariadb and not default else ""
        self._for = (
            f" FOR CHANNEL '{'' if default else NAME}'" if self.has_own_filters and not session.is_mariadb else ""
        )

    def others(self) -> list[Row]:
        """Return the status of the server's other channels."""
        return [row for row in _rows(self._session) if not self._is_own(row) and row["Master_Host"]]

    def status(self) -> ChannelStatus | None:
        """Return the status, or None if the channel does not exist."""
        row = self._row()
        if row is None:
            return None
        return ChannelStatus(
            receiving=row["Slave_IO_Running"] != "No",
            connecting=row["Slave_IO_Running"] not in ("Yes", "No"),
            applying=row["Slave_SQL_Running"] != "No",
            received=(row["Master_Log_File"], int(row["Read_Master_Log_Pos"] or 0)),
            applied=(row["Relay_Master_Log_File"], int(row["Exec_Master_Log_Pos"] or 0)),
            receiver_error=(int(row["Last_IO_Errno"] or 0), row["Last_IO_Error"]),
            applier_error=(int(row["Last_SQL_Errno"] or 0), row["Last_SQL_Error"]),
            source=_source(row),
        )

    def worker_positions(self) -> list[FilePosition] | None:
        """Return where the last transaction of each parallel worker ends, or None if a MySQL server does not tell."""
        if self._session.version < (8,):
            return [] if self._session.value("SELECT @@GLOBAL.slave_parallel_workers") == "0" else None
        rows = self._session.connection.query(
            "SELECT Master_log_name, Master_log_pos FROM mysql.slave_worker_info "
            f"WHERE Channel_name = '{'' if self._is_default else NAME}'"
        )
        return [FilePosition(str(file), int(offset or 0)) for file, offset in rows if file]

    def point_at(
        self,
        source: Address,
        user: str,
        password: str,
        options: Options,
        *,
        by_gtid: bool = True,
        at: FilePosition | None = None,
    ) -> None:
        """Create the channel or change its source. It must be stopped, and keeps its temporary tables. With `at`, a
        MySQL server starts there instead of after its GTIDs.
        """
        account: Options = {"USER": user, "PASSWORD": password and self._session.secret(password)}
        options = {"HOST": source.host, "PORT": source.port, **account, **options}
        position = "MASTER_USE_GTID = slave_pos" if self._session.is_mariadb else f"{self._source}_AUTO_POSITION = 1"
        if at is not None:
            position = assignments(self._source, {"AUTO_POSITION": 0, "LOG_FILE": at.file, "LOG_POS": at.offset})
        change = "CHANGE REPLICATION SOURCE" if self._source == "SOURCE" else "CHANGE MASTER"
        settings = assignments(self._source, options) + f", {position}" * by_gtid
        self._session.run(f"{change}{self._name} TO {settings}{self._for}")

    def filters(self) -> dict[str, str]:
        """Return the filters that the channel has got from the server's options."""
        row = self._row() or {}
        return {name: value for name in FILTERS if (value := row.get(f"Replicate_{name}"))}

    def set_filters(self, filters: dict[str, str]) -> None:
        """Set filters in the form of `filters`; '' lifts one. Unless `has_own_filters`, they are the whole server's."""
        if not filters:
            return
        if self._session.is_mariadb:
            changes = (f"SET GLOBAL replicate_{name} = {quote(value)}" for name, value in filters.items())
            self._session.run(
                f"SET default_master_connection = '{NAME}'", *changes, "SET default_master_connection = ''"
            )
        else:
            lists = ", ".join(f"REPLICATE_{name} = ({_filter_list(name, value)})" for name, value in filters.items())
            self._session.run(f"CHANGE REPLICATION FILTER {lists}{self._for}")

    def start(self, until: MariadbState | None = None) -> None:
        """Start replicating; on MariaDB, up to the position `until`. Raises ProvisionError if a filter is left."""
        if not self._is_default and (left := self.filters()):
            raise ProvisionError(
                f"cannot lift replicate_{', replicate_'.join(left).lower()} on {self._session.address}. Restart the "
                "server without replication filters",
                Reason.SETTINGS,
            )
        end = "" if until is None else f" UNTIL master_gtid_pos = '{until}'"
        self._session.run(f"START {self.replica}{self._name}{end}{self._for}")

    def stop(self) -> None:
        if self._row() is not None:
            self._session.run(f"STOP {self.replica}{self._name}{self._for}", timeout=_STOP_TIMEOUT)

    def remove(self) -> None:
        """Stop and delete the channel, with its relay logs and temporary tables."""
        if self._row() is not None:
            self.stop()
            self.reset()

    def reset(self) -> None:
        """Delete the channel, which must exist and be stopped."""
        self._session.run(f"RESET {self.replica}{self._name} ALL{self._for}")

    def has_temporary_tables(self) -> bool:
        return self._session.status("Replica_open_temp_tables", "Slave_open_temp_tables") > 0

    def _row(self) -> Row | None:
        return next((row for row in _rows(self._session) if self._is_own(row)), None)

    def _is_own(self, row: Row) -> bool:
        return not _name(row) if self._is_default else row["Master_User"] == NAME


def remove_channels(session: Session) -> None:
    """Stop and delete all of a server's channels. Raises SourceError."""
    if session.is_mariadb:
        names = sorted({"", *map(_name, _rows(session))})
        statements = ["STOP ALL SLAVES", *(f"RESET SLAVE {quote(name)} ALL" for name in names)]
    else:
        statements = [f"STOP {session.replica_keyword}", f"RESET {session.replica_keyword} ALL"]
    session.run(*statements, timeout=_STOP_TIMEOUT)


def channel_users(session: Session, source: str) -> list[str]:
    """Return the users of the channels that have connected to this `ChannelStatus.source`. Raises SourceError."""
    return [row["Master_User"] for row in _rows(session) if _source(row) == source]


def configured_filters(session: Session, variables: Mapping[str, str]) -> list[str]:
    """Return the names of the filters that a new default channel would get."""
    if session.is_mariadb:
        return [name for kind in FILTERS if variables.get(name := f"replicate_{kind.lower()}")]
    probe = Channel(session)
    if not probe.has_own_filters and (rows := _rows(session)):  # a probe would overwrite the default channel
        return [f"replicate_{kind.lower()}" for kind in FILTERS if rows[0].get(f"Replicate_{kind}")]
    if not probe.has_own_filters or variables["performance_schema"] == "OFF":
        # Only a channel shows them, so a dry run finds none.
        probe.point_at(session.address, NAME, "", {}, by_gtid=False)  # gtid_mode may still be OFF
        filters = [f"replicate_{kind.lower()}" for kind in probe.filters()]
        probe.reset()
        return filters
    select = "SELECT LOWER(FILTER_NAME) FROM performance_schema.replication_applier_{}filters WHERE FILTER_RULE <> ''"
    query = f"{select.format('global_')} UNION {select.format('')} AND CHANNEL_NAME = ''"
    return [str(name) for (name,) in session.connection.query(query)]


def _rows(session: Session) -> list[Row]:
    show = "SHOW ALL SLAVES STATUS" if session.is_mariadb else f"SHOW {session.replica_keyword} STATUS"
    return channel_rows(session.connection.table(show))


def _source(row: Row) -> str:
    return row.get("Master_UUID", row["Master_Server_Id"]).lower()


def _name(row: Row) -> str:
    return row.get("Channel_Name") or row.get("Connection_name", "")


def _filter_list(name: str, shown: str) -> str:
    """Convert a filter from the form of SHOW REPLICA STATUS to that of CHANGE REPLICATION FILTER."""
    if name.startswith("Wild"):
        return re.sub(r"[^,]+", lambda pattern: quote(pattern[0]), shown)
    return re.sub(r"[^,.]+" if name.endswith("Table") else r"[^,()]+", lambda part: quote_name(part[0]), shown)
