"""A server's replication channel: its default one, or a temporary one without filters for a restore."""

import re
from collections.abc import Collection, Mapping
from typing import Final

from pymysql.constants import ER

from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.cascades import LOAD_CASCADES
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import Dialect, Options, quote, quote_name
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.dbserver.facts.channels import TABLE_FILTERS, ChannelStatus, read_channels
from kingbus_node.dbserver.facts.variables import read_status
from kingbus_node.dbserver.provider_objects import provider_patterns
from kingbus_node.util.addresses import Address
from kingbus_node.util.server_text import cut_applier_error

NAME: Final = "kingbus_restore"
"""The temporary channel's name and its user. MySQL 5.7 may not have named channels, so the user identifies it."""

IGNORED_PATTERNS: Final = "Wild_Ignore_Table"

STOP_TIMEOUT: Final = 3600.0  # the applier first finishes or rolls back its transaction


class ReplicaChannel:
    """The temporary channel or the `default` one, which need not exist yet. Methods raise ServerError."""

    def __init__(self, session: DbaSession, *, default: bool = False) -> None:
        self._session = session
        self._is_default = default
        self._name = _statement_name(session.dialect, default=default)

    def others(self) -> list[ChannelStatus]:
        """Return the status of the server's other channels."""
        return [one for one in read_channels(self._session) if not self._is_own(one) and one.address.host]

    def status(self) -> ChannelStatus | None:
        """Return the status, or None if the channel does not exist."""
        return next((one for one in read_channels(self._session) if self._is_own(one)), None)

    def worker_positions(self) -> list[FilePosition] | None:
        """Return where the last transaction of each parallel worker ends, or None if a MySQL server does not tell."""
        if not self._session.dialect.has_worker_table:
            return [] if self._session.value("SELECT @@GLOBAL.slave_parallel_workers") == "0" else None
        rows = self._session.query(
            "SELECT Master_log_name, Master_log_pos FROM mysql.slave_worker_info "
            f"WHERE Channel_name = '{'' if self._is_default else NAME}'"
        )
        return [FilePosition(str(file), int(offset or 0)) for file, offset in rows if file]

    def worker_error(self) -> str:
        """Return the error of one of MySQL's parallel workers, to which the channel's status only refers; or ''."""
        if not self._session.dialect.relies_on_performance_schema:
            return ""
        rows = self._session.query(
            "SELECT LAST_ERROR_NUMBER, LAST_ERROR_MESSAGE FROM performance_schema.replication_applier_status_by_worker "
            "WHERE LAST_ERROR_NUMBER > 0 ORDER BY LAST_ERROR_TIMESTAMP"
        )
        return next((cut_applier_error(int(code or 0), message or "") for code, message in rows), "")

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
        if by_gtid and at is None:
            options = {**options, "AUTO_POSITION": 1}
        elif by_gtid and at is not None:
            options = {**options, "AUTO_POSITION": 0, "LOG_FILE": at.file, "LOG_POS": at.offset}
        change = self._session.dialect.change_source(options, self._name)
        try:
            self._session.run(change)
        except QueryError as error:
            if error.code != ER.MASTER_INFO or not self._session.dialect.is_mariadb:
                raise
            self.reset()  # a crash has damaged its files, and the server may not even list it
            self._session.run(change)

    def use_auto_position(self) -> None:
        """Make the running channel of a MySQL server continue after its GTIDs. A kill cannot leave it stopped."""
        dialect = self._session.dialect
        name = self._name
        change = dialect.change_source({"AUTO_POSITION": 1}, name)
        self._session.run(dialect.stop_replica(name), change, dialect.start_replica(name), timeout=STOP_TIMEOUT)

    def filters(self) -> dict[str, str]:
        """Return the filters that the channel has got from the server's options."""
        status = self.status()
        return (
            {} if status is None else {name: value for name, value in status.filters.items() if name in TABLE_FILTERS}
        )

    def set_filters(self, filters: dict[str, str]) -> None:
        """Set filters in the form of `filters`; '' lifts one. MySQL 5.7 has them only for the whole server."""
        if not filters:
            return
        if self._session.dialect.is_mariadb:
            changes = (f"SET GLOBAL replicate_{name} = {quote(value)}" for name, value in filters.items())
            choose = "SET default_master_connection = '{}'".format
            self._session.run(choose(self._name or ""), *changes, choose(""))
        else:
            lists = ", ".join(f"REPLICATE_{name} = ({_filter_list(name, value)})" for name, value in filters.items())
            channel = "" if self._name is None else f" FOR CHANNEL {quote(self._name)}"
            self._session.run(f"CHANGE REPLICATION FILTER {lists}{channel}")

    def ignore_provider_tables(self, patterns: Collection[str]) -> None:
        """Leave out the changes of these tables too, until the server restarts. The channel must be stopped."""
        if patterns:
            status = self.status()
            together = {*patterns, *(() if status is None else status.ignored_provider_tables)}
            self.set_filters({IGNORED_PATTERNS: ",".join(sorted(together))})

    def start(self, until: MariadbState | None = None) -> None:
        """Start replicating; on MariaDB, up to the position `until`. Raises OperationError if a filter is left."""
        if not self._is_default and (left := self.filters()):
            raise OperationError(
                f"cannot turn off the filter replicate_{', replicate_'.join(left).lower()} on {self._session.address}",
                Reason.SETTINGS,
                advice="Restart the server without replication filters",
            )
        if self._session.dialect.may_skip_cascades:  # the server may have just restarted, as after a clone
            self._session.run(LOAD_CASCADES, timeout=STOP_TIMEOUT)
        end = "" if until is None else f"UNTIL master_gtid_pos = '{until}'"
        self._session.run(self._session.dialect.start_replica(self._name, end))

    def start_receiver(self) -> None:
        self._session.run(self._session.dialect.start_replica(self._name, "IO_THREAD"))

    def stop(self) -> None:
        if self.status() is not None:
            self._session.run(self._session.dialect.stop_replica(self._name), timeout=STOP_TIMEOUT)

    def remove(self) -> None:
        """Stop and delete the channel, with its relay logs and temporary tables."""
        if self.status() is not None:
            self.stop()
            self.reset()

    def reset(self) -> None:
        """Delete the channel, which must exist and be stopped."""
        self._session.run(self._session.dialect.delete_channel(self._name))

    def has_temporary_tables(self) -> bool:
        return any(int(count) for count in read_status(self._session, ["replica_open_temp_tables"]).values())

    def _is_own(self, channel: ChannelStatus) -> bool:
        return not channel.name if self._is_default else channel.user == NAME


def remove_channels(session: DbaSession) -> None:
    """Stop and delete all of a server's channels. Raises ServerError."""
    dialect = session.dialect
    deletions = [dialect.delete_channel()]
    if dialect.is_mariadb:  # it deletes one channel at a time
        deletions += [dialect.delete_channel(one.name) for one in read_channels(session) if one.name]
    session.run(f"STOP {dialect.all_channels}", *deletions, timeout=STOP_TIMEOUT)


def channel_users(session: DbaSession, source: str) -> list[str]:
    """Return the users of the channels that have connected to this `ChannelStatus.source`. Raises ServerError."""
    return [one.user for one in read_channels(session) if one.source.name == source]


def configured_filters(session: DbaSession, variables: Mapping[str, str]) -> list[str]:
    """Return the names of the filters that a new default channel would get, but for a provider's tables."""
    if session.dialect.is_mariadb:
        names = (f"replicate_{kind.lower()}" for kind in TABLE_FILTERS)
        return [name for name in names if variables.get(name) and not provider_patterns(name, variables[name])]
    probe = ReplicaChannel(session)
    if not session.dialect.has_channel_filters and (channels := read_channels(session)):
        # A probe would overwrite the default channel.
        return [f"replicate_{kind.lower()}" for kind in channels[0].filters if kind in TABLE_FILTERS]
    if not session.dialect.has_channel_filters or variables["performance_schema"] == "OFF":
        # Only a channel shows them, so a dry run finds none.
        probe.point_at(session.address, NAME, "", {}, by_gtid=False)  # gtid_mode may still be OFF
        filters = [f"replicate_{kind.lower()}" for kind in probe.filters()]
        probe.reset()
        return filters
    select = (
        "SELECT LOWER(FILTER_NAME), FILTER_RULE FROM performance_schema.replication_applier_{}filters "
        "WHERE FILTER_RULE <> ''"
    )
    query = f"{select.format('global_')} UNION {select.format('')} AND CHANNEL_NAME = ''"
    found = (str(name) for name, rule in session.query(query) if not provider_patterns(str(name), str(rule)))
    return list(dict.fromkeys(found))


def remove_filter_probe(session: DbaSession) -> None:
    """Delete the channel that a command has left behind if it was killed in `configured_filters`."""
    probe = ReplicaChannel(session)
    if (status := probe.status()) is not None and status.address == session.address:
        probe.remove()


def _statement_name(dialect: Dialect, *, default: bool) -> str | None:
    """Return how statements name the channel: see `Dialect.change_source`."""
    if not dialect.has_channel_filters:  # MySQL 5.7 has only the default channel, unless it keeps its state in tables
        return None
    if not default:
        return NAME
    return None if dialect.is_mariadb else ""


def _filter_list(name: str, shown: str) -> str:
    """Convert a filter from the form of SHOW REPLICA STATUS to that of CHANGE REPLICATION FILTER."""
    if name.startswith("Wild"):
        return re.sub(r"[^,]+", lambda pattern: quote(pattern[0]), shown)
    return re.sub(r"[^,.]+" if name.endswith("Table") else r"[^,()]+", lambda part: quote_name(part[0]), shown)
