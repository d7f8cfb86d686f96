"""Runs ``kingbus source prepare`` in the current directory, and looks at what it has done."""

from pathlib import Path

from click.testing import CliRunner

from kingbus_node.binlog.constants import Flavor
from kingbus_node.cli import main
from kingbus_node.config.loader import load
from kingbus_node.demo.servers.instance import Server
from kingbus_node.jobs.changes.prepare import check
from kingbus_node.util.addresses import Address

CONFIGURATION = Path("cluster/kingbus.yaml")


def run_prepare(port: int, options: str = "", code: int = 0) -> str:
    """Prepare the source at a loopback port, and return the output."""
    command = ["source", "prepare", f"127.0.0.1:{port}", *options.split()]
    result = CliRunner().invoke(main, command, catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result.output


def state(*servers: Server) -> list[object]:
    """Return all that `prepare` could change."""
    queries = ["SHOW GLOBAL VARIABLES", "SELECT User, Host FROM mysql.user", "SELECT * FROM mysql.plugin"]
    if servers[0].flavor is Flavor.MYSQL:
        queries.append("SELECT * FROM performance_schema.persisted_variables")
    files = {path: path.read_bytes() for path in Path("cluster").rglob("*") if path.is_file()}
    return [files, *(server.sql(query) for server in servers for query in queries)]


def assert_nodes_can_read(server: Server) -> None:
    """Log in and check the server as a node would, after the server has forgotten all earlier logins."""
    server.sql("FLUSH LOCAL PRIVILEGES")
    settings = load(CONFIGURATION, {}).source
    with check.log_in(Address("127.0.0.1", server.port), settings) as connection:
        check.check_source(connection, settings)


def assert_password_is_in_no_binlog(*servers: Server) -> None:
    password = Path("cluster/source.password").read_bytes()
    for server in servers:
        logged = b"".join(file.read_bytes() for file in server.data.glob("binlog.0*"))
        assert (b"CREATE USER" in logged, password in logged) == (True, False)
