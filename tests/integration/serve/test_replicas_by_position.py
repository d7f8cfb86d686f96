"""Replicas that use file and position, and so count the bytes they receive, survive source switches."""

import json
import re
import subprocess
import urllib.request
from contextlib import closing
from pathlib import Path

import pytest
from support.clients.raw import dump, environment, fetch_files, file_command, remote
from support.nodes.processes import NodeProcess
from support.servers.switching import follow, restart_receiver, start_candidate, switch_to
from support.testbeds.chain import Chain
from support.workloads.repeating import repeating
from unit.serve.binlogs import events_of

from kingbus_node.binlog.constants import FIRST_POSITION, EventType, Flavor
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Server, connect, text
from kingbus_node.demo.servers.replication import FilePosition, Upstream, replicate, status, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.source import names


def files(chain: Chain) -> list[dict[str, object]]:
    """Return the node's binlog files, as its API lists them."""
    with urllib.request.urlopen(f"http://127.0.0.1:{chain.node.admin_port}/v1/binlogs", timeout=10) as response:
        listed: list[dict[str, object]] = json.load(response)
    return listed


def exported(node: NodeProcess, name: str) -> bytes:
    with urllib.request.urlopen(f"http://127.0.0.1:{node.admin_port}/v1/binlogs/{name}", timeout=10) as response:
        content: bytes = response.read()
    return content


def end_of(source: Server) -> int:
    """Return the end position of the source's last file."""
    return int(text(source.sql("SHOW BINARY LOGS")[-1][1]))


def read_position(replica: Server) -> tuple[str, int]:
    now = status(replica)
    assert now is not None
    return now.source_file, now.read_position


def check_mysqlbinlog_keeps_positions(chain, copy):
    """Check that positions after a skipped range are right, in mysqlbinlog's `copy` and when it reads from the node."""
    binaries = chain.source.binaries
    commits = [
        row[4]
        for row in chain.source.sql(f"SHOW BINLOG EVENTS IN '{files(chain)[-1]['source_name']}'")
        if text(row[2]) == "Xid"
    ]
    for command in ([*remote(binaries, chain.node.port), copy.name], [binaries.binlog, "--no-defaults", copy]):
        printed = subprocess.run(
            [*command, f"--stop-position={commits[-2]}"], env=environment(), capture_output=True, check=True
        )
        assert int(re.findall(rb"end_log_pos (\d+)", printed.stdout)[-1]) == int(commits[-2])
    header, *events = (event for event in events_of(copy.read_bytes()) if event[4] != EventType.IGNORABLE)
    stored_header, *stored = events_of(exported(chain.node, copy.name))
    assert events == stored
    assert header[4:-4] == stored_header[4:-4]  # without its time and checksum
    assert copy.stat().st_size == end_of(chain.source)


@pytest.mark.long(but="mariadb")
def test_replica_by_position_skips_duplicate_range_after_switch(chain: Chain, tmp_path: Path) -> None:
    second = start_candidate(chain)
    replicas = [chain.replica(FilePosition(), release) for release in chain.releases]
    # A downstream cluster also counts bytes.
    endpoint = f"127.0.0.1:{chain.node.port}"
    downstream = chain.pool.node(chain.source, {"source": {"endpoints": [endpoint], "server_id": 4321}})
    chain.workload.small(20)
    chain.converge(*replicas)
    before = files(chain)[-1]["name"]
    moved = switch_to(chain, second)

    # The log already has all of the new source's transactions, so only the header events of its file are served.
    wait_until(lambda: files(chain)[-1]["name"] != before, 60, "the new source's file")
    file = str(files(chain)[-1]["name"])
    for replica in replicas:
        wait_until(lambda r=replica: read_position(r)[0] == file, 60, f"{replica!r} to come to {file}")  # type: ignore[misc]
        restart_receiver(replica)
    moved.workload.small(3)
    moved.converge(*replicas)
    assert [read_position(replica) for replica in replicas] == [(file, end_of(moved.source))] * len(replicas)

    for replica in replicas:
        restart_receiver(replica)
    downstream.kill()
    downstream.start(ready=False)
    moved.workload.small(3)
    moved.converge(*replicas)
    whole = exported(moved.node, file)
    wait_until(
        lambda: exported(downstream, file) == whole,
        60,
        f"{downstream!r} to hold the same",
        found=downstream.executed_gtids,
    )

    # The API reports the stored size. SHOW BINARY LOGS reports the end position, for clients that use positions.
    assert files(chain)[-1]["size"] == len(exported(moved.node, file))
    end = end_of(moved.source)
    link = connect(moved.node.port, user=REPLICATION_USER, password=REPLICATION_PASSWORD)
    with closing(link), link.cursor() as cursor:
        cursor.execute("SHOW BINARY LOGS")
        assert [text(value) for value in cursor.fetchall()[-1][:2]] == [file, str(end)]
    fetch_files(moved.source.binaries, moved.node.port, tmp_path / "copy", [file])
    check_mysqlbinlog_keeps_positions(moved, tmp_path / "copy" / file)
    refused = dump(moved.node.port, file_command(file, end - 4000), ["SET @master_binlog_checksum = 'CRC32'"]).end
    assert refused is not None
    assert b"is not available: the transactions after position" in refused.payload


@pytest.mark.long(but="mysql")
def test_replica_disconnected_at_rotate_resumes_in_next_file(chain: Chain) -> None:
    """The new source's file names differ from the node's, so its ROTATE event must not lead into an old file."""
    second = start_candidate(chain)
    proxy = chain.pool.proxy(chain.node.port)
    replica = chain.pool.server(chain.releases[-1])
    prefix = "SOURCE" if replica.flavor is Flavor.MYSQL else "MASTER"
    # the proxy must see plaintext
    replicate(replica, Upstream(proxy.port), FilePosition(), options=f", {prefix}_SSL = 0")
    chain.workload.small(3)
    chain.converge(replica)
    moved = switch_to(chain, second)
    moved.workload.small(3)
    moved.converge(replica)
    following = next(names.next_file_names(moved.source.binary_logs()[-1], 1))
    checksum = 4
    proxy.cut_after_match(FIRST_POSITION.to_bytes(8, "little") + following.encode(), checksum)
    moved.workload.flush_logs()
    moved.workload.small(3)
    moved.converge(replica)
    assert read_position(replica)[0] == files(moved)[-1]["name"]


@pytest.mark.long(but="mariadb")
def test_replica_of_new_source_moves_to_node_by_listed_file_name(chain: Chain) -> None:
    """Follows docs/reference/replicas.md. With the source's own file name, the replica would get old rows."""
    second = start_candidate(chain)
    chain.workload.small(3)
    chain.wait_node()
    moved = switch_to(chain, second)
    moved.workload.small(3)
    replica = chain.pool.server(chain.releases[0])
    replicate(replica, Upstream(second.port), FilePosition())
    wait_caught_up(second, replica)
    file, position = read_position(replica)
    moved.wait_node()
    assert [one["source_name"] for one in files(moved)[:-1]] == [None] * (len(files(moved)) - 1)
    (name,) = (str(one["name"]) for one in files(moved) if one["source_name"] == file)
    assert name != file
    replicate(replica, moved.upstream, FilePosition(name, position))
    moved.workload.small(3)
    moved.converge(replica)


@pytest.mark.long
def test_replicas_by_position_survive_repeated_switches(chain: Chain) -> None:
    """Three servers take turns as the source under load, while one replica keeps reconnecting."""
    servers = [chain.source, start_candidate(chain), start_candidate(chain)]
    steady, restless = replicas = [chain.replica(FilePosition(), chain.releases[-1]) for _ in range(2)]
    with repeating(lambda: restart_receiver(restless), 0.2):
        for turn in range(1, 6):
            with chain.workload.in_background(), chain.workload.in_background():
                chain.workload.random_transactions(seed=turn, count=25)
                chain.workload.flush_logs()
                chain.workload.random_transactions(seed=-turn, count=25)
                if turn % 2:
                    chain.workload.flush_logs()
            before, source = chain.source, servers[turn % len(servers)]
            chain = switch_to(chain, source)
            for server in servers:
                if server not in (source, before):
                    wait_caught_up(before, server)
                if server is not source:
                    follow(server, source)
        chain.workload.random_transactions(seed=0, count=25)
        chain.converge(steady)
    chain.converge(*replicas)
    names_served = [one["name"] for one in files(chain)]
    assert read_position(steady) == read_position(restless) == (names_served[-1], end_of(chain.source))
