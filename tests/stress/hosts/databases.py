"""MySQL or MariaDB as a systemd service on a test host, as it is before Kingbus comes."""

from contextlib import closing
from dataclasses import dataclass

import pymysql

from kingbus_node.binlog.constants import Flavor
from stress.hosts.machines import Disk, Host

ADMINISTRATOR, APPLICATION = "dba", "app"
"""Accounts. Each has its name as its password."""
TABLE = "shop.orders"
MYSQL_HOME, DATA = "/opt/mysql", "/var/lib/mysql"

_APT = "DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-download --no-install-recommends"
INSTALL_CLIENT = {
    Flavor.MYSQL: f"ln -s {MYSQL_HOME}/bin/mysql /usr/local/bin",
    Flavor.MARIADB: f"{_APT} mariadb-client",
}
_OPTION_FILE = {Flavor.MYSQL: "/etc/my.cnf", Flavor.MARIADB: "/etc/mysql/mariadb.conf.d/99-local.cnf"}
_MYSQL_OPTIONS = f"""[mysqld]
user = mysql
basedir = {MYSQL_HOME}
datadir = {DATA}
lc_messages_dir = {MYSQL_HOME}/share/mysql
character_set_server = utf8mb4
innodb_redo_log_capacity = 32M
loose_mysqlx = OFF
"""
# MYSQLD_PARENT_PID tells mysqld that something restarts it, which a clone needs.
_MYSQL_UNIT = f"""[Service]
Type=notify
User=mysql
Environment=MYSQLD_PARENT_PID=1
ExecStart={MYSQL_HOME}/bin/mysqld
Restart=on-failure
TimeoutSec=infinity
LimitNOFILE=10000
[Install]
WantedBy=multi-user.target
"""
_EMPTY_DATA = "/root/empty-data"


def connect(address: str, user: str, timeout: float = 120) -> pymysql.Connection:
    """Log in. `timeout` is for statements: a silent server or proxy gets only 3 s for its greeting."""
    connection = pymysql.connect(
        host=address, user=user, password=user, autocommit=True, ssl_disabled=True, connect_timeout=3, read_timeout=3
    )
    connection._read_timeout = timeout
    return connection


@dataclass(frozen=True)
class Database:
    host: Host
    disk: Disk
    flavor: Flavor

    @property
    def name(self) -> str:
        return f"{self.host.name}:3306"

    @property
    def unit(self) -> str:
        return f"{self.flavor.value}.service"

    def install(self) -> None:
        """Start a server that has only an administrator, and keep a copy of its files for `lose_data`."""
        if self.flavor is Flavor.MYSQL:
            self.add_options(_MYSQL_OPTIONS)
            self.host.run(f"cat > /etc/systemd/system/{self.unit}", stdin=_MYSQL_UNIT)
            self.host.run(f"""
                {INSTALL_CLIENT[self.flavor]}
                useradd --system mysql
                chown mysql: {DATA}
                {MYSQL_HOME}/bin/mysqld --initialize-insecure
                systemctl enable --now {self.unit}""")
        else:
            self.host.run(f"{_APT} mariadb-server", timeout=900)
            self.add_options("[mysqld]\nbind_address = 0.0.0.0\n")
        self.host.run(
            "mysql",
            stdin=f"""SET sql_log_bin = 0;
                CREATE USER {ADMINISTRATOR} IDENTIFIED BY '{ADMINISTRATOR}';
                GRANT ALL ON *.* TO {ADMINISTRATOR} WITH GRANT OPTION""",
        )
        self.host.run(f"""
            systemctl stop {self.unit}
            cp -a {DATA} {_EMPTY_DATA}
            rm -f {_EMPTY_DATA}/auto.cnf {_EMPTY_DATA}/*.pem
            systemctl start {self.unit}""")

    def add_options(self, lines: str) -> None:
        self.host.run(f"cat >> {_OPTION_FILE[self.flavor]}", stdin=lines)

    def create_application(self) -> None:
        self.sql(
            "CREATE DATABASE shop",
            f"CREATE TABLE {TABLE} (id BIGINT PRIMARY KEY, note LONGTEXT)",
            f"CREATE USER {APPLICATION} IDENTIFIED BY '{APPLICATION}'",
            f"GRANT ALL ON shop.* TO {APPLICATION}",
        )

    def sql(self, *statements: str) -> list[tuple[object, ...]]:
        """Run statements as the administrator, and return the rows of the last."""
        with closing(connect(self.host.address, ADMINISTRATOR)) as connection, connection.cursor() as cursor:
            for statement in statements:
                cursor.execute(statement)
            return list(cursor.fetchall())

    def crash(self) -> None:
        """Kill the server. systemd starts it again."""
        self.host.run(f"systemctl kill --kill-whom=main --signal=KILL {self.unit}")

    def kill(self) -> None:
        """Kill the server and keep it down. On Debian, a connection to MariaDB's socket unit would start it again."""
        if self.flavor is Flavor.MARIADB:
            self.host.run("systemctl stop mariadb.socket")
        self.host.run(f"""
            systemctl kill --kill-whom=main --signal=KILL {self.unit}
            systemctl stop {self.unit}""")

    def lose_data(self) -> None:
        """Kill the server, and start an empty one with a new UUID and new keys in its place."""
        self.kill()
        self.host.run(f"""
            find {DATA} -mindepth 1 -delete
            cp -aT {_EMPTY_DATA} {DATA}
            systemctl start {self.unit}""")
