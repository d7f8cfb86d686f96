"""A script runs its next command before a new cluster has read anything from the source."""

from dataclasses import replace
from unittest import mock

from support.errors import refused

from kingbus_node.api.client import AdminClient
from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.copies import cluster
from kingbus_node.util.addresses import Address


def test_command_waits_for_the_first_binlog_but_not_for_ever(pool, monkeypatch):
    source = pool.server("mariadb-10.11")
    source.stop()
    node = pool.node(source, ready=False)
    client = AdminClient([f"http://127.0.0.1:{node.admin_port}"])
    # A new leader gets its read lease a moment later. Until then, a command is refused at once.
    wait_until(lambda: client.status().leader and not client.stale, 60, "the node to lead, and to be up to date")

    with mock.patch.object(cluster, "_CLUSTER_WAIT", 0.5), refused(Reason.CLUSTER, naming="no binlogs"):
        cluster.read_cluster(client)

    get, asked = client._get, []

    def get_and_start_the_source(path):
        asked.append(path)
        if asked.count("/v1/status") == 2:  # the first look has found no binlog
            source.start()
            node.start()
        return get(path)

    monkeypatch.setattr(client, "_get", get_and_start_the_source)
    assert cluster.read_cluster(client).state.executed is not None

    # A new leader lists no servers at first. A candidate that was added then must still get parallel apply.
    early = replace(client.status(), failover="manual")
    polled = replace(early, servers=[mock.Mock(server="db2:3306")])
    with mock.patch.object(client, "status", side_effect=[early, early, polled]):
        assert cluster.read_cluster(client).manages(Address("db2", 3306))
