"""One scenario for each group of admin commands that a follower forwards to the leader.

A scenario sends its commands to the follower, and checks both the response and the effect.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass
from operator import eq

from click.testing import CliRunner
from support import audit_lines

from compatibility.mixed_cluster import MixedCluster
from compatibility.observe import TIMEOUT, binlog_names, call, has_copied_log, local_status, query, verify_log
from compatibility.versions import VersionedNode
from kingbus_node.cli.app import main
from kingbus_node.demo.servers.instance import Server, text
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.waiting import wait_until

Run = Callable[[MixedCluster, VersionedNode, VersionedNode], None]
"""A function of the cluster, its leader and a follower of the other version."""


@dataclass(frozen=True, slots=True)
class Scenario:
    run: Run
    commands: tuple[str, ...]
    """The commands that it forwards, as `stream/name` in the peer protocol."""


SCENARIOS: dict[str, Scenario] = {}


def _forwards(*commands: str) -> Callable[[Run], Run]:
    def register(run: Run) -> Run:
        SCENARIOS[run.__name__] = Scenario(run, commands)
        return run

    return register


@_forwards("look/source", "order/set_source")
def show_and_set_source(mixed: MixedCluster, leader: VersionedNode, follower: VersionedNode) -> None:
    forwarded, direct = (call(node, "GET", "/v1/source") for node in (follower, leader))
    assert forwarded["settings"]["endpoints"] == [_address(mixed.source)]
    assert forwarded["identity"] == direct["identity"]
    assert forwarded["status"]["state"] == "connected"

    server_id = direct["settings"]["server_id"] - 1
    assert call(follower, "PUT", "/v1/source", {"server_id": server_id})["settings"]["server_id"] == server_id
    assert call(leader, "GET", "/v1/source")["settings"]["server_id"] == server_id


@_forwards("order/stop_source", "order/start_source")
def stop_and_start_source(_mixed: MixedCluster, leader: VersionedNode, follower: VersionedNode) -> None:
    try:
        call(follower, "POST", "/v1/source/stop")
        assert call(leader, "GET", "/v1/source")["settings"]["stopped"] is True
        call(follower, "POST", "/v1/source/start")
        assert call(leader, "GET", "/v1/source")["settings"]["stopped"] is False
    finally:
        leader.request("POST", "/v1/source/start")  # or the commits of later tests would hang


@_forwards("order/switch_source")
def switch_source(mixed: MixedCluster, leader: VersionedNode, follower: VersionedNode) -> None:
    # The only other server replicates from the cluster, so the switch is to the same one under a new server id.
    server_id = call(leader, "GET", "/v1/source")["settings"]["server_id"] - 1
    changes = {"endpoints": [_address(mixed.source)], "server_id": server_id}
    assert call(follower, "POST", "/v1/source/switch", changes)["settings"]["server_id"] == server_id
    assert call(leader, "GET", "/v1/source")["settings"]["server_id"] == server_id


@_forwards("look/primary", "order/promote", "order/readmit")
def switchover(mixed: MixedCluster, leader: VersionedNode, follower: VersionedNode) -> None:
    former, target = mixed.source, mixed.replica
    mixed.wait_protected()
    primary = call(follower, "GET", "/v1/source/primary")
    assert primary["server"] == _address(former)
    assert [candidate["server"] for candidate in primary["candidates"]] == [_address(target)]

    plan = call(follower, "POST", "/v1/source/promote", {"to": _address(target), "dry_run": True})
    assert plan["steps"]
    assert call(leader, "GET", "/v1/source/primary")["server"] == _address(former)

    promoted = call(follower, "POST", "/v1/source/promote", {"to": _address(target)})
    mixed.workload = mixed.workload.at(target)
    assert (promoted["former"], promoted["to"]) == (_address(former), _address(target))
    assert call(leader, "GET", "/v1/source/primary")["server"] == _address(target)
    assert "127.0.0.1" in call(leader, "GET", "/v1/source/primary")["last_promotion"]["requested_by"]

    former.sql("STOP REPLICA")  # a switchover rejoins the former source by itself
    call(follower, "POST", "/v1/source/readmit", {"server": _address(former)})
    mixed.workload.small(1)
    wait_caught_up(target, former, TIMEOUT)


@_forwards("order/check_rejoin", "order/attach", "order/list_errant")
def check_rejoin_and_attach(mixed: MixedCluster, leader: VersionedNode, follower: VersionedNode) -> None:
    server = {"server": _address(mixed.replica)}
    identified = server | {"identity": _identity(mixed.replica), "server_id": mixed.replica.value("SELECT @@server_id")}
    # Only then does a command list errant transactions, which both nodes must support.
    assert not call(follower, "POST", "/v1/source/rejoin/check", identified).get("may_be_seen")
    call(follower, "POST", "/v1/source/readmit", server | {"provisioning": True})

    def statements() -> list[object]:
        return [call(node, "POST", "/v1/source/rejoin/check", identified)["statements"] for node in (follower, leader)]

    # Between two requests, a new leader may store the settings that it has found on the replica.
    wait_until(lambda: eq(*statements()), TIMEOUT, "equal statements", found=lambda: str(statements()))
    call(follower, "POST", "/v1/source/readmit", server)
    mixed.wait_protected()


@_forwards("order/drain")
def drain(mixed: MixedCluster, _leader: VersionedNode, follower: VersionedNode) -> None:
    # `managed` tells the command whether it has to log in itself.
    assert call(follower, "GET", "/v1/source/primary")["managed"] is True
    server = {"server": _address(mixed.replica)}
    try:
        call(follower, "POST", "/v1/source/drain", server)
        assert mixed.replica.value("SELECT @@offline_mode") == 1
    finally:
        call(follower, "POST", "/v1/source/drain", server | {"undo": True})
    mixed.wait_protected()


@_forwards("order/forget_filtered", "order/record_comparison", "order/dismiss_errant")
def leader_refuses_unknown_names(_mixed: MixedCluster, _leader: VersionedNode, follower: VersionedNode) -> None:
    comparison = {"identity": "server_id:9", "seconds": 1, "equal": True}
    assert follower.request("DELETE", "/v1/replicas/server-9/filtered")[0] == 404
    assert follower.request("POST", "/v1/source/comparisons", comparison)[0] == 404
    assert follower.request("POST", "/v1/source/errant/5f0c3a9e41b7/dismiss")[0] == 404


@_forwards("order/take_over", "order/hand_over")
def change_of_role_needs_a_standby(_mixed: MixedCluster, leader: VersionedNode, follower: VersionedNode) -> None:
    for command in ("take-over", "hand-over"):
        forwarded, direct = (node.request("POST", f"/v1/source/{command}", {}) for node in (follower, leader))
        assert forwarded[0] == direct[0]
        assert 400 <= forwarded[0] < 500
        assert "standby" in forwarded[1]["detail"]


@_forwards("order/set_places")
def set_places(_mixed: MixedCluster, _leader: VersionedNode, follower: VersionedNode) -> None:
    call(follower, "PUT", "/v1/placement", {"places": {}})


@_forwards("order/purge", "sql-purge/purge")
def purge(mixed: MixedCluster, leader: VersionedNode, follower: VersionedNode) -> None:
    for _ in range(2):
        mixed.write()
    names = _wait_purgeable(mixed, leader)

    plan = call(follower, "POST", "/v1/binlogs/purge", {"before": time.time() + 60, "dry_run": True})
    assert (plan["oldest"], plan["files"]) == (names[-1], len(names) - 1)
    assert binlog_names(leader.port) == names

    assert call(follower, "POST", "/v1/binlogs/purge", {"to": names[-2]})["oldest"] == names[-2]
    _wait_binlogs(mixed, names[-2:])

    query(follower.port, f"PURGE BINARY LOGS TO '{names[-1]}'")
    _wait_binlogs(mixed, names[-1:])

    status, refusal = follower.request("POST", "/v1/binlogs/purge", {"to": names[0]})
    assert status == 404
    assert names[0] in str(refusal)

    for node, via in ((follower, None), (leader, follower.name)):
        line = audit_lines.of_file(node.log, "POST /v1/binlogs/purge")[-1]
        assert (line.get("client"), line.get("via"), line["result"]) == ("127.0.0.1", via, "failed")
        assert names[0] in line["arguments"]


@_forwards("order/free_disk")
def keep_archived_is_never_a_purge(_mixed: MixedCluster, leader: VersionedNode, follower: VersionedNode) -> None:
    names = binlog_names(leader.port)
    command = ["binlogs", "purge", "--to", names[-1], "--keep-archived"]
    node = ["--admin", f"http://127.0.0.1:{follower.admin_port}", "--token-file", str(follower.directory / "token")]
    done = CliRunner().invoke(main, [*command, *node])
    assert done.exit_code == 1
    assert "--keep-archived needs an archive" in done.output
    assert binlog_names(leader.port) == names


@_forwards("order/add_member", "order/remove_member")
def join_by_copying_the_log(mixed: MixedCluster, leader: VersionedNode, follower: VersionedNode) -> None:
    # A short log is sent entry by entry. Once its first segment is purged, a new node has to copy segment files.
    for _ in range(2):
        mixed.write()
    call(leader, "POST", "/v1/binlogs/purge", {"to": _wait_purgeable(mixed, leader)[-1]})
    first_segment = leader.data / "log" / f"{1:020d}.log"
    wait_until(lambda: not first_segment.exists(), TIMEOUT, "the leader to delete its first segment")
    mixed.write()

    joiner = mixed.start_outsider(follower.version)
    try:
        assert call(joiner, "GET", "/v1/status")["leader"] is None
        call(follower, "POST", "/v1/members", {"address": joiner.raft_address})
        wait_until(joiner.is_ready, TIMEOUT, f"{joiner!r} to be ready", found=joiner.log_tail)
        wait_until(lambda: _roles(leader).get(joiner.name) == "follower", TIMEOUT, f"{joiner!r} to become a voter")
        joiner.check_version()
        assert has_copied_log(joiner)
        mixed.check_replication(joiner)
        verify_log(joiner)

        call(follower, "DELETE", f"/v1/members/{joiner.name}")
        assert joiner.name not in _roles(leader)
    finally:
        leader.request("DELETE", f"/v1/members/{joiner.name}")
        joiner.kill()


@_forwards("order/transfer")
def transfer_leadership(mixed: MixedCluster, _leader: VersionedNode, follower: VersionedNode) -> None:
    assert call(follower, "POST", "/v1/leader/transfer", {"to": follower.name}) == {"leader": follower.name}
    assert mixed.cluster.wait_leader() is follower


def _identity(server: Server) -> str:
    return f"uuid:{text(server.value('SELECT @@server_uuid'))}"


def _address(server: Server) -> str:
    return f"127.0.0.1:{server.port}"


def _roles(node: VersionedNode) -> dict[str, str]:
    return {member["name"]: member["role"] for member in local_status(node)["members"]}


def _wait_purgeable(mixed: MixedCluster, leader: VersionedNode) -> list[str]:
    """Wait until the replica no longer holds back a purge of all binlogs but the newest. Return all their names."""
    wait_caught_up(mixed.source, mixed.replica, TIMEOUT)
    names = binlog_names(leader.port)
    dry_run = {"to": names[-1], "dry_run": True}
    wait_until(
        lambda: call(leader, "POST", "/v1/binlogs/purge", dry_run)["held"] == 0,
        TIMEOUT,
        "the replica to release the old binlogs",
        interval=0.1,
    )
    return names


def _wait_binlogs(mixed: MixedCluster, names: list[str]) -> None:
    def listed() -> list[list[str]]:
        return [binlog_names(node.port) for node in mixed.nodes]

    what = f"all nodes to list {names}"
    wait_until(lambda: all(found == names for found in listed()), TIMEOUT, what, found=lambda: str(listed()))
