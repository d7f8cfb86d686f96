"""Which connection a KILL means, if its number is in use more than once."""

import pytest

from kingbus_node.serve.connection_info import SourceSession
from kingbus_node.serve.passthrough.connection_ids import kill_target
from kingbus_node.serve.sql.view import Process
from kingbus_node.wire.errors import ErrorCode, MySQLError


def process(node_id, source_id, server="current"):
    return Process(node_id, "tool", "", None, "Sleep", 0, "", None, SourceSession(server, source_id, 0.0))


def is_current(session):
    return session.identity == "current"


def test_id_from_a_former_source_names_no_connection():
    assert kill_target(7, [process(101, 7, "former")], is_current) == 7
    assert kill_target(7, [process(101, 7, "former"), process(102, 7)], is_current) == 102


def test_id_of_two_connections_is_refused():
    with pytest.raises(MySQLError) as raised:
        kill_target(101, [process(101, 7), process(102, 101)], is_current)
    assert raised.value.code == ErrorCode.KILL_DENIED
