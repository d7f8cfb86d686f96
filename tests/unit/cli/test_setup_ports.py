"""A node that shares its host with a database server needs another port."""

import pytest

from kingbus_node.jobs.cluster_files.setup.hosts import SetupError, SharedSettings, check_servers_ports

SOURCE = {"source": {"endpoints": ["203.0.113.1:3306"], "user": "kingbus"}}


def test_node_on_the_host_and_port_of_a_server_is_refused():
    with pytest.raises(SetupError, match=r"database server 203\.0\.113\.1:3306.*--port 3307"):
        check_servers_ports(["203.0.113.2", "203.0.113.1"], SharedSettings(3306, SOURCE, {}))
    check_servers_ports(["203.0.113.1"], SharedSettings(3307, SOURCE, {}))
    check_servers_ports(["203.0.113.2"], SharedSettings(3306, SOURCE, {}))
