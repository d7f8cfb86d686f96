"""MySQL and MariaDB clients and replicas, and python-mysql-replication, log in with each plugin and TLS mode."""

from dataclasses import dataclass
from pathlib import Path

import pytest
import yaml
from pymysqlreplication import BinLogStreamReader
from pymysqlreplication.row_event import WriteRowsEvent
from support.commands import run
from support.nodes.processes import NodeProcess
from support.testbeds.chain import Chain
from support.testbeds.fixtures import Pool
from support.workloads.workload import Workload

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.releases import ServerBinaries, ensure
from kingbus_node.demo.servers.replication import Upstream, replicate, wait_caught_up
from kingbus_node.wire.auth import native_hash, sha256_crypt

PASSWORD = "replpw, with more"
SALT = bytes(range(0x30, 0x44))
STORED = b"$A$005$" + SALT + sha256_crypt(PASSWORD.encode(), SALT, 5000)
USERS: list[dict[str, object]] = [
    {"user": "both", "password": PASSWORD},
    {"user": "sha2", "password": PASSWORD, "plugins": ["caching_sha2_password"]},
    {"user": "native", "password": PASSWORD, "plugins": ["mysql_native_password"]},
    {"user": "stored_sha2", "auth_string": "0x" + STORED.hex()},
    {"user": "stored_native", "auth_string": "*" + native_hash(PASSWORD.encode()).hex().upper()},
]
SHA2 = ("both", "sha2", "stored_sha2")
NATIVE = ("both", "native", "stored_native")


@dataclass(frozen=True, slots=True)
class Setting:
    """A source with data, and a node with the accounts in `USERS`."""

    source: Server
    node: NodeProcess
    pool: Pool

    def run(self, binaries: ServerBinaries, program: str, *arguments: str) -> str:
        """Run a client and return its output without the password warning, plus the exit code if it fails."""
        command = [
            str(binaries.binlog.parent / program),
            "--no-defaults",
            "-h127.0.0.1",
            f"-P{self.node.port}",
            *arguments,
        ]
        done = run(*command, check=False)
        errors = "".join(line for line in done.stderr.splitlines(keepends=True) if "[Warning]" not in line)
        return done.stdout + errors + (f"(exit code {done.returncode})" if done.returncode else "")

    def log_in(self, binaries: ServerBinaries, user: str, *options: str, password: str = PASSWORD) -> str:
        """Log in with the command-line client and return the output of SELECT USER()."""
        program = "mysql" if binaries.flavor is Flavor.MYSQL else "mariadb"
        return self.run(binaries, program, *options, f"-u{user}", f"-p{password}", "-NBe", "SELECT USER()").strip()


def start(pool: Pool, users: Path, flavor: Flavor) -> Setting:
    source = pool.server("mysql-8.4" if flavor is Flavor.MYSQL else "mariadb-10.11")
    Workload(source).create().everything()
    node = pool.node(source, {"serve": {"users_file": str(users)}})
    Chain(pool, Workload(source), node).wait_node()
    return Setting(source, node, pool)


@pytest.fixture(scope="module")
def settings(module_pool: Pool, module_directory) -> dict[Flavor, Setting]:
    users = module_directory("users") / "users.yaml"
    users.write_text(yaml.safe_dump(USERS))
    return {flavor: start(module_pool, users, flavor) for flavor in Flavor}


@pytest.fixture(params=list(Flavor), ids=str)
def setting(request: pytest.FixtureRequest, settings: dict[Flavor, Setting]) -> Setting:
    return settings[request.param]


@pytest.mark.parametrize("user", SHA2)
@pytest.mark.parametrize("tls", ["DISABLED", "REQUIRED", "VERIFY_CA", "VERIFY_IDENTITY"])
def test_the_mysql_client_logs_in(setting: Setting, user: str, tls: str) -> None:
    options = [f"--ssl-mode={tls}", "--get-server-public-key"]
    if tls.startswith("VERIFY"):
        options.append(f"--ssl-ca={setting.node.data / 'keys' / 'ca.pem'}")
    assert setting.log_in(ensure("mysql-8.4"), user, *options) == f"{user}@127.0.0.1"


@pytest.mark.parametrize("release", ["mariadb-10.11", "mariadb-11.8"])
@pytest.mark.parametrize("user", [str(user["user"]) for user in USERS])
@pytest.mark.parametrize("tls", ["--skip-ssl", "--ssl", ""])
def test_the_mariadb_client_logs_in(setting: Setting, release: str, user: str, tls: str) -> None:
    binaries = ensure(release)
    plugins = f"--plugin-dir={binaries.directory / 'root/usr/lib/mysql/plugin'}"
    options = [plugins, tls] if tls else [plugins]
    if setting.source.flavor is Flavor.MYSQL:
        # Only a MariaDB server can authenticate itself with the password instead of a verifiable certificate.
        options.append("--skip-ssl-verify-server-cert")
    assert setting.log_in(binaries, user, *options) == f"{user}@127.0.0.1"


def test_wrong_password_or_unknown_user_gets_error_1045(setting: Setting) -> None:
    for release, user in (("mysql-8.4", "stored_sha2"), ("mysql-8.4", "nobody"), ("mariadb-10.11", "native")):
        output = setting.log_in(ensure(release), user, password="wrong")
        assert "ERROR 1045 (28000)" in output
        assert f"Access denied for user '{user}'@'127.0.0.1' (using password: YES)" in output


def test_admin_tool_and_client_status_queries_work(setting: Setting) -> None:
    mysql = setting.source.flavor is Flavor.MYSQL
    login = ["-uboth", f"-p{PASSWORD}"]
    if mysql:
        assert "mysqld is alive" in setting.run(setting.source.binaries, "mysqladmin", *login, "ping", "status")
    else:
        output = setting.run(setting.source.binaries, "mariadb-admin", "--skip-ssl", *login, "ping", "status")
        assert "is alive" in output
    client = "mysql" if mysql else "mariadb"
    script = "SHOW BINARY LOGS; SHOW MASTER STATUS; SHOW PROCESSLIST; SELECT @@version_comment; SHOW WARNINGS"
    output = setting.run(setting.source.binaries, client, *login, "-e", script)
    assert setting.source.binary_logs()[0] in output
    assert "Kingbus" in output
    assert "(exit code" not in output


@pytest.mark.parametrize("user", ["both", "stored_sha2"])
def test_the_binlog_tool_fetches_over_tls(setting: Setting, user: str, tmp_path: Path) -> None:
    names = setting.source.binary_logs()
    binaries = setting.source.binaries
    tls = ["--ssl-mode=REQUIRED"] if setting.source.flavor is Flavor.MYSQL else ["--ssl"]
    if setting.source.flavor is Flavor.MARIADB and user == "stored_sha2":
        tls.append(f"--plugin-dir={binaries.directory / 'root/usr/lib/mysql/plugin'}")
    program = binaries.binlog.name
    output = setting.run(
        binaries,
        program,
        *tls,
        f"-u{user}",
        f"-p{PASSWORD}",
        "-R",
        "--raw",
        "--to-last-log",
        f"-r{tmp_path}/",
        names[0],
    )
    assert "(exit code" not in output, output
    for name in names[:-1]:  # the last one is open on the source
        assert (tmp_path / name).stat().st_size == (setting.source.data / name).stat().st_size


@pytest.mark.parametrize(
    ("user", "options"),
    [
        ("both", ""),
        ("sha2", ", SOURCE_SSL=1"),
        ("stored_sha2", ", SOURCE_SSL=0"),
        ("stored_sha2", ", SOURCE_SSL=1"),
        ("native", ", SOURCE_SSL=0"),
        ("both", ", SOURCE_SSL=1, SOURCE_SSL_VERIFY_SERVER_CERT=1, SOURCE_SSL_CA='{ca}'"),
    ],
)
@pytest.mark.long(but="both-")
def test_a_mysql_replica_logs_in_and_catches_up(settings: dict[Flavor, Setting], user: str, options: str) -> None:
    setting = settings[Flavor.MYSQL]
    replica = setting.pool.server("mysql-8.4")
    ca = setting.node.data / "keys" / "ca.pem"
    replicate(replica, Upstream(setting.node.port, user, PASSWORD), options=options.format(ca=ca))
    wait_caught_up(setting.source, replica)
    replica.stop()


@pytest.mark.parametrize("release", ["mariadb-10.11", "mariadb-11.8"])
@pytest.mark.parametrize(
    ("user", "options"),
    [
        ("both", ", MASTER_SSL=0"),
        ("native", ", MASTER_SSL=1"),
        ("stored_native", ""),
        ("both", ", MASTER_SSL=1, MASTER_SSL_VERIFY_SERVER_CERT=1, MASTER_SSL_CA='{ca}'"),
    ],
)
@pytest.mark.long(but="*mariadb-10.11")
def test_a_mariadb_replica_logs_in_and_catches_up(
    settings: dict[Flavor, Setting], release: str, user: str, options: str
) -> None:
    setting = settings[Flavor.MARIADB]
    replica = setting.pool.server(release)
    ca = setting.node.data / "keys" / "ca.pem"
    replicate(replica, Upstream(setting.node.port, user, PASSWORD), options=options.format(ca=ca))
    wait_caught_up(setting.source, replica)
    replica.stop()


def test_remote_mariadb_replica_verifies_certificate_without_ca(pool: Pool) -> None:
    """By default in MariaDB 11.4 and later, the server instead proves that it knows the password. Clients skip that
    check for 127.0.0.1, so the node listens on another address.
    """
    source, port = pool.server("mariadb-11.8"), ReservedPort().number
    pool.node(source, {"serve": {"listen": f"127.0.0.2:{port}"}})
    replica = pool.server("mariadb-11.8")
    replicate(replica, Upstream(port, host="127.0.0.2"), options=", MASTER_SSL_VERIFY_SERVER_CERT = 1")
    source.sql("CREATE DATABASE shop")
    wait_caught_up(source, replica)


@pytest.mark.filterwarnings("ignore:'db' is deprecated:DeprecationWarning")  # the library's own use of PyMySQL
@pytest.mark.parametrize(
    ("flavor", "where"),
    [
        (Flavor.MYSQL, {"log_file": "{file}", "log_pos": 4}),
        (Flavor.MYSQL, {"auto_position": "11111111-2222-3333-4444-555555555555:1"}),
        (Flavor.MARIADB, {"log_file": "{file}", "log_pos": 4}),
    ],
)
def test_python_mysql_replication_reads_rows(
    settings: dict[Flavor, Setting], flavor: Flavor, where: dict[str, object]
) -> None:
    setting = settings[flavor]
    if "log_file" in where:
        where = where | {"log_file": setting.source.binary_logs()[0]}
    stream = BinLogStreamReader(
        connection_settings={"host": "127.0.0.1", "port": setting.node.port, "user": "both", "password": PASSWORD},
        server_id=4242,
        blocking=False,
        is_mariadb=flavor is Flavor.MARIADB,
        only_events=[WriteRowsEvent],
        **where,
    )
    try:
        assert next(iter(stream)).rows
    finally:
        stream.close()
