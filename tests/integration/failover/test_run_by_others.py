"""With ``source.failover``, a node reads a member of a group or a provider's server, but refuses to manage it."""

import pytest
from support.commands import kingbus
from support.servers.groups import GROUP_REPLICATION_PLUGIN, GaleraCluster, ReplicationGroup
from support.servers.providers import ADMIN_PASSWORD, ADMIN_USER, RDS, start_service

from kingbus_node.demo.servers import managed
from kingbus_node.demo.servers.replication import executed_gtids
from kingbus_node.demo.waiting import wait_until


def start_replication_group(pool):
    (member,) = ReplicationGroup([pool.server("mysql-8.4", GROUP_REPLICATION_PLUGIN)]).members
    return member, member.port


def start_galera(pool):
    (member,) = GaleraCluster(pool, size=1).members
    return member, member.port


def start_rds(pool):
    server, endpoint = start_service(pool, "mysql-8.4", RDS)
    return server, endpoint.port


def access_settings(server):
    names = "'read_only', 'super_read_only', 'offline_mode', 'init_connect', 'rpl_semi_sync_master_enabled'"
    return server.sql(f"SHOW GLOBAL VARIABLES WHERE variable_name IN ({names})")


@pytest.mark.parametrize(
    ("start", "reason"),
    [
        pytest.param(start_replication_group, "a member of a replication group", id="group", marks=pytest.mark.long),
        pytest.param(start_galera, "a member of a Galera cluster", id="galera"),
        pytest.param(start_rds, "a server of Amazon RDS", id="rds", marks=pytest.mark.long),
    ],
)
def test_server_is_left_as_it_is_and_status_says_why(pool, tmp_path, start, reason):
    server, port = start(pool)
    settings = managed.failover_settings(tmp_path, [server], [port, pool.proxy(port).port], "automatic")
    if start is start_rds:
        (tmp_path / "administrator").write_text(ADMIN_USER)
        (tmp_path / "administrators-password").write_text(ADMIN_PASSWORD)
    else:
        server.sql(*managed.accounts(server.binaries))
    before = access_settings(server)
    node = pool.node(server, {"source": {"endpoints": [f"127.0.0.1:{port}"], **settings}})

    def status():
        return " ".join(kingbus(node, "status", check=False).stdout.split())

    wanted = f"127.0.0.1:{port} is run by another system. Kingbus does not manage {reason}"
    wait_until(lambda: wanted in status(), 90, "the reason", interval=1, found=status)
    assert node.status()["verdict"]["state"] != "healthy"
    refused = kingbus(node, "source", "promote", "--accept-loss", check=False)
    assert (refused.returncode, f"does not manage {reason}" in refused.stderr) == (1, True), refused.stderr
    server.sql("CREATE DATABASE still_writable")
    wait_until(lambda: node.executed_gtids() == executed_gtids(server), 90, "the node to read on")
    assert access_settings(server) == before
    assert not (server.data / "mysqld-auto.cnf").exists()
