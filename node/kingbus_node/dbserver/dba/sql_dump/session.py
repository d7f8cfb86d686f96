"""The connection that a dump reads, and the settings under which it is read and loaded."""

from collections.abc import Mapping, Sequence
from typing import Final

from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.client.raw_result import RawResult
from kingbus_node.dbserver.dialect import LONGEST_TIMEOUT
from kingbus_node.dbserver.held_tables import HeldTables
from kingbus_node.dbserver.queries import Queries, Row

UTC: Final = "+00:00"
LOAD_SETTINGS: Final = (
    f"SET NAMES utf8mb4;\nSET time_zone = '{UTC}', sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES';\n"
)
"""The statements after which a dump's text means what it says. Each part that changes a setting ends with them."""

READ_MODE: Final = "SET SESSION sql_mode = 'ALLOW_INVALID_DATES'"  # or a CSV table with such a date reads as crashed
_TIMEOUT: Final = 86_400.0  # a scan may send nothing until it has read a whole table


def to_bytes(sql: str) -> bytes:
    """Encode text from a `DumpSession`, with the bytes in it that are not UTF-8."""
    return sql.encode(errors="surrogateescape")


class DumpSession(Queries):
    """A connection whose results no setting of the server limits or converts. Methods raise ServerError.

    In its text, surrogate escapes stand for bytes that are not UTF-8. `server_offset` is the number of minutes by which
    the server's time zone is ahead of UTC.
    """

    def __init__(self, connection: ServerConnection) -> None:
        """`connection` is from `Login.connect`, which lifts the limits on a query's rows and time."""
        self._connection = connection
        self.dialect = dialect = connection.dialect
        connection.set_timeout(_TIMEOUT)
        self.query(
            f"{READ_MODE}, character_set_results = binary, sql_quote_show_create = 1, autocommit = 1, "
            "sql_auto_is_null = 0, sql_buffer_result = 0, "
            f"group_concat_max_len = {1 << 30}, "
            f"wait_timeout = {LONGEST_TIMEOUT}, net_write_timeout = {LONGEST_TIMEOUT}, "
            f"lock_wait_timeout = {LONGEST_TIMEOUT}"
        )
        if dialect.is_mariadb:
            self.query(
                "SET SESSION idle_transaction_timeout = 0, idle_readonly_transaction_timeout = 0, "
                f"max_session_mem_used = {2**63 - 1}, max_recursive_iterations = 100000, "
                "system_versioning_asof = DEFAULT"
            )
        self.held = HeldTables(self)
        if dialect.generates_primary_keys:
            self.query("SET SESSION show_gipk_in_create_table_and_information_schema = ON")
        self.server_offset = int(self.value("SELECT TIMESTAMPDIFF(MINUTE, UTC_TIMESTAMP(), NOW())"))
        self.max_packet = int(self.value("SELECT @@max_allowed_packet"))
        self.set_time_zone(UTC)
        self.query("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ")

    def begin(self) -> None:
        """Take the snapshot, in place of any earlier one."""
        self.end()
        self.query("START TRANSACTION WITH CONSISTENT SNAPSHOT")
        self.query("SAVEPOINT no_locks")

    def end(self) -> None:
        """Give up the snapshot, with the locks that `release_tables` could not release."""
        self.query("ROLLBACK")  # at a commit, MariaDB would log the savepoint
        self.held.note_end()

    def release_tables(self) -> None:
        """Give up the metadata locks of the tables that were read, behind which DDL would stall the applications."""
        self.query("ROLLBACK TO SAVEPOINT no_locks")
        self.held.note_release()

    def set_time_zone(self, offset: str) -> None:
        self.query(f"SET SESSION time_zone = '{offset}'")

    def start(self, sql: str) -> RawResult:
        return self._connection.query_raw(to_bytes(sql))

    def query(self, sql: str) -> Sequence[Row]:
        return _read_rows(self.start(sql))

    def table(self, sql: str) -> Sequence[Mapping[str, str | None]]:
        result = self.start(sql)
        return [dict(zip(result.names, row, strict=True)) for row in _read_rows(result)]

    def texts(self, sql: str) -> list[tuple[str, ...]]:
        """Return the rows of a query, with '' for NULL."""
        return [tuple(value or "" for value in row) for row in self.query(sql)]

    def interrupt(self) -> None:
        self._connection.interrupt()

    def close(self) -> None:
        self._connection.close()


def _read_rows(result: RawResult) -> list[Row]:
    rows: list[Row] = []
    while result.next_row():
        values = (result.read_value() for _ in result.names)
        rows.append(tuple(None if value is None else value.decode(errors="surrogateescape") for value in values))
    return rows
