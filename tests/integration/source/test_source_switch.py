"""Another server becomes the source: by command, as the next endpoint, or through a DNS change.

The cluster replicates from it only if it has every transaction in the log. Replicas are not affected.
"""

import itertools
import json
import socket
import urllib.request
from pathlib import Path

import pytest
from support.commands import kingbus
from support.manual.compatibility import Reads
from support.nodes.ingest import Ingest
from support.nodes.processes import NodeProcess
from support.nodes.status import source_status, wait_source_status
from support.servers.switching import caught_up_replica, promote, purge
from support.testbeds.chain import SOURCE, Chain
from support.testbeds.fixtures import Pool
from support.workloads.workload import Workload

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Server, text
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, status, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.source.names import comes_after
from kingbus_node.source.status import SourceState
from kingbus_node.util.addresses import Address


def metrics(node: NodeProcess) -> str:
    with urllib.request.urlopen(f"http://127.0.0.1:{node.admin_port}/metrics", timeout=10) as response:
        content: bytes = response.read()
    return content.decode()


def served_names(node: NodeProcess) -> list[str]:
    with urllib.request.urlopen(f"http://127.0.0.1:{node.admin_port}/v1/binlogs", timeout=10) as response:
        return [str(one["name"]) for one in json.load(response)]


def assert_rising(names: list[str]) -> None:
    assert all(comes_after(name, before) for before, name in itertools.pairwise(names))
    assert len({name.rpartition(".")[0] for name in names}) == 1


def last_of(gtids: str) -> int:
    """Return the last sequence number of a GTID set with one UUID, or of a position in one domain."""
    return int(gtids.replace(":", "-").split("-")[-1])


@pytest.mark.long(but="mariadb")
def test_switch_to_promoted_replica_keeps_replicas_connected(chain: Chain, reads: Reads) -> None:
    replica = chain.replica()
    chain.workload.small()
    chain.workload.flush_logs()
    chain.workload.small()
    chain.converge(replica)
    before = served_names(chain.node)
    second = caught_up_replica(chain.source, chain.pool)
    # Serve processes report their replicas to the core with a short delay.
    connections = wait_until(lambda: replica_connections(chain.node), 60, "the replica to be told of")

    promote(second)
    done = kingbus(chain.node, "source", "switch", f"127.0.0.1:{second.port}", check=False)
    assert done.returncode == 0, done.stderr
    moved = Chain(chain.pool, chain.workload.at(second), chain.node)
    with moved.workload.in_background():
        moved.workload.small()
        moved.workload.flush_logs()
        moved.workload.random_transactions(seed=1, count=30)
    moved.converge(replica)
    after = served_names(chain.node)
    assert after[: len(before)] == before
    assert len(after) >= len(before) + 2
    assert_rising(after)
    assert replica_connections(chain.node) == connections, "the replica was not sent away"
    now = status(replica)
    assert now is not None
    assert (now.io_error, now.sql_error, now.source_file) == ("", "", after[-1])
    late = moved.replica()
    moved.converge(late)
    reads(second, "a switch to a promoted replica, under load")


@pytest.mark.long(but="mariadb")
def test_promoted_replica_is_not_listed_as_disconnected(chain: Chain) -> None:
    replica = chain.replica()
    chain.workload.small(3)
    chain.converge(replica)

    def known() -> str:
        url = f"http://127.0.0.1:{chain.node.admin_port}/v1/replicas?all=true"
        with urllib.request.urlopen(url, timeout=60) as answer:
            return str(json.load(answer))

    promote(replica)
    wait_until(lambda: "'connected': False" in known(), 60, "the node to see that it left", found=known)
    done = kingbus(chain.node, "source", "switch", f"127.0.0.1:{replica.port}", check=False)
    assert done.returncode == 0, done.stderr
    assert known() == "[]"


def test_errant_transactions_of_former_source_are_reported(pool: Pool) -> None:
    """Like a native source, the cluster accepts it as a replica because it lacks nothing. But its rows differ."""
    former = pool.server("mysql-8.4")
    work = Workload(former).create()
    node = pool.node(former)
    second = caught_up_replica(former, pool)
    Chain(pool, work, node).wait_node()
    assert kingbus(node, "source", "stop", check=False).returncode == 0
    second.sql("STOP REPLICA")
    work.small(1)
    lost = f"{text(former.value('SELECT @@server_uuid'))}:{last_of(executed_gtids(former))}"
    promote(second)
    assert kingbus(node, "source", "switch", f"127.0.0.1:{second.port}", check=False).returncode == 0
    wait_source_status(node, state="connected")
    replicate(former, Upstream(node.port))

    def seen() -> list[object]:
        replicas = node.status()["replicas"]
        assert isinstance(replicas, list)
        return [one["only_there"] for one in replicas]

    wait_until(lambda: seen() == [lost], 60, "its own to be told", found=lambda: str(seen()))


@pytest.mark.long(but="mysql")
def test_switch_skips_unresponsive_endpoints(chain: Chain) -> None:
    chain.workload.small(3)
    chain.wait_node()
    second = caught_up_replica(chain.source, chain.pool)
    promote(second)
    with socket.create_server(("127.0.0.1", 0)) as one, socket.create_server(("127.0.0.1", 0)) as other:
        ports = one.getsockname()[1], other.getsockname()[1], second.port
        done = kingbus(chain.node, "source", "switch", *(f"127.0.0.1:{port}" for port in ports), check=False)
        assert done.returncode == 0, done.stderr
        assert (source_status(chain.node)["state"], source_status(chain.node)["endpoint"]) == (
            "connected",
            f"127.0.0.1:{second.port}",
        )


def replica_connections(node: NodeProcess) -> list[object]:
    replicas = node.status()["replicas"]
    assert isinstance(replicas, list)
    return [one["connection"] for one in replicas]


@pytest.mark.long(but="mariadb")
def test_switch_to_server_that_lacks_transactions_needs_force(chain: Chain, reads: Reads) -> None:
    chain.workload.small(3)
    second = caught_up_replica(chain.source, chain.pool)
    promote(second)
    has = last_of(executed_gtids(chain.source))
    chain.workload.small(4)
    chain.wait_node()
    held = chain.node.executed_gtids()
    refused = kingbus(chain.node, "source", "switch", f"127.0.0.1:{second.port}", check=False)
    assert refused.returncode == 1
    missing = f"{held.split(':')[0]}:{has + 1}-{has + 4}" if chain.source.flavor is Flavor.MYSQL else held
    assert f" lacks {missing}, which the log holds. " in refused.stderr
    assert source_status(chain.node)["endpoint"] == f"127.0.0.1:{chain.source.port}"
    chain.workload.small(1)
    chain.wait_node()

    done = kingbus(chain.node, "source", "switch", f"127.0.0.1:{second.port}", "--force", check=False)
    assert done.returncode == 0, done.stderr
    wait_source_status(chain.node, state="connected", endpoint=f"127.0.0.1:{second.port}")
    shown = json.loads(kingbus(chain.node, "source", "show", "-o", "json", check=False).stdout)
    assert shown["settings"]["accept_missing"] == (
        f"{held.split(':')[0]}:{has + 1}-{has + 5}"
        if chain.source.flavor is Flavor.MYSQL
        else chain.node.executed_gtids()
    )
    chain.workload.at(second).small(2)
    mysql = chain.source.flavor is Flavor.MYSQL
    own = f"{text(second.value('SELECT @@server_uuid'))}:1-2" if mysql else executed_gtids(second)
    wait_until(
        lambda: own in chain.node.executed_gtids(), 60, f"{own} of the new source", found=chain.node.executed_gtids
    )
    reads(second, "lacks transactions at a switch: refused unless forced")


@pytest.mark.long(but="mysql")
def test_switch_over_purged_binlogs_needs_accept_purged(chain: Chain) -> None:
    """With --force alone, replicas would silently miss the transactions. With --accept-purged they get an error."""
    replica = chain.replica()
    chain.workload.small(3)
    chain.converge(replica)
    chain.node.command("POST", "/v1/source/stop")
    second = caught_up_replica(chain.source, chain.pool)
    first = last_of(executed_gtids(chain.source)) + 1
    chain.workload.small(3)
    wait_caught_up(chain.source, second)
    purge(second)
    wanted = missing(chain, first, first + 2)
    for force in ((), ("--force",)):
        refused = kingbus(chain.node, "source", "switch", f"127.0.0.1:{second.port}", *force, check=False)
        assert refused.returncode == 1
        assert f"has purged binary logs that Kingbus needs (missing: {wanted})." in refused.stderr
    done = kingbus(chain.node, "source", "switch", f"127.0.0.1:{second.port}", "--accept-purged", check=False)
    assert done.returncode == 0, done.stderr
    assert executed_gtids(second) == chain.node.executed_gtids()
    wait_told_of_missing_transactions(replica, wanted)
    promote(second)
    chain.workload.at(second).small(3)
    wait_until(
        lambda: chain.holds(executed_gtids(second)),
        60,
        "what the new source has written",
        found=chain.node.executed_gtids,
    )


def test_switch_detects_gap_after_mariadb_reset_master(pool: Pool) -> None:
    """An up-to-date replica has reset its binlogs. A reader that is behind would get only what follows the gap."""
    chain = Chain.start(pool, Flavor.MARIADB)
    chain.workload.small(3)
    chain.wait_node()
    second = caught_up_replica(chain.source, pool)
    chain.node.command("POST", "/v1/source/stop")
    first = last_of(executed_gtids(chain.source)) + 1
    chain.workload.small(3)
    wait_caught_up(chain.source, second)
    second.sql("STOP SLAVE", "RESET MASTER", "START SLAVE")
    chain.workload.small(2)
    wait_caught_up(chain.source, second)
    promote(second)
    refused = kingbus(chain.node, "source", "switch", f"127.0.0.1:{second.port}", check=False)
    assert refused.returncode == 1
    assert f"(missing: {missing(chain, first, first + 2)}). " in refused.stderr


def wait_told_of_missing_transactions(replica: Server, missing: str) -> None:
    """Wait until the replica is refused, with the missing transactions named if its flavor reports them."""
    mysql = replica.flavor is Flavor.MYSQL
    wanted = f"the missing transactions are '{missing}'" if mysql else "Could not find GTID state requested by slave"

    def is_refused() -> bool:
        now = status(replica)
        return now is not None and wanted in now.io_error

    wait_until(is_refused, 90, "the replica to be told what it lacks", found=lambda: str(status(replica)))


@pytest.mark.long(but="mariadb")
def test_purged_errant_transactions_need_accept_purged(chain: Chain, reads: Reads) -> None:
    """The new source was written to long ago, while it was a replica."""
    replica = chain.replica()
    second = caught_up_replica(chain.source, chain.pool)
    mysql = chain.source.flavor is Flavor.MYSQL
    second.sql(*([] if mysql else ["SET SESSION gtid_domain_id = 7"]), "CREATE USER monitor IDENTIFIED BY 'x'")
    own = f"{text(second.value('SELECT @@server_uuid'))}:1" if mysql else f"7-{second.server_id}-1"
    purge(second)
    chain.workload.small(3)
    chain.converge(replica)
    wait_caught_up(chain.source, second)
    promote(second)
    refused = kingbus(chain.node, "source", "switch", f"127.0.0.1:{second.port}", check=False)
    assert refused.returncode == 1
    assert f"(missing: {own if mysql else f'domain 7: up to {own}'}). " in refused.stderr

    done = kingbus(chain.node, "source", "switch", f"127.0.0.1:{second.port}", "--accept-purged", check=False)
    assert done.returncode == 0, done.stderr
    gtid = chain.node.status()["gtid"]
    assert isinstance(gtid, dict)
    assert own in gtid["purged"]
    assert own in gtid["executed"]
    wait_told_of_missing_transactions(replica, own)
    if mysql:
        replica.sql("STOP REPLICA", f"SET GLOBAL gtid_purged = '+{own}'", "START REPLICA")
    else:
        position = text(replica.value("SELECT @@gtid_slave_pos"))
        replica.sql("STOP SLAVE", f"SET GLOBAL gtid_slave_pos = '{position},{own}'", "START SLAVE")
    moved = Chain(chain.pool, chain.workload.at(second), chain.node)
    moved.workload.small(3)
    moved.converge(replica)
    reads(
        second, "has purged transactions of its own at a switch: needs --accept-purged, replicas learn what they lack"
    )


def missing(chain: Chain, first: int, last: int) -> str:
    """Format a range of the source's transactions as a refusal does."""
    if chain.source.flavor is Flavor.MYSQL:
        return f"{text(chain.source.value('SELECT @@server_uuid'))}:{first}-{last}"
    gtid = f"0-{chain.source.server_id}"
    return f"domain 0: after {gtid}-{first - 1}, up to {gtid}-{last}"


@pytest.mark.long(but="mariadb")
def test_purged_gtids_are_reported_until_an_endpoint_has_them(pool: Pool, flavor: Flavor, reads: Reads) -> None:
    """They appear in the status, the metrics and the log, and replication resumes automatically."""
    source = pool.server(SOURCE[flavor])
    workload = Workload(source).create()
    second = caught_up_replica(source, pool)
    endpoints = [f"127.0.0.1:{one.port}" for one in (source, second)]
    node = pool.node(source, {"source": {"endpoints": endpoints, "retry": {"initial": "50ms", "max": "500ms"}}})
    chain = Chain(pool, workload, node)
    replica = chain.replica()
    workload.small(3)
    chain.converge(replica)
    node.stop()
    first = last_of(executed_gtids(source)) + 1
    workload.small(5)
    wait_caught_up(source, second)
    second.stop()
    purge(source)
    workload.small(2)

    node.start(ready=False)
    wanted = missing(chain, first, first + 4)
    found = wait_source_status(node, state="refused", missing=wanted)
    assert f"has purged binary logs that Kingbus needs (missing: {wanted})" in str(found["error"])
    assert f"source {endpoints[0]}: the source has purged" in node.log.read_text()
    assert wanted in node.log.read_text()
    assert f'kingbus_source_missing{{gtids="{wanted}"}} 1.0' in metrics(node)
    assert 'kingbus_source_state{state="refused"} 1.0' in metrics(node)
    wait_until(
        lambda: f"{endpoints[1]}: cannot connect" in str(source_status(node)["error"]), 30, "the other to be told of"
    )
    assert node.log.read_text().count("the source has purged") == 1, "told once, not at each attempt"

    second.start()
    wait_source_status(node, state="connected", endpoint=endpoints[1], missing=None, error=None)
    assert "kingbus_source_missing{" not in metrics(node)
    wait_caught_up(source, second)
    promote(second)
    moved = Chain(pool, workload.at(second), node)
    moved.workload.small(3)
    moved.converge(replica)
    reads(source, "purged binlogs: refused until an endpoint has them")


@pytest.mark.long(but="mysql")
def test_next_endpoint_is_used_once_it_has_caught_up(pool: Pool, flavor: Flavor, reads: Reads) -> None:
    source = pool.server(SOURCE[flavor])
    workload = Workload(source).create()
    second = caught_up_replica(source, pool)
    word = "REPLICA" if flavor is Flavor.MYSQL else "SLAVE"
    second.sql(f"STOP {word} SQL_THREAD")
    endpoints = [f"127.0.0.1:{one.port}" for one in (source, second)]
    node = pool.node(source, {"source": {"endpoints": endpoints, "retry": {"initial": "50ms", "max": "500ms"}}})
    chain = Chain(pool, workload, node)
    replica = chain.replica()
    has = last_of(executed_gtids(source))
    workload.small(5)
    chain.converge(replica)
    held = node.executed_gtids()
    wait_until(lambda: has_received(second, source), 60, "the second to have received what it does not execute")
    source.kill()
    lacking = f"{held.split(':')[0]}:{has + 1}-{has + 5}" if flavor is Flavor.MYSQL else held
    wait_source_status(node, state="refused", missing=lacking)
    assert node.executed_gtids() == held

    second.sql(f"START {word} SQL_THREAD")
    wait_source_status(node, state="connected", endpoint=endpoints[1], missing=None)
    promote(second)
    moved = Chain(pool, workload.at(second), node)
    moved.workload.small(3)
    moved.converge(replica)
    assert_rising(served_names(node))
    reads(second, "fallback to the next endpoint")


def has_received(replica: Server, source: Server) -> bool:
    now, (name, size, *_) = status(replica), source.sql("SHOW BINARY LOGS")[-1]
    return now is not None and (now.source_file, now.read_position) == (text(name), int(text(size)))


@pytest.mark.long
def test_compression_setting_changes_at_runtime(chain: Chain, reads: Reads) -> None:
    """The operator changes it this way. The node reconnects without a restart, and loses nothing."""

    def compression() -> object:
        shown = kingbus(chain.node, "source", "show", "-o", "json", check=False)
        assert shown.returncode == 0, shown.stderr
        return json.loads(shown.stdout)["compression"]

    replica = chain.replica()
    best = "zstd" if chain.source.flavor is Flavor.MYSQL else "zlib"
    for allowed, wanted in ((["zstd", "zlib"], best), (["uncompressed"], None)):
        chain.node.command("PUT", "/v1/source", {"compression": allowed})
        what = f"the connection to be compressed with {wanted}"
        wait_until(lambda wanted=wanted: compression() == wanted, 60, what)  # type: ignore[misc]
        chain.workload.small()
        chain.converge(replica)
    reads(chain.source, "compression: changed while the cluster runs")


@pytest.fixture
def names(monkeypatch: pytest.MonkeyPatch) -> dict[str, int]:
    """Return a mutable map from host names to loopback ports, which replaces DNS for those names in this process."""
    known: dict[str, int] = {}
    look_up = socket.getaddrinfo

    def answer(host: str, port: int, *rest: int, **more: int) -> object:
        return look_up("127.0.0.1", known[host], *rest, **more) if host in known else look_up(host, port, *rest, **more)

    monkeypatch.setattr(socket, "getaddrinfo", answer)
    return known


@pytest.mark.long(but="mysql")
def test_dns_change_is_followed_only_to_a_caught_up_server(
    names: dict[str, int], pool: Pool, flavor: Flavor, tmp_path: Path, reads: Reads
) -> None:
    source = pool.server(SOURCE[flavor])
    work = Workload(source).create()
    second, unrelated = caught_up_replica(source, pool), pool.server(SOURCE[flavor])
    names["db.example"] = source.port
    ingest = Ingest(tmp_path / "ingest", source)
    with ingest.running(endpoints=[Address("db.example", 3306)]) as running:
        work.small()
        running.wait_all()
        held = str(running.log.state.executed)
        wait_caught_up(source, second)
        promote(second)

        names["db.example"] = unrelated.port  # a wrong DNS record
        source.stop()
        refused = running.wait_for(SourceState.REFUSED)
        assert refused.missing == held
        assert ", which the log holds" in (refused.error or "")
        assert str(running.log.state.executed) == held

        file = second.data / second.binary_logs()[-1]
        before = file.stat().st_size
        names["db.example"] = second.port
        work.at(second).small(5)
        wait_until(lambda: str(running.log.state.executed) == executed_gtids(second), 60, "what the second has written")
        stored = running.files(served=True)
        assert_rising(list(stored))
        assert list(stored.values())[-1].endswith(file.read_bytes()[before:])
    reads(second, "a DNS name that moves to another server")


@pytest.mark.long(but="mariadb")
def test_resume_and_switch_work_without_binlog_checksums(pool: Pool, flavor: Flavor) -> None:
    """For a dump that starts mid-file, the source alters the format description event but keeps its old checksum."""
    chain = Chain.start(pool, flavor, options={"binlog-checksum": "NONE"})
    replica = chain.replica()
    chain.workload.small()
    chain.wait_node()
    chain.node.stop()
    chain.node.start()
    chain.workload.small()
    chain.converge(replica)

    second = pool.server(SOURCE[flavor], options={"binlog-checksum": "NONE"})
    replicate(second, Upstream(chain.source.port))
    wait_caught_up(chain.source, second)
    promote(second)
    done = kingbus(chain.node, "source", "switch", f"127.0.0.1:{second.port}", check=False)
    assert done.returncode == 0, done.stderr
    moved = Chain(pool, chain.workload.at(second), chain.node)
    moved.workload.small()
    moved.converge(replica)
