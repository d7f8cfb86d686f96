"""A node of a release assumes GTIDs, so it never shares a log that is without them."""

from __future__ import annotations

from support.servers.chain import Chain
from support.servers.workload import Workload

from compatibility.observe import MYSQL, TIMEOUT, local_status
from compatibility.versions import Version, VersionedNode, cluster_of
from kingbus_node.demo.waiting import wait_until


def test_source_is_refused_until_all_nodes_are_upgraded_and_none_can_go_back(pool):
    source = pool.server(MYSQL)
    workload = Workload(source).create()
    versions = Version.NEW, Version.NEW, Version.OLD
    nodes = [VersionedNode(source, pool.directory / f"node-{n}", one, {}) for n, one in enumerate(versions, 1)]
    cluster, old = cluster_of(pool, source, nodes).start(), nodes[-1]

    source.stop()
    source.options = {**source.options, "gtid-mode": "OFF_PERMISSIVE"}
    source.start()
    workload.small(3)

    def new_leaders_error():
        if (leader := cluster.wait_leader()) is old:
            leader.request("POST", "/v1/leader/transfer", {"to": nodes[0].name})
        return str(local_status(leader)["source"]["error"])

    refusal = f"a release that needs GTIDs, or cannot be reached: {old.name}"
    wait_until(lambda: refusal in new_leaders_error(), TIMEOUT, "the refusal", found=new_leaders_error)

    old.stop()
    old.version = Version.NEW
    old.start()
    for node in nodes:
        Chain(pool, workload, node).wait_node()

    old.stop()
    old.version = Version.OLD
    old.start(ready=False)
    wait_until(lambda: "upgrade it" in old.log_tail(), TIMEOUT, "the others to refuse it", found=old.log_tail)
    assert not old.is_ready()
