"""A node without a token gives binlogs and commands only to its own user and root."""

import os
import socket

import pytest
from unit.admin.fakes import FakeNode
from unit.admin.servers import ask, serving

from kingbus_node.admin import auth
from kingbus_node.admin.local_user import owner_of


def test_owner_of_a_connection_is_known_only_while_it_has_the_socket():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        with socket.create_connection(listener.getsockname()) as client:
            ends = client.getsockname(), listener.getsockname()
            assert owner_of(*ends) == os.geteuid()
            assert owner_of(("127.0.0.2", ends[0][1]), ends[1]) is None
        assert owner_of(*ends) is None


@pytest.mark.parametrize("owner", [os.geteuid() + 1, None])
def test_other_local_user_can_only_look(monkeypatch, owner):
    monkeypatch.setattr(auth, "owner_of", lambda *_: owner)
    with serving(FakeNode()) as server:
        assert ask(server, "/v1/status").status == 200
        assert ask(server, "/v1/binlogs/binlog.000001").status == 403
        assert ask(server, "/v1/binlogs/purge", method="POST", body={"to": "binlog.000002"}).status == 403
