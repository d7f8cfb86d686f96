"""Imitates managed services on stock servers: the administrator's privileges, the provider's tables, and its endpoint.

All of it follows the providers' documentation, and none was compared with a real service.
"""

import re
import socket
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Options, Server
from support.testbeds.fixtures import Pool
from support.testbeds.proxy import CuttingProxy

ADMIN_USER, ADMIN_PASSWORD = "admin", "provider-admin"
GLOBAL_READ_LOCK = r"FLUSH\s+(\w+\s+)?TABLES\s+WITH\s+READ\s+LOCK"
HEARTBEAT = (
    "SET SESSION binlog_format = STATEMENT",
    "INSERT INTO mysql.rds_heartbeat2 (id, value) VALUES (1, 1700000000000) ON DUPLICATE KEY UPDATE value = value + 1",
)
"""The statements with which root logs a heartbeat as RDS does: as a statement, whatever the binlog's format."""

_ORDINARY = (
    "SELECT, INSERT, UPDATE, DELETE, CREATE, DROP, RELOAD, PROCESS, REFERENCES, INDEX, ALTER, SHOW DATABASES, "
    "CREATE TEMPORARY TABLES, LOCK TABLES, EXECUTE, REPLICATION SLAVE, REPLICATION CLIENT, CREATE VIEW, SHOW VIEW, "
    "CREATE ROUTINE, ALTER ROUTINE, CREATE USER, EVENT, TRIGGER"
)
_WRITING = "INSERT, UPDATE, DELETE, CREATE, DROP, INDEX, ALTER, CREATE VIEW, CREATE ROUTINE, ALTER ROUTINE, TRIGGER"
_OF_RDS_ROLE = ("CREATE ROLE", "DROP ROLE", "APPLICATION_PASSWORD_ADMIN", "ROLE_ADMIN", "XA_RECOVER_ADMIN")
_RDS_TABLES = (
    "CREATE TABLE mysql.rds_heartbeat2 (id INT PRIMARY KEY, value BIGINT)",
    "CREATE TABLE mysql.rds_sysinfo (name VARCHAR(255), value VARCHAR(255))",
    "CREATE TABLE mysql.rds_configuration (name VARCHAR(100) PRIMARY KEY, value VARCHAR(100), description TEXT)",
    "INSERT INTO mysql.rds_configuration VALUES ('binlog retention hours', NULL, '')",
    (
        "CREATE PROCEDURE mysql.rds_set_configuration(setting VARCHAR(100), hours INT) "
        "UPDATE mysql.rds_configuration SET value = hours WHERE name = setting"
    ),
)
_DENIED = b"SIGNAL SQLSTATE '28000' SET MYSQL_ERRNO = 1045, MESSAGE_TEXT = 'Access denied for user ''admin''@''%'''"
_QUERY = b"\0\3"  # the first packet of a command, and COM_QUERY


@dataclass(frozen=True)
class Service:
    """The ways in which a managed service differs from a stock server."""

    name: str
    variables: Mapping[str, str]  # by which it is recognized
    privileges: tuple[str, ...] = ()  # of the administrator on MySQL 8, beyond the ordinary ones
    role: str = ""  # through which the administrator has them all
    tables: tuple[str, ...] = ()
    options: Options = field(default_factory=dict)  # on MySQL 8
    has_read_only_schema: bool = False
    refuses: str = ""


_RDS_HOME = {"basedir": "/rdsdbbin/mysql/"}
OLD_RDS = Service("old-rds", _RDS_HOME, tables=_RDS_TABLES, refuses=GLOBAL_READ_LOCK)
"""RDS for MySQL before 8.0.36, and RDS for MariaDB."""
RDS = Service("rds", _RDS_HOME, _OF_RDS_ROLE, "rds_superuser_role", _RDS_TABLES, refuses=GLOBAL_READ_LOCK)
AURORA = Service(
    "aurora",
    {**_RDS_HOME, "aurora_version": "3.08.0"},
    (*_OF_RDS_ROLE, "CONNECTION_ADMIN"),
    "rds_superuser_role",
    _RDS_TABLES,
    refuses=GLOBAL_READ_LOCK,
)
CLOUD_SQL = Service(
    "cloud-sql",
    {"cloudsql_iam_authentication": "OFF"},
    ("ROLE_ADMIN", "XA_RECOVER_ADMIN"),
    "cloudsqlsuperuser",
    ("CREATE TABLE mysql.heartbeat (id INT PRIMARY KEY, master_time DATETIME(6))",),
    {"partial-revokes": "ON"},
    has_read_only_schema=True,
)
AZURE = Service(
    "azure",
    {"azure_server_name": "orders"},
    ("REPLICATION_APPLIER", "ROLE_ADMIN", "SESSION_VARIABLES_ADMIN", "SHOW_ROUTINE", "XA_RECOVER_ADMIN"),
    options={"partial-revokes": "ON", "binlog-expire-logs-seconds": 0},
    has_read_only_schema=True,
)


class Endpoint(CuttingProxy):
    """A provider's address for a server. Set `target_port` to move it, which affects only new connections.

    Without TLS and compression, SQL that matches `refuses` fails with error 1045, and SHOW GLOBAL VARIABLES WHERE …
    also finds `variables`.
    """

    def __init__(
        self, target_port: int, refuses: str = "", variables: Mapping[str, str] | None = None, host: str = "127.0.0.1"
    ) -> None:
        self.host = host
        self.refuses, self.variables = refuses, variables or {}
        self.variables_table = "performance_schema.global_variables"
        super().__init__(target_port, host)

    @property
    def address(self) -> str:
        return f"{self.host}:{self.port}"

    def _send_upward(self, client: socket.socket, server: socket.socket) -> None:
        with suppress(OSError):
            while data := client.recv(1 << 16):
                if data[3:5] == _QUERY and int.from_bytes(data[:3], "little") == len(data) - 4:
                    payload = self._rewritten(data[4:])
                    data = len(payload).to_bytes(3, "little") + b"\0" + payload
                server.sendall(data)
        with suppress(OSError):
            server.shutdown(socket.SHUT_RDWR)

    def _rewritten(self, payload: bytes) -> bytes:
        if self.refuses:
            payload = re.sub(self.refuses.encode(), _DENIED, payload, flags=re.IGNORECASE)
        if not self.variables or not any(f"'{name}'".encode() in payload for name in self.variables):
            return payload
        names = ", ".join(f"'{name}'" for name in self.variables)
        own = "".join(f" UNION ALL SELECT '{name}', '{value}'" for name, value in self.variables.items())
        query = (
            f"SELECT * FROM (SELECT LOWER(VARIABLE_NAME) AS Variable_name, VARIABLE_VALUE AS Value FROM "
            f"{self.variables_table} WHERE VARIABLE_NAME NOT IN ({names}){own}) AS variables WHERE"
        )
        return payload.replace(b"SHOW GLOBAL VARIABLES WHERE", query.encode())


def start_service(
    pool: Pool, release: str, service: Service, options: Options | None = None, host: str = "127.0.0.1"
) -> tuple[Server, Endpoint]:
    """Start a server as the service would, and its endpoint. It has no TLS, so that the endpoint sees the SQL. root
    stands for the provider's own account.
    """
    own: Options = {"skip-ssl": None} if release.startswith(("mariadb", "mysql-5")) else {"tls-version": ""}
    server = pool.server(release, {**own, **service.options, **(options or {})})
    imitate(server, service)
    endpoint = Endpoint(server.port, service.refuses, service.variables, host)
    if server.flavor is Flavor.MARIADB:
        endpoint.variables_table = "information_schema.GLOBAL_VARIABLES"
    return server, pool.add_proxy(endpoint)


def imitate(server: Server, service: Service) -> None:
    """Give a server the administrator's account and the provider's tables, outside its binlog."""
    holder = service.role or ADMIN_USER
    privileges = ("SLAVE MONITOR",) if server.flavor is Flavor.MARIADB else service.privileges
    statements = [f"CREATE USER {ADMIN_USER} IDENTIFIED BY '{ADMIN_PASSWORD}'", *service.tables]
    if service.role:
        statements += [f"CREATE ROLE {holder}", f"GRANT {holder} TO {ADMIN_USER}"]
        statements.append(f"SET DEFAULT ROLE {holder} TO {ADMIN_USER}")
    statements.append(f"GRANT {', '.join((_ORDINARY, *privileges))} ON *.* TO {holder} WITH GRANT OPTION")
    if service.has_read_only_schema:
        statements.append(f"REVOKE {_WRITING} ON mysql.* FROM {holder}")
    server.sql("SET sql_log_bin = 0", *statements)


def admin_option_file(directory: Path) -> Path:
    """Write the administrator's option file, and return its path."""
    path = directory / "admin.cnf"
    path.write_text(f"[client]\nuser = {ADMIN_USER}\npassword = {ADMIN_PASSWORD}\n")
    return path
