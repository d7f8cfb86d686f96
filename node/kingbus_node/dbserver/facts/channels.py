"""A server's replication channels, with their state, options and filters."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.dialect import Dialect, Options
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.dbserver.facts.worker_errors import read_first_error
from kingbus_node.dbserver.provider_objects import provider_patterns
from kingbus_node.dbserver.queries import Queries
from kingbus_node.util.addresses import Address
from kingbus_node.util.server_text import cut_applier_error, cut_receiver_error

PROBE_CHANNEL: Final = "kingbus_probe"
"""The temporary channel with which Kingbus tests whether one MySQL server reaches another."""
CONNECTION_ERRORS: Final = (2002, 2003, 2005, 2013)
"""CR_CONNECTION_ERROR and related errors: the server is unreachable."""
LOGIN_ERRORS: Final = (1045, 2061, 3159)
"""Access denied, no key for the password, TLS required. Every node would refuse the login in the same way."""
ENDLESS_RETRIES: Final = 1_000_000_000
"""A RETRY_COUNT that a MySQL replica never reaches. 0 is endless only while it cannot connect: with 0, the receiver
stops without an error once two connections in a row have ended before their first event.
"""
TABLE_FILTERS: Final = (
    *("Do_DB", "Ignore_DB", "Do_Table", "Ignore_Table"),
    *("Wild_Do_Table", "Wild_Ignore_Table", "Rewrite_DB"),
)
"""The filters that go by names. A new channel gets them from the server's options."""
_FILTER_PREFIX: Final = "Replicate_"
"""Begins the name of every column that shows a filter, also of one that a later server version adds."""

_TLS_FILES: Final = {
    "SSL_CA": "Master_SSL_CA_File",
    "SSL_CAPATH": "Master_SSL_CA_Path",
    "SSL_CERT": "Master_SSL_Cert",
    "SSL_KEY": "Master_SSL_Key",
    "SSL_CIPHER": "Master_SSL_Cipher",
}
_NUMBERS: Final = {"CONNECT_RETRY": "Connect_Retry", "SSL_VERIFY_SERVER_CERT": "Master_SSL_Verify_Server_Cert"}


class _OptionColumns(NamedTuple):
    """The column of each option: in SHOW REPLICA STATUS, or in upper case, in replication_connection_configuration."""

    text: Mapping[str, str]
    numbers: Mapping[str, str]


_MARIADB_OPTIONS: Final = _OptionColumns(_TLS_FILES, {**_NUMBERS, "HEARTBEAT_PERIOD": "Slave_heartbeat_period"})
_MYSQL_OPTIONS: Final = _OptionColumns(
    {
        **_TLS_FILES,
        "SSL_CRL": "Master_SSL_Crl",
        "SSL_CRLPATH": "Master_SSL_Crlpath",
        "TLS_VERSION": "Master_TLS_Version",
        "PUBLIC_KEY_PATH": "Master_public_key_path",
        "BIND": "Master_Bind",
        "COMPRESSION_ALGORITHMS": "COMPRESSION_ALGORITHM",
    },
    {
        "CONNECT_RETRY": "Connect_Retry",
        "RETRY_COUNT": "Master_Retry_Count",
        "SSL_VERIFY_SERVER_CERT": "Master_SSL_Verify_Server_Cert",
        "CONNECTION_AUTO_FAILOVER": "SOURCE_CONNECTION_AUTO_FAILOVER",
        "HEARTBEAT_PERIOD": "HEARTBEAT_INTERVAL",
        "ZSTD_COMPRESSION_LEVEL": "ZSTD_COMPRESSION_LEVEL",
    },
)


class ThreadError(NamedTuple):
    """The last error of a replication thread; 0 and '' if it has none. `text` is cut: see `util.server_text`."""

    code: int = 0
    text: str = ""


@dataclass(frozen=True, slots=True)
class ChannelStatus:
    """A row of SHOW REPLICA STATUS. `received` and `applied` are positions in the source's binlog."""

    name: str  # '' for the default channel
    address: Address
    user: str
    source: ServerIdentity  # once the receiver has connected; until then its server_id is 0
    receiving: bool  # the receiver runs
    connected: bool  # and it has a connection
    applying: bool
    is_damaged: bool = False  # MariaDB could not open its files, so it cannot start until it has been deleted
    by_gtid: bool = True
    tls: bool = False
    received: FilePosition = FilePosition("", 0)  # noqa: RUF009
    applied: FilePosition = FilePosition("", 0)  # noqa: RUF009
    receiver_error: ThreadError = ThreadError()  # noqa: RUF009
    applier_error: ThreadError = ThreadError()  # noqa: RUF009
    delay: int = 0  # seconds
    filters: Mapping[str, str] = field(default_factory=dict)  # those that are set, such as Do_DB, but not the next
    ignored_provider_tables: tuple[str, ...] = ()  # patterns, from the filters that keep out nothing else
    options: Options = field(default_factory=dict)  # how it retries, and its TLS files and the like

    @property
    def is_working(self) -> bool:
        # The receiver has a file name only once the source has accepted its position.
        return self.applying and self.connected and bool(self.received.file)

    @property
    def filter_options(self) -> list[str]:
        """The names of its filters, as options such as replicate_do_db."""
        return [f"replicate_{name.lower()}" for name in self.filters]


def read_channels(server: Queries, *, probe: bool = False) -> tuple[ChannelStatus, ...]:
    """Return the server's own channels, or with `probe` only the `PROBE_CHANNEL`."""
    channels = (_parse(server.dialect, row) for row in server.table(server.dialect.show_channels))
    return tuple(_with_first_error(server, channel) for channel in channels if (channel.name == PROBE_CHANNEL) == probe)


def _with_first_error(server: Queries, channel: ChannelStatus) -> ChannelStatus:
    first = read_first_error(server, channel.name, channel.applier_error.text)
    return channel if first is None else replace(channel, applier_error=ThreadError(*first))


def channel_options(dialect: Dialect, row: Mapping[str, str | None]) -> dict[str, str | float]:
    """Return the options that are set in a row of SHOW REPLICA STATUS or of replication_connection_configuration."""
    columns = _option_columns(dialect)
    options: dict[str, str | float] = {
        name: value for name, column in columns.text.items() if (value := row.get(column))
    }
    for name, column in columns.numbers.items():
        if value := row.get(column):
            number = float({"Yes": "1", "No": "0"}.get(value, value))
            options[name] = int(number) if number.is_integer() else number
    return options


def supported_options(dialect: Dialect, options: Options) -> Options:
    """Return those of another server's `ChannelStatus.options` that this dialect has."""
    columns = _option_columns(dialect)
    return {name: value for name, value in options.items() if name in columns.text or name in columns.numbers}


def _option_columns(dialect: Dialect) -> _OptionColumns:
    return _MARIADB_OPTIONS if dialect.is_mariadb else _MYSQL_OPTIONS


def _parse(dialect: Dialect, shown: Mapping[str, str | None]) -> ChannelStatus:
    row = {name.replace("Source", "Master").replace("Replica_", "Slave_"): value or "" for name, value in shown.items()}

    def number(column: str) -> int:
        return int(row.get(column) or 0)

    receiver_code = number("Last_IO_Errno")
    applier_code = number("Last_SQL_Errno")
    filters = {
        name.removeprefix(_FILTER_PREFIX): value
        for name, value in row.items()
        if value and name.startswith(_FILTER_PREFIX)
    }
    return ChannelStatus(
        name=row.get("Channel_Name") or row.get("Connection_name", ""),
        address=Address(row["Master_Host"], number("Master_Port")),
        user=row["Master_User"],
        source=ServerIdentity(number("Master_Server_Id"), row.get("Master_UUID", "").lower()),
        receiving=row["Slave_IO_Running"] != "No",
        connected=row["Slave_IO_Running"] == "Yes",
        applying=row["Slave_SQL_Running"] != "No",
        # No column shows the error. But even an empty relay log takes up space, and RESET SLAVE keeps that number.
        is_damaged=dialect.is_mariadb and row["Slave_SQL_Running"] == "No" and row.get("Relay_Log_Space") == "0",
        by_gtid=row.get("Auto_Position") == "1" or row.get("Using_Gtid", "No") != "No",
        tls=row.get("Master_SSL_Allowed") == "Yes",
        received=FilePosition(row["Master_Log_File"], number("Read_Master_Log_Pos")),
        applied=FilePosition(row["Relay_Master_Log_File"], number("Exec_Master_Log_Pos")),
        receiver_error=ThreadError(receiver_code, cut_receiver_error(receiver_code, row["Last_IO_Error"])),
        applier_error=ThreadError(applier_code, cut_applier_error(applier_code, row["Last_SQL_Error"])),
        delay=number("SQL_Delay"),
        filters={name: value for name, value in filters.items() if not provider_patterns(name, value)},
        ignored_provider_tables=tuple(pattern for item in filters.items() for pattern in provider_patterns(*item)),
        options=channel_options(dialect, row),
    )


def read_running_sources(server: Queries) -> list[str]:
    """Return the server_uuid of each source that the server is replicating from.

    MariaDB shows this account only whether there are any: they are given as one ''. MySQL shows none without
    REPLICATION CLIENT.
    """
    try:
        if server.dialect.is_mariadb:
            # LIKE, because the server may be a Kingbus node of an earlier release.
            return ["" for row in server.query("SHOW GLOBAL STATUS LIKE 'Slaves_running'") if row[1] != "0"]
        return [channel.source.uuid for channel in read_channels(server) if channel.connected or channel.applying]
    except QueryError, Refused:
        return []
