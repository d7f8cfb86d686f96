"""A server at a second IP address of the source's name counts only if it is the same one, with its history."""

from types import SimpleNamespace

from support.failover.testbed import MARIADB

from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.managed.connect import connect_admin
from kingbus_node.failover.topology import Topology
from kingbus_node.util.addresses import Address


def test_other_address_needs_the_same_identity_and_history(pool):
    server = pool.server(MARIADB)
    server.sql("CREATE DATABASE history")
    endpoint = Address("127.0.0.1", server.port)
    settings = SourceSettings(endpoints=(endpoint,), user="root")
    with connect_admin(endpoint, settings, "") as admin:
        known = admin.poll()
    seen = SimpleNamespace(status=lambda _: known)
    topology = SimpleNamespace(observe=lambda: seen, connect=lambda at: connect_admin(at, settings, ""))

    assert Topology.is_same_server(topology, endpoint, "127.0.0.1")
    assert not Topology.is_same_server(topology, endpoint, "127.0.0.2"), "nothing listens there"
    server.sql(f"SET GLOBAL server_id = {known.identity.server_id + 1}")
    assert not Topology.is_same_server(topology, endpoint, "127.0.0.1")
    server.sql(f"SET GLOBAL server_id = {known.identity.server_id}", "RESET MASTER")
    assert not Topology.is_same_server(topology, endpoint, "127.0.0.1")
