"""The releases that may run beside this one."""

import pytest

from kingbus_node import __version__
from kingbus_node.cluster.cluster import _check_peer
from kingbus_node.cluster.transport.hello import Hello, Purpose
from kingbus_node.raft.errors import ProtocolError


def greeting(info, purpose=Purpose.CONTROL):
    return Hello(purpose, 1, 1, "a:7401", "b:7401", "node-1", info=info)


@pytest.mark.parametrize("info", [{"version": __version__}, {"version": "0.10.0"}, {"hostname": "db", "audit": "yes"}])
def test_peer_of_the_last_release_or_a_later_one_is_admitted(info):
    assert _check_peer(greeting(info)) is None


@pytest.mark.parametrize("info", [{}, {"admin": "a:8080", "audit": "yes"}, {"version": "0.5.0", "hostname": "db"}])
def test_older_peer_is_refused_with_the_way_to_upgrade(info):
    with pytest.raises(ProtocolError, match=r"node-1 runs Kingbus 0\.5\.0.*Stop all nodes"):
        _check_peer(greeting(info))
