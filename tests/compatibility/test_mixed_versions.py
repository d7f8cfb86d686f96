"""Nodes of the last release ("old") and of the working tree ("new") run in one cluster, as in a rolling upgrade."""

import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from http import HTTPStatus
from unittest.mock import MagicMock

import pytest
from click.testing import CliRunner
from support.testbeds.fixtures import Pool

from compatibility.commands import SCENARIOS
from compatibility.doubts import cause_doubt, compare, wait_not_promotable
from compatibility.mixed_cluster import MixedCluster
from compatibility.observe import (
    TIMEOUT,
    call,
    has_copied_log,
    local_status,
    schema_fields,
    server_health,
    verify_log,
    wait_read_route,
)
from compatibility.versions import Version, VersionedNode
from kingbus_node.admin.commands import AdminCommands
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.cli.app import main
from kingbus_node.config.live import LiveConfig
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, connect
from kingbus_node.demo.servers.replication import executed_gtids, wait_caught_up
from kingbus_node.demo.waiting import wait_until


@pytest.fixture(scope="module")
def mixed(module_pool: Pool) -> MixedCluster:
    return MixedCluster(module_pool)


def test_every_forwarded_command_has_a_scenario() -> None:
    config = MagicMock()
    config.admin.token_file = None
    commands = AdminCommands(LiveConfig(config), *(MagicMock() for _ in range(8)))
    forwarders = commands._forwarders.values()
    forwarded = {f"{forwarder._stream}/{name}" for forwarder in forwarders for name in forwarder._commands}
    assert forwarded == {command for scenario in SCENARIOS.values() for command in scenario.commands}


@pytest.mark.parametrize("version", Version, ids=lambda version: f"{version}-leader")
def test_other_version_completes_the_quorum_and_serves_same_bytes(mixed: MixedCluster, version: Version) -> None:
    follower, leader = mixed.node(version.other), mixed.node(version)
    mixed.make_leader(leader)
    with paused([node for node in mixed.nodes if node not in (leader, follower)]):
        mixed.write()
    run_command(follower, f"wait nodes --timeout {TIMEOUT}")
    run_command(leader, f"wait source --timeout {TIMEOUT}")
    mixed.check_replication()
    check_plain_commands(leader, follower)


def test_api_keeps_every_json_field_of_the_release(mixed: MixedCluster) -> None:
    def fields(version: Version) -> set[str]:
        document = call(mixed.node(version), "GET", "/openapi.json")
        return {f"{schema}.{field}" for schema, names in schema_fields(document) for field in names}

    released = fields(Version.OLD)
    assert len(released) >= 100
    assert released - fields(Version.NEW) == set()


def run_command(node: VersionedNode, command: str) -> None:
    admin = ["--admin", f"http://127.0.0.1:{node.admin_port}", "--token-file", str(node.directory / "token")]
    done = CliRunner().invoke(main, [*command.split(), *admin], catch_exceptions=False)
    assert done.exit_code == 0, f"{command} on {node!r}: {done.output}"


def check_plain_commands(*nodes: VersionedNode) -> None:
    """Run the commands that change nothing. A node merges its peers' JSON into its own, whatever their release."""
    for node in nodes:
        for command in (
            "status", "members list", "leader show", "gtid executed", "source show", "source primary",
            "archive status", "replicas list --all", "binlogs list", "binlogs find --time 1h",
        ):  # fmt: skip
            run_command(node, command)


def test_each_version_restores_the_route_that_the_other_withdrew(pool: Pool) -> None:
    mixed = MixedCluster(pool)
    old, new = mixed.node(Version.OLD), mixed.node(Version.NEW)

    def wait_route(status: HTTPStatus) -> None:
        def answers() -> set[int]:
            return {node.request("GET", f"/v1/source/primary/127.0.0.1:{mixed.source.port}")[0] for node in mixed.nodes}

        wait_until(lambda: answers() == {status}, TIMEOUT, f"all nodes to answer {status}", interval=0.1)

    mixed.make_leader(old)
    for successor in (new, old):
        mixed.source.kill()
        wait_route(HTTPStatus.SERVICE_UNAVAILABLE)
        mixed.transfer_leadership(successor)
        mixed.source.start()
        wait_route(HTTPStatus.OK)
        mixed.wait_protected()
    mixed.check_replication()


@pytest.mark.parametrize("version", Version, ids=lambda version: f"{version}-marks")
def test_doubts_comparisons_and_read_route_pass_to_the_other_version(mixed: MixedCluster, version: Version) -> None:
    second, first = mixed.node(version.other), mixed.node(version)
    replica = f"127.0.0.1:{mixed.replica.port}"
    mixed.make_leader(first)
    wait_read_route(mixed.nodes, replica, takes_reads=True)
    cause_doubt(first, mixed.replica)

    mixed.make_leader(second)
    wait_not_promotable(second, replica, "it was set to ignore replication errors")
    wait_read_route(mixed.nodes, replica, takes_reads=False)
    started = int(time.time())
    compare(first, replica)
    wait_read_route(mixed.nodes, replica, takes_reads=True)

    mixed.make_leader(first)
    mixed.wait_protected()
    assert server_health(first, replica)["compared_at"] >= started


def test_source_variables_survive_an_old_leader(mixed: MixedCluster) -> None:
    old, new = mixed.node(Version.OLD), mixed.node(Version.NEW)

    def offset() -> int:
        with connect(new.port, user=REPLICATION_USER, password=REPLICATION_PASSWORD) as client, client.cursor() as rows:
            rows.execute("SELECT @@GLOBAL.auto_increment_offset")
            return rows.fetchone()[0]

    try:
        mixed.source.sql("SET GLOBAL auto_increment_offset = 3")
        mixed.make_leader(new)
        wait_until(lambda: offset() == 3, TIMEOUT, "the new leader to store the variables")
        mixed.make_leader(old)
        mixed.check_replication()
        assert offset() == 3
    finally:
        mixed.source.sql("SET GLOBAL auto_increment_offset = 1")
    verify_log(old)


@pytest.mark.parametrize("scenario", SCENARIOS)
@pytest.mark.parametrize("version", Version, ids=lambda version: f"{version}-leader")
def test_follower_forwards_commands_to_other_version(mixed: MixedCluster, version: Version, scenario: str) -> None:
    follower, leader = mixed.node(version.other), mixed.node(version)
    mixed.make_leader(leader)
    SCENARIOS[scenario].run(mixed, leader, follower)


@pytest.mark.parametrize(
    ("version", "crash"),
    [
        pytest.param(Version.NEW, False, id="rollback-after-clean-stop"),
        pytest.param(Version.OLD, True, id="upgrade-after-kill"),
        pytest.param(Version.NEW, True, id="rollback-after-kill"),
    ],
)
def test_other_version_opens_data_directory(mixed: MixedCluster, version: Version, crash: bool) -> None:
    node = mixed.node(version)
    others = [other for other in mixed.nodes if other is not node]
    leader = others[0]
    mixed.make_leader(leader)
    mixed.write()  # the newest segment is now one that `version` created

    with mixed.workload.in_background():
        start = local_status(leader)["last_index"]
        wait_until(lambda: acknowledged_index(leader, node) >= start + 20, TIMEOUT, "commits under load")
        before = local_status(node)
        acknowledged = acknowledged_index(leader, node)
        if crash:
            node.kill()
        else:
            node.stop()
    log_start = node.log.stat().st_size

    # With its peers paused, the node has only what it recovers from its own directory.
    node.version = version.other
    with paused(others):
        recovered = local_status(node.start(ready=False))
    node.check_version()
    assert (recovered["cluster_id"], recovered["disk"]) == (before["cluster_id"], before["disk"])
    assert recovered["term"] >= before["term"]
    assert recovered["last_index"] >= acknowledged

    mixed.make_leader(node)
    mixed.check_replication()
    verify_log(node)
    assert local_status(node)["disk"] == before["disk"]
    assert not has_copied_log(node, log_start)


def acknowledged_index(leader: VersionedNode, follower: VersionedNode) -> int:
    """Return the last entry that `follower` has reported to `leader` as durable."""
    (member,) = (member for member in local_status(leader)["members"] if member["name"] == follower.name)
    return int(member["match_index"] or 0)


@contextmanager
def paused(nodes: list[VersionedNode]) -> Iterator[None]:
    """Keep `nodes` stopped with SIGSTOP."""
    with ExitStack() as stack:
        for node in nodes:
            node.pause()
            stack.callback(node.resume)
        yield


def test_old_nodes_keep_working_after_a_new_leader_records_an_import(mixed: MixedCluster) -> None:
    old, new, imported = mixed.node(Version.OLD), mixed.node(Version.NEW), "3e11fa47-71ca-11e1-9e33-c80aa9429562:1-5"
    mixed.make_leader(new)
    for server in (mixed.replica, mixed.source):
        server.sql(f"SET GLOBAL gtid_purged = '+{imported}'")
    wait_until(lambda: f"{imported} in no binlog" in new.log_tail(), TIMEOUT, "the next poll", found=new.log_tail)
    mixed.make_leader(old)
    mixed.write()
    logged = GtidSet.parse(executed_gtids(mixed.source)) - GtidSet.parse(imported)
    wait_until(
        lambda: all(GtidSet.parse(node.executed_gtids()) == logged for node in mixed.nodes), TIMEOUT, "all nodes"
    )
    wait_caught_up(mixed.source, mixed.replica, TIMEOUT)
