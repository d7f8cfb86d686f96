"""Draws other values for a server's global variables. It uses nothing that Kingbus knows about them."""

import fnmatch
import random
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress

import pymysql

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Server

_LEFT_OUT = {
    "replication, which the test bed needs as it is": """
        server_id binlog_* max_binlog_* expire_logs_days gtid_* enforce_gtid_consistency sql_log_bin *slave* *replica*
        rpl_* relay_* wsrep_* group_replication_* sync_binlog innodb_flush_log_at_trx_commit
    """,
    "the server's role": "*read_only offline_mode event_scheduler",
    "logins": "require_secure_transport max_connections max_connect_errors ssl_* tls_*",
    "actions, and the sizes of files and pools": """
        *_now *_abort innodb_max_purge_lag_wait innodb_buffer_pool_size* innodb_log_file_size innodb_redo_log_capacity
    """,
    "encryption, for which there are no keys": "*encrypt_* *_encrypt default_table_encryption",
}
_LOWEST = {
    "*timeout*": 600,
    "max_*_time": 5000,
    "max_user_connections": 50,
    "*connection_memory_limit": 1 << 26,
    "max_session_mem_used": 1 << 26,
    "sql_select_limit": 1,
    "max_allowed_packet": 1 << 16,
    "max_join_size": 100_000,
}
"""Below these, the answers would depend on the machine's load, or the test bed's or the nodes' queries would fail."""
_ENGINES = ("InnoDB", "MyISAM", "MEMORY", "Aria")
_TEXTS = {
    "time_zone": ("+02:00", "-09:30", "+13:00"),
    "*storage_engine": _ENGINES,
    "init_connect": ("SET @greeting = 'it''s \\\\ here'", "SET NAMES latin1; SET @greeting = 2"),
    "ft_boolean_syntax": ('- +><()~*:""&|',),
    "innodb_ft_*_stopword_table": ("shop/stopwords",),
    "mandatory_roles": ("auditor",),
    "system_versioning_asof": ("2001-01-01 00:00:00",),
}
"""Values for the variables that take only text, for which no server lists any."""
_NUMBER = re.compile(r"\d+(\.\d+)?")
_ATTEMPTS = 8
_ALL_ROWS = f"SET SESSION sql_select_limit = {2**64 - 1}, sql_big_selects = 1, sql_mode = ''"


def _look_up[T](table: Mapping[str, T], name: str) -> T | None:
    return next((value for pattern, value in table.items() if fnmatch.fnmatch(name, pattern)), None)


def read_values(server: Server) -> dict[str, str]:
    return dict(server.sql(_ALL_ROWS, "SHOW GLOBAL VARIABLES"))


class Variables:
    """The variables of a release, with the values that `server` has now."""

    def __init__(self, server: Server) -> None:
        self._values = read_values(server)
        patterns = " ".join(_LEFT_OUT.values()).split()
        self.names = sorted(name for name in self._values if not any(fnmatch.fnmatch(name, one) for one in patterns))
        self._collations = [
            number for (number,) in server.sql("SELECT ID FROM information_schema.COLLATIONS") if number
        ]
        self._collations.sort()
        if server.flavor is Flavor.MARIADB:
            columns = "LOWER(VARIABLE_NAME), NUMERIC_MIN_VALUE, NUMERIC_MAX_VALUE"
            rows = server.sql(f"SELECT {columns} FROM information_schema.SYSTEM_VARIABLES")
        else:
            rows = server.sql("SELECT VARIABLE_NAME, MIN_VALUE, MAX_VALUE FROM performance_schema.variables_info")
        self._ranges = {name: (int(float(low)), int(float(high))) for name, low, high in rows if high and float(high)}

    def change(self, server: Server, name: str, rng: random.Random) -> str | None:
        """Give a variable another value, and return that. Return None if the server takes none."""
        read = f"SELECT CAST(@@GLOBAL.{name} AS CHAR)"
        with suppress(pymysql.MySQLError):  # it is listed, but has no global value
            before = server.sql(_ALL_ROWS, read)
            for value in [self._draw_value(name, rng) for _ in range(_ATTEMPTS)]:
                with suppress(pymysql.MySQLError):
                    if (after := server.sql(_ALL_ROWS, f"SET GLOBAL {name} = {value}", read)) != before:
                        return after[0][0]
        return None

    def _draw_value(self, name: str, rng: random.Random) -> str:
        """Return a literal. A variable with named values also takes their number, or a set of them as bits."""
        value = self._values[name]
        if texts := _look_up(_TEXTS, name):
            return _quote(rng.choice(texts))
        if value in ("ON", "OFF"):
            return str(rng.randrange(3))
        if name.startswith(("character_set_", "collation_", "default_collation_")):
            return str(rng.choice([45, rng.choice(self._collations)]))
        if _NUMBER.fullmatch(value) and name in self._ranges:
            low, high = self._ranges[name]
            low = min(high, max(low, _look_up(_LOWEST, name) or 0))
            # Sizes are allocated, so none grows much. Small values are likelier, since they show in the answers.
            span = min(high - low, max(2 * int(float(value)), 30), 1 << rng.choice((3, 6, 10, 27)))
            return str(low + rng.randint(0, span))
        if "," in value:
            return str(sum(1 << bit for bit in rng.sample(range(rng.choice((4, 35))), 3)))
        return str(rng.randrange(rng.choice((4, 20))))

    def reset(self, server: Server, names: Iterable[str]) -> None:
        """Give these variables their first values again, also for the server's next start."""
        for name in sorted(names):  # a character set comes before its collation
            first = self._values[name]
            literal = first if _NUMBER.fullmatch(first) else _quote(first)
            try:
                server.sql(_ALL_ROWS, f"SET GLOBAL {name} = {literal}")
            except pymysql.MySQLError:  # it is shown as '', but is NULL
                server.sql(f"SET GLOBAL {name} = DEFAULT")
            if server.flavor is Flavor.MYSQL:
                server.sql(f"RESET PERSIST IF EXISTS {name}")


def _quote(text: str) -> str:
    return "'" + text.replace("\\", "\\\\").replace("'", "''") + "'"
