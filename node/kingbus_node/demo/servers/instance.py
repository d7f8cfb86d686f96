"""A throwaway MySQL or MariaDB server, with its own data directory and loopback port.

The data directory is copied from a template that is initialised once per release, so a start takes about a second.
Every server has a passwordless `root` and the REPLICATION_USER, and listens only on 127.0.0.1.

The defaults favour low memory use and speed. Commits are not fsynced, so they survive a crash of the process but not
of the host. Any option can be overridden.
"""

import hashlib
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Self

import pymysql
from pymysql.connections import Connection
from pymysql.cursors import Cursor

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.child import Child
from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.servers.releases import ServerBinaries, locked

REPLICATION_USER = "repl"
REPLICATION_PASSWORD = "replication"

Options = Mapping[str, str | int | None]
"""Server options by name without the leading dashes; None for one without a value."""

Value = str | bytes | int | float | None
Row = tuple[Value, ...]

_STOP_SECONDS = 60.0
_TAIL_BYTES = 8_000

_COMMON: Options = {
    "bind-address": "127.0.0.1",
    "log-bin": "binlog",
    "skip-name-resolve": None,
    "performance-schema": "OFF",
    "max-allowed-packet": "1G",
    "max-connections": 100,
    "table-open-cache": 200,
    "innodb-buffer-pool-size": "64M",
    "innodb-flush-log-at-trx-commit": 2,
    "innodb-use-native-aio": "OFF",
    "sync-binlog": 0,
    "report-host": "127.0.0.1",
}
_BY_FLAVOR: Mapping[Flavor, Options] = {
    Flavor.MYSQL: {
        "gtid-mode": "ON",
        "enforce-gtid-consistency": "ON",
        "mysqlx": "OFF",
        "secure-file-priv": "NULL",
        "log-error-verbosity": 3,
        "innodb-redo-log-capacity": "128M",
    },
    Flavor.MARIADB: {
        "binlog-format": "ROW",
        "log-slave-updates": None,
        "log-warnings": 3,
        "innodb-log-file-size": "32M",
    },
}
_MYSQL_5: Options = {
    "gtid-mode": "ON",
    "enforce-gtid-consistency": "ON",
    "binlog-format": "ROW",
    "log-slave-updates": None,
    "innodb-log-file-size": "32M",
}
"""The options for MySQL 5, used instead of `_BY_FLAVOR`."""

_MYSQL_USERS = f"""\
CREATE USER root@'127.0.0.1' IDENTIFIED BY '';
GRANT ALL ON *.* TO root@'127.0.0.1' WITH GRANT OPTION;
CREATE USER {REPLICATION_USER}@'%' IDENTIFIED BY '{REPLICATION_PASSWORD}';
GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO {REPLICATION_USER}@'%';
"""
_MARIADB_USERS = f"""\
FLUSH PRIVILEGES;
DELETE FROM global_priv WHERE user <> 'mariadb.sys';
FLUSH PRIVILEGES;
CREATE USER root@'127.0.0.1' IDENTIFIED BY '';
GRANT ALL ON *.* TO root@'127.0.0.1' WITH GRANT OPTION;
CREATE USER {REPLICATION_USER}@'%' IDENTIFIED BY '{REPLICATION_PASSWORD}';
GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO {REPLICATION_USER}@'%';
"""


class ServerFailed(Exception):
    """A server that failed to start or stop. The message includes the end of its error log."""


def text(value: Value) -> str:
    """Convert a value from a query result to a string; NULL becomes ''."""
    return value.decode() if isinstance(value, bytes) else "" if value is None else str(value)


class Server(Child):
    """A server process and its directory."""

    failure = ServerFailed

    def __init__(
        self,
        binaries: ServerBinaries,
        directory: Path,
        *,
        server_id: int,
        port: int | None = None,
        options: Options | None = None,
    ) -> None:
        """`directory` need not exist; `options` are added to, or replace, the default ones."""
        super().__init__(directory / "error.log")
        self.binaries = binaries
        self.directory = directory
        self.server_id = server_id
        self._reserved: ReservedPort | None = None
        if port is None:
            self._reserved = ReservedPort()
            port = self._reserved.number
        self.port = port
        self.options = dict(options or {})
        self.environment: Mapping[str, str] = {}
        """Variables that are added to the server's environment."""

    def __repr__(self) -> str:
        return f"<{self.binaries.release.name} server_id={self.server_id} port={self.port} {self.directory}>"

    @property
    def flavor(self) -> Flavor:
        return self.binaries.flavor

    @property
    def data(self) -> Path:
        """The data directory; binary logs are here too."""
        return self.directory / "data"

    @property
    def public_key(self) -> Path | None:
        """The RSA public key for caching_sha2_password; None for MariaDB and MySQL 5, which do not use it."""
        has_key = self.flavor is Flavor.MYSQL and not self.binaries.release.is_mysql_5
        return self.data / "public_key.pem" if has_key else None

    def start(self, timeout: float = 90.0) -> Self:
        """Start the server and wait until it answers queries. Raises ServerFailed if it exits instead."""
        if self.running:
            return self
        if not self.data.is_dir():
            _copy_tree(data_template(self.binaries), self.data)
        # MySQL's applier creates and deletes this file when it starts. After a kill in between, it cannot start again.
        for file in self.directory.glob("SQL_LOAD-*"):
            if not file.suffix:  # those of a replicated LOAD DATA have one, and must outlast a restart
                file.unlink()
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                [self.binaries.server, *self._arguments()],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=self.directory, start_new_session=True,
                env={**os.environ, **self.environment},
            )  # fmt: skip
        return self._await_start(self._responds, timeout)

    def run(self, *options: str) -> str:
        """Run the stopped server with options that make it exit by itself, and return its output."""
        return subprocess.run(
            [self.binaries.server, *self._arguments(), *options], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT, cwd=self.directory, text=True, errors="replace", check=True, timeout=300,
        ).stdout  # fmt: skip

    def _arguments(self) -> list[str]:
        specific: Options = {
            "datadir": str(self.data),
            "socket": "server.sock",  # relative to the data directory: socket paths are limited to 107 bytes
            "pid-file": str(self.directory / "pid"),
            "port": self.port,
            "report-port": self.port,
            "server-id": self.server_id,
            "tmpdir": str(self.directory),
        }
        if os.geteuid() == 0:
            specific = {**specific, "user": "root"}
        file = self.directory / "my.cnf"  # with --no-defaults, MySQL would ignore SET PERSIST after a restart
        if not file.exists():  # any setting will do: it shows Kingbus that the server reads option files
            file.write_text("[mysqld]\nmax-connect-errors = 100\n")
        defaults = _MYSQL_5 if self.binaries.release.is_mysql_5 else _BY_FLAVOR[self.flavor]
        return [f"--defaults-file={file}", *_option_list({**_COMMON, **defaults, **specific, **self.options})]

    def _responds(self) -> bool:
        self.check()
        try:
            return self.value("SELECT 1") == 1
        except pymysql.err.OperationalError:
            return False

    def stop(self) -> None:
        """Shut down cleanly. After a minute, kill the server and raise ServerFailed."""
        if self.running and self.flavor is Flavor.MYSQL:
            with suppress(pymysql.err.MySQLError):
                self._stop_event_scheduler()
        self._end(_STOP_SECONDS, signal.SIGTERM)

    def _stop_event_scheduler(self) -> None:
        """Spare MySQL 8 a shutdown of 2 to 10 s, in which it waits for its event scheduler and that thread spins.

        A semi-sync source is left alone: its cluster would record the setting, and what it does meanwhile matters.
        """
        if not self.sql("SHOW GLOBAL VARIABLES WHERE Variable_name LIKE 'rpl_semi_sync_%_enabled' AND Value = 'ON'"):
            self.sql("SET GLOBAL event_scheduler = OFF")

    def connect(self, *, user: str = "root", password: str = "", database: str | None = None) -> Connection[Cursor]:
        """Open a connection with autocommit on. The caller closes it."""
        return connect(self.port, user=user, password=password, database=database)

    def sql(self, *statements: str) -> list[Row]:
        """Run the statements on a new connection, and return the rows of the last one."""
        rows: Sequence[Row] = ()
        with closing(self.connect()) as connection, connection.cursor() as cursor:
            for statement in statements:
                cursor.execute(statement)
                rows = cursor.fetchall()
        return list(rows)

    def value(self, statement: str) -> Value:
        """Return the first column of the first row, or None if there are no rows."""
        rows = self.sql(statement)
        return rows[0][0] if rows else None

    def table(self, *statements: str) -> list[dict[str, Value]]:
        """Like `sql`, but return the rows as dictionaries keyed by column name."""
        with closing(self.connect()) as connection, connection.cursor() as cursor:
            for statement in statements:
                cursor.execute(statement)
            names = [column[0] for column in cursor.description or ()]
            return [dict(zip(names, row, strict=True)) for row in cursor.fetchall()]

    def binary_logs(self) -> list[str]:
        """Return the names of the binary logs, oldest first."""
        return [str(row[0]) for row in self.sql("SHOW BINARY LOGS")]


def connect(
    port: int, *, user: str, password: str, database: str | None = None, host: str = "127.0.0.1"
) -> Connection[Cursor]:
    """Open a connection without TLS and with autocommit on. The caller closes it."""
    return pymysql.connect(
        host=host, port=port, user=user, password=password, database=database, autocommit=True,
        charset="utf8mb4", connect_timeout=10, read_timeout=300, write_timeout=300, ssl_disabled=True,
    )  # fmt: skip


def _option_list(options: Options) -> list[str]:
    return [f"--{name}" if value is None else f"--{name}={value}" for name, value in options.items()]


def data_template(binaries: ServerBinaries) -> Path:
    """Return the initialised data directory that new servers copy, creating it on first use."""
    recipe = repr((binaries.version, _COMMON, _BY_FLAVOR, _MYSQL_USERS, _MARIADB_USERS)).encode()
    template = binaries.directory / f"template-{hashlib.sha256(recipe).hexdigest()[:12]}"
    with locked(binaries.directory / "template.lock"):
        if not template.is_dir():
            with tempfile.TemporaryDirectory(dir=binaries.directory, prefix="initialising-") as work:
                data = Path(work) / "data"
                initialise = _initialise_mysql if binaries.flavor is Flavor.MYSQL else _initialise_mariadb
                initialise(binaries, Path(work), data)
                for leftover in ("auto.cnf", "binlog.index"):  # auto.cnf: each instance must generate its own UUID
                    (data / leftover).unlink(missing_ok=True)
                _copy_tree(data, template)  # later copies skip its holes
    return template


def _initialise_mysql(binaries: ServerBinaries, work: Path, data: Path) -> None:
    init_file = work / "users.sql"
    init_file.write_text(_MYSQL_USERS)
    options: Options = {"innodb-redo-log-capacity": "8M", "skip-log-bin": None}
    if binaries.release.is_mysql_5:
        options = {"innodb-log-file-size": _MYSQL_5["innodb-log-file-size"]}
        init_file.write_text(f"FLUSH PRIVILEGES;\n{_MYSQL_USERS}")  # 5.7 initialises without the grant tables
    options = {**options, "init-file": str(init_file)}
    _initialise(binaries, work, data, ["--initialize-insecure", *_option_list(options)], b"")


def _initialise_mariadb(binaries: ServerBinaries, work: Path, data: Path) -> None:
    directory = binaries.bootstrap_sql
    if directory is None:
        raise ServerFailed(
            f"{binaries.release.name}: cannot initialise a data directory: mysql_system_tables.sql was not found"
        )
    (data / "mysql").mkdir(parents=True)
    parts = ["CREATE DATABASE IF NOT EXISTS mysql;\nUSE mysql;\n"]
    for name in ("system_tables", "performance_tables", "system_tables_data"):
        file = next(path for prefix in ("mariadb", "mysql") if (path := directory / f"{prefix}_{name}.sql").is_file())
        parts.append(file.read_text())
    parts.append(_MARIADB_USERS)
    size = str(_BY_FLAVOR[Flavor.MARIADB]["innodb-log-file-size"])
    _initialise(binaries, work, data, ["--bootstrap", f"--innodb-log-file-size={size}"], "\n".join(parts).encode())


def _initialise(binaries: ServerBinaries, work: Path, data: Path, arguments: Sequence[str], stdin: bytes) -> None:
    user = ["--user=root"] if os.geteuid() == 0 else []
    done = subprocess.run(
        [binaries.server, "--no-defaults", f"--datadir={data}", f"--tmpdir={work}", *user, *arguments], input=stdin,
        stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False, timeout=300,
    )  # fmt: skip
    if done.returncode != 0:
        output = done.stdout.decode(errors="replace")[-_TAIL_BYTES:]
        raise ServerFailed(
            f"{binaries.release.name}: initialising a data directory failed with exit code {done.returncode}:\n{output}"
        )


def _copy_tree(source: Path, target: Path) -> None:
    """Copy a data directory as sparse files, since most of it is zeros."""
    target.parent.mkdir(parents=True, exist_ok=True)
    partial = target.with_name(target.name + ".partial")
    shutil.rmtree(partial, ignore_errors=True)
    done = subprocess.run(["cp", "-a", "--sparse=always", source, partial], capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise ServerFailed(f"cannot copy a data directory: {done.stderr.strip()}")
    partial.rename(target)
