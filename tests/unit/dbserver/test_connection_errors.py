"""Error messages of commands on a source connection."""

from unittest.mock import Mock

import pymysql
import pytest

from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.client.requests import register_slave
from kingbus_node.dbserver.errors import Disconnected
from kingbus_node.util.addresses import Address


def test_only_a_failed_registration_mentions_the_replication_privilege() -> None:
    client = Mock(
        server_version="8.4.2",
        client_flag=0,
        execute=Mock(side_effect=pymysql.err.OperationalError(2013, "Lost connection")),
    )
    connection = ServerConnection(client, Address("127.0.0.1", 3306), "repl")
    with pytest.raises(Disconnected, match=r"^cannot register as a replica .*REPLICATION SLAVE.*: Lost connection"):
        connection.execute(register_slave(100, "", 0))
    with pytest.raises(Disconnected, match=r"^a command failed: Lost connection"):
        connection.enable_multi_statements()
