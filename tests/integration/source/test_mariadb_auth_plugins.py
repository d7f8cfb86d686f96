"""Logging in to MariaDB with ed25519 and PARSEC accounts."""

from contextlib import closing

import pytest
from support.testbeds.chain import Chain
from support.workloads.workload import Workload

from kingbus_node.config.schema import Failover, SourceSettings
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.errors import Refused
from kingbus_node.dbserver.facts.access import AccessMode
from kingbus_node.dbserver.managed.connect import connect_admin
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD
from kingbus_node.util.addresses import Address
from kingbus_node.util.wakeup import Wakeup

PLUGINS = ("ed25519", "parsec")
PASSWORD = "a pässword that is longer than an Ed25519 seed"


@pytest.fixture(scope="module")
def server(module_pool):
    server = module_pool.server("mariadb-11.8")
    server.sql(*(f"INSTALL SONAME 'auth_{plugin}'" for plugin in PLUGINS))
    return server


def create_account(server, *alternatives):
    via = " OR ".join(f"{plugin} USING PASSWORD('{password}')" for plugin, password in alternatives)
    server.sql(f"CREATE OR REPLACE USER someone@'%' IDENTIFIED VIA {via}", "GRANT ALL ON *.* TO someone@'%'")


def log_in(server, directory, password, **settings):
    """Return the account that the server has admitted."""
    (directory / "password").write_text(password)
    endpoint = Address("127.0.0.1", server.port)
    values = SourceSettings(endpoints=(endpoint,), user="someone", password_file=directory / "password", **settings)
    with closing(ServerConnection.open(endpoint, values, Wakeup())) as connection:
        return connection.query("SELECT CURRENT_USER()")[0][0]


@pytest.mark.parametrize("plugin", PLUGINS)
@pytest.mark.parametrize(
    "settings", [{"tls": {"mode": "disabled"}}, {"tls": {"mode": "required"}, "compression": ["zlib"]}]
)
def test_only_the_right_password_logs_in(server, tmp_path, plugin, settings):
    create_account(server, (plugin, PASSWORD))
    assert log_in(server, tmp_path, PASSWORD, **settings) == "someone@%"
    with pytest.raises(Refused, match="Access denied"):
        log_in(server, tmp_path, "wrong", **settings)


@pytest.mark.parametrize(
    "plugins", [("ed25519", "parsec", "mysql_native_password"), ("mysql_native_password", "parsec", "ed25519")]
)
def test_each_alternative_of_an_account_logs_in(server, tmp_path, plugins):
    create_account(server, *((plugin, f"for {plugin}") for plugin in plugins))
    # Over TLS, MariaDB 11.8 drops the connection after a failed PARSEC attempt, also with its own client.
    tls = {"mode": "disabled"}
    for plugin in plugins:
        assert log_in(server, tmp_path, f"for {plugin}", tls=tls) == "someone@%"
    with pytest.raises(Refused, match="Access denied"):
        log_in(server, tmp_path, "wrong", tls=tls)


@pytest.mark.parametrize("plugin", PLUGINS)
def test_the_failover_admin_account_logs_in(server, tmp_path, plugin):
    create_account(server, (plugin, PASSWORD))
    (tmp_path / "user").write_text("someone")
    (tmp_path / "password").write_text(PASSWORD)
    endpoint = Address("127.0.0.1", server.port)
    failover = Failover(admin_user_file=tmp_path / "user", admin_password_file=tmp_path / "password")
    with connect_admin(endpoint, SourceSettings(endpoints=(endpoint,), user="x", failover=failover), "") as admin:
        assert admin.poll().access.mode is AccessMode.READ_WRITE


@pytest.mark.parametrize("plugin", PLUGINS)
@pytest.mark.long(but="ed25519")
def test_node_replicates_with_ed25519_or_parsec_account(server, pool, plugin, reads):
    server.sql(f"ALTER USER repl@'%' IDENTIFIED VIA {plugin} USING PASSWORD('{REPLICATION_PASSWORD}')")
    Chain(pool, Workload(server).create(), pool.node(server)).wait_node()
    reads(server, f"account: {plugin}")
