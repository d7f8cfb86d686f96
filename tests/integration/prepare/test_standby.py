"""``kingbus source prepare --standby-of``, before any node runs."""

import socket
from contextlib import closing
from pathlib import Path

import pytest
from click.testing import CliRunner
from support.jobs.preparing import CONFIGURATION, run_prepare, state

from kingbus_node.binlog.constants import Flavor
from kingbus_node.cli import main
from kingbus_node.config.loader import load
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.managed.lost_accounts import read_lost_accounts
from kingbus_node.demo.servers.instance import Server
from kingbus_node.util.addresses import Address

pytestmark = pytest.mark.usefixtures("in_home")

PASSWORD = "the 'mover's # password"


def standby_of(old: Server, *lines: str) -> str:
    """Give the old source an account, and return the options that name both."""
    old.sql(
        "CREATE USER IF NOT EXISTS mover IDENTIFIED BY 'the ''mover''s # password'",
        "GRANT REPLICATION SLAVE, REPLICATION CLIENT, SELECT ON *.* TO mover",
    )
    Path("old.cnf").write_text("\n".join(("[client]", "user = mover", f'password = "{PASSWORD}"', *lines, "")))
    return f"--standby-of 127.0.0.1:{old.port} --standby-defaults-file old.cnf"


def executed(server: Server) -> object:
    return server.value("SELECT @@gtid_executed" if server.flavor is Flavor.MYSQL else "SELECT @@gtid_binlog_state")


@pytest.mark.long(but="mysql-8.4")
@pytest.mark.parametrize("release", ["mysql-8.4", "mysql-8.0", "mariadb-10.11"])
def test_empty_server_becomes_a_standby_with_accounts_of_its_own(pool, release):
    old, new = pool.server(release), pool.server(release)
    is_mysql = old.flavor is Flavor.MYSQL
    old.sql("CREATE DATABASE shop", "CREATE TABLE shop.t (a INT PRIMARY KEY)")
    old_id = old.value("SELECT @@server_id")
    new.sql(f"SET GLOBAL server_id = {old_id}", "SET sql_log_bin = 0", "CREATE USER kingbus IDENTIFIED BY 'theirs'")
    options = standby_of(old)

    swapped = run_prepare(old.port, standby_of(new), code=1)
    assert "has data, in shop" in swapped
    alias = run_prepare(new.port, f"--standby-of localhost:{new.port} --standby-defaults-file old.cnf", code=1)
    assert "is the server that --standby-of names" in alias
    assert not CONFIGURATION.exists()

    before = state(old)[1:], executed(old), executed(new)
    code = 0 if is_mysql else 3  # MariaDB needs lines in my.cnf
    output = run_prepare(new.port, options, code)
    assert f"kingbus candidates add 127.0.0.1:{new.port}\n" in output
    assert (state(old)[1:], executed(old), executed(new)) == before
    assert new.value("SELECT @@read_only") == 1
    assert new.value("SELECT @@server_id") != old_id if is_mysql else f"server_id = {old_id}\n" not in output
    settings = load(CONFIGURATION, {}).source
    assert (settings.failover.mode, settings.standby.endpoints) == ("manual", (Address("127.0.0.1", old.port),))
    assert settings.standby.password_file.read_text() == PASSWORD
    assert (settings.standby.public_key_file is not None) == is_mysql

    prepared = state(new)
    run_prepare(new.port, options, code)
    assert state(new) == prepared
    with socket.socket() as no_node:  # it refuses connections, as a node that is down does
        no_node.bind(("127.0.0.1", 0))
        admin = f"http://127.0.0.1:{no_node.getsockname()[1]}"
        refusal = CliRunner().invoke(main, ["source", "drain", f"127.0.0.1:{old.port}", "--admin", admin])
    assert "external source of a standby" in refusal.output

    # The source's account of the same name neither gets the login, nor hides the loss of the cluster's.
    unlock = ["SET GLOBAL super_read_only = OFF"] if is_mysql else []
    password = Path("cluster/source.password").read_text()
    new.sql(*unlock, "SET sql_log_bin = 0", f"ALTER USER kingbus@'%' IDENTIFIED BY '{password}'", "FLUSH PRIVILEGES")
    address = Address("127.0.0.1", new.port)
    with closing(Login.of_node(settings).connect(address)) as connection:
        assert connection.value("SELECT CURRENT_USER()") == "kingbus@_%"
    with closing(Login("root").connect(address)) as connection:
        assert read_lost_accounts(connection, {"kingbus": password.encode()}) == []
        table = "mysql.user" if is_mysql else "mysql.global_priv"
        new.sql("SET sql_log_bin = 0", f"DELETE FROM {table} WHERE User = 'kingbus' AND Host = '_%'")
        assert read_lost_accounts(connection, {"kingbus": password.encode()}) == ["kingbus"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("release", "options", "refusal"),
    [
        ("mariadb-10.11", {}, "is mariadb"),
        ("mysql-9.7", {}, "newer"),
        ("mysql-8.0", {"gtid-mode": "OFF"}, "gtid_mode"),
    ],
)
def test_unsuitable_source_is_refused_before_any_change(pool, release, options, refusal):
    old, new = pool.server(release, options), pool.server("mysql-8.4")
    before = state(new)
    assert refusal in run_prepare(new.port, standby_of(old), code=1)
    assert state(new) == before


@pytest.mark.long
def test_standby_verifies_the_ca_of_its_source(pool):
    old, new = pool.server("mysql-8.4"), pool.server("mysql-8.4")
    files = {"ssl-ca": "ca.pem", "ssl-cert": "client-cert.pem", "ssl-key": "client-key.pem"}
    options = standby_of(old, "ssl-mode = VERIFY_CA", *(f"{key} = {old.data / name}" for key, name in files.items()))
    old.sql("ALTER USER mover REQUIRE X509")
    run_prepare(new.port, options)

    settings = load(CONFIGURATION, {}).source
    assert (settings.standby.tls.mode, settings.standby.public_key_file) == ("verify-ca", None)
    assert settings.tls.mode == "preferred"
    old.sql("FLUSH LOCAL PRIVILEGES")  # MySQL then asks for the password itself, as after a restart
    Login.of_node(settings.for_external_source()).connect(Address("127.0.0.1", old.port)).close()
