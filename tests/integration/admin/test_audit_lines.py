"""Audit lines in the logs of real nodes."""

from support import audit_lines
from support.commands import kingbus
from support.testbeds.cluster_chain import ClusterChain

from kingbus_node.api.client import AdminClient
from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, connect


def test_follower_and_leader_name_the_client_at_any_log_level(pool, monkeypatch):
    settings = {"log": {"level": "error"}, "raft": {"election_timeout": "5s"}}  # no election on a busy machine
    chain = ClusterChain.start(pool, Flavor.MARIADB, settings=settings)
    leader = chain.leader
    follower, _ = chain.cluster.followers(leader)
    with connect(follower.port, user=REPLICATION_USER, password=REPLICATION_PASSWORD) as session:
        session.query("PURGE BINARY LOGS BEFORE '2020-01-01'")
    monkeypatch.setenv("KINGBUS_USER", "dba")
    kingbus(follower, "source", "stop")
    AdminClient([f"http://127.0.0.1:{follower.admin_port}"]).source()

    for action, user in (("PURGE BINARY LOGS", REPLICATION_USER), ("POST /v1/source/stop", "dba")):
        for node, via in ((follower, None), (leader, follower.name)):
            (line,) = audit_lines.of_file(node.log, action)
            assert (line["user"], line["client"], line.get("via"), line["result"]) == (user, "127.0.0.1", via, "ok")
            assert line.get("command") == ("source stop" if user == "dba" else None)
    assert audit_lines.of_file(leader.log, "source") == []
