"""Another server becomes the source: by command, as the next endpoint, or behind a name that points elsewhere now.

It is read from only if it has all that the cluster has, and replicas notice nothing.
"""

from __future__ import annotations

import itertools
import json
import socket
import urllib.request
from pathlib import Path

import pytest
from support.servers.chain import SOURCE, Chain
from support.servers.compatibility import Reads
from support.servers.fixtures import Pool
from support.servers.ingest import Ingest
from support.servers.source_commands import run_source_command, source_status, wait_source_status
from support.servers.switching import caught_up_replica, promote, purge
from support.servers.workload import Workload

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.nodes.node_process import NodeProcess
from kingbus_node.demo.servers.instance import Server, text
from kingbus_node.demo.servers.replication import Upstream, executed, replicate, status, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.source.names import comes_after
from kingbus_node.source.reader import SourceState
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
    """The last number of a set with one UUID, or of a position in one domain."""
    return int(gtids.replace(":", "-").split("-")[-1])


@pytest.mark.long(but="mariadb")
def test_the_source_is_switched_to_a_promoted_replica_and_replicas_notice_nothing(chain: Chain, reads: Reads) -> None:
    replica = chain.replica()
    chain.workload.small()
    chain.workload.flush_logs()
    chain.workload.small()
    chain.converge(replica)
    before = served_names(chain.node)
    second = caught_up_replica(chain.source, chain.pool)
    # The workers tell the core of their replicas a moment after these have begun.
    connections = wait_until(lambda: replica_connections(chain.node), 60, "the replica to be told of")

    promote(second)
    done = run_source_command(chain.node, "switch", f"127.0.0.1:{second.port}")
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


def test_a_replica_that_was_promoted_is_not_away(chain: Chain) -> None:
    replica = chain.replica()
    chain.workload.small(3)
    chain.converge(replica)

    def known() -> str:
        url = f"http://127.0.0.1:{chain.node.admin_port}/v1/replicas?all=true"
        with urllib.request.urlopen(url, timeout=60) as answer:
            return str(json.load(answer))

    promote(replica)
    wait_until(lambda: "'connected': False" in known(), 60, "the node to see that it left", found=known)
    done = run_source_command(chain.node, "switch", f"127.0.0.1:{replica.port}")
    assert done.returncode == 0, done.stderr
    assert known() == "[]"


def test_what_only_a_former_source_has_is_told_when_it_comes_back(pool: Pool) -> None:
    """As a native source, the cluster takes it for a replica: nothing is missing there. But its rows are other ones."""
    former = pool.server("mysql-8.4")
    work = Workload(former).create()
    node = pool.node(former)
    second = caught_up_replica(former, pool)
    Chain(pool, work, node).wait_node()
    assert run_source_command(node, "stop").returncode == 0
    second.sql("STOP REPLICA")
    work.small(1)
    lost = f"{text(former.value('SELECT @@server_uuid'))}:{last_of(executed(former))}"
    promote(second)
    assert run_source_command(node, "switch", f"127.0.0.1:{second.port}").returncode == 0
    wait_source_status(node, state="connected")
    replicate(former, Upstream(node.port))

    def seen() -> list[object]:
        replicas = node.status()["replicas"]
        assert isinstance(replicas, list)
        return [one["only_there"] for one in replicas]

    wait_until(lambda: seen() == [lost], 60, "its own to be told", found=lambda: str(seen()))


def test_no_switch_passes_over_transactions_without_a_gtid(pool: Pool) -> None:
    """The source was restarted with gtid_mode = OFF, say, as it had been switched on by SET GLOBAL only."""
    chain = Chain.start(pool, Flavor.MYSQL)
    chain.workload.small(3)
    chain.wait_node()
    chain.node.command("POST", "/v1/source/stop")  # a dump that goes on has them, too
    for mode in ("ON_PERMISSIVE", "OFF_PERMISSIVE"):
        chain.source.sql(f"SET GLOBAL gtid_mode = {mode}")
    chain.workload.small(2)
    for mode in ("ON_PERMISSIVE", "ON"):
        chain.source.sql(f"SET GLOBAL gtid_mode = {mode}")
    chain.workload.small(1)
    chain.node.command("POST", "/v1/source/start")

    def verdict() -> str:
        return str(chain.node.status()["verdict"])

    wait_until(lambda: "transactions without a GTID" in verdict(), 60, "the source to be refused", found=verdict)
    assert "source switch" not in verdict()
    to = f"127.0.0.1:{chain.source.port}"
    refused = run_source_command(chain.node, "switch", to)
    assert refused.returncode == 1
    assert "has transactions without a GTID, starting at binlog." in refused.stderr
    forced = run_source_command(chain.node, "switch", to, "--force")
    assert forced.returncode == 0, forced.stderr
    chain.wait_node()


@pytest.mark.long(but="mysql")
def test_endpoints_that_say_nothing_do_not_keep_a_switch_from_the_next_one(chain: Chain) -> None:
    chain.workload.small(3)
    chain.wait_node()
    second = caught_up_replica(chain.source, chain.pool)
    promote(second)
    with socket.create_server(("127.0.0.1", 0)) as one, socket.create_server(("127.0.0.1", 0)) as other:
        ports = one.getsockname()[1], other.getsockname()[1], second.port
        done = run_source_command(chain.node, "switch", *(f"127.0.0.1:{port}" for port in ports))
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
def test_a_switch_to_a_server_that_lacks_something_is_refused_with_exactly_that_unless_forced(
    chain: Chain, reads: Reads
) -> None:
    chain.workload.small(3)
    second = caught_up_replica(chain.source, chain.pool)
    promote(second)
    has = last_of(executed(chain.source))
    chain.workload.small(4)
    chain.wait_node()
    held = chain.node.executed()
    refused = run_source_command(chain.node, "switch", f"127.0.0.1:{second.port}")
    assert refused.returncode == 1
    missing = f"{held.split(':')[0]}:{has + 1}-{has + 4}" if chain.source.flavor is Flavor.MYSQL else held
    assert f" lacks {missing}, which the log holds. " in refused.stderr
    assert source_status(chain.node)["endpoint"] == f"127.0.0.1:{chain.source.port}"
    chain.workload.small(1)
    chain.wait_node()

    done = run_source_command(chain.node, "switch", f"127.0.0.1:{second.port}", "--force")
    assert done.returncode == 0, done.stderr
    wait_source_status(chain.node, state="connected", endpoint=f"127.0.0.1:{second.port}")
    shown = json.loads(run_source_command(chain.node, "show", "-o", "json").stdout)
    assert shown["settings"]["accept_missing"] == (
        f"{held.split(':')[0]}:{has + 1}-{has + 5}" if chain.source.flavor is Flavor.MYSQL else chain.node.executed()
    )
    chain.workload.at(second).small(2)
    mysql = chain.source.flavor is Flavor.MYSQL
    own = f"{text(second.value('SELECT @@server_uuid'))}:1-2" if mysql else executed(second)
    wait_until(lambda: own in chain.node.executed(), 60, f"{own} of the new source", found=chain.node.executed)
    reads(second, "lacks transactions at a switch: refused unless forced")


@pytest.mark.long(but="mysql")
def test_a_switch_to_a_server_that_has_purged_what_comes_next_is_refused_even_by_force(chain: Chain) -> None:
    """Replicas would miss it silently. With the word for that they are told."""
    replica = chain.replica()
    chain.workload.small(3)
    chain.converge(replica)
    chain.node.command("POST", "/v1/source/stop")
    second = caught_up_replica(chain.source, chain.pool)
    first = last_of(executed(chain.source)) + 1
    chain.workload.small(3)
    wait_caught_up(chain.source, second)
    purge(second)
    wanted = missing(chain, first, first + 2)
    for force in ((), ("--force",)):
        refused = run_source_command(chain.node, "switch", f"127.0.0.1:{second.port}", *force)
        assert refused.returncode == 1
        assert f"has purged binary logs that Kingbus needs (missing: {wanted})." in refused.stderr
    done = run_source_command(chain.node, "switch", f"127.0.0.1:{second.port}", "--accept-purged")
    assert done.returncode == 0, done.stderr
    assert executed(second) == chain.node.executed()
    wait_refused(replica, wanted)
    promote(second)
    chain.workload.at(second).small(3)
    wait_until(lambda: chain.holds(executed(second)), 60, "what the new source has written", found=chain.node.executed)


def test_a_gap_that_a_mariadb_server_has_forgotten_is_seen(pool: Pool) -> None:
    """A replica that has everything has begun its binlogs anew. Who is behind would get what follows the gap."""
    chain = Chain.start(pool, Flavor.MARIADB)
    chain.workload.small(3)
    chain.wait_node()
    second = caught_up_replica(chain.source, pool)
    chain.node.command("POST", "/v1/source/stop")
    first = last_of(executed(chain.source)) + 1
    chain.workload.small(3)
    wait_caught_up(chain.source, second)
    second.sql("STOP SLAVE", "RESET MASTER", "START SLAVE")
    chain.workload.small(2)
    wait_caught_up(chain.source, second)
    promote(second)
    refused = run_source_command(chain.node, "switch", f"127.0.0.1:{second.port}")
    assert refused.returncode == 1
    assert f"(missing: {missing(chain, first, first + 2)}). " in refused.stderr


def wait_refused(replica: Server, missing: str) -> None:
    """Until it is told what it lacks, as far as its flavour tells that."""
    mysql = replica.flavor is Flavor.MYSQL
    wanted = f"the missing transactions are '{missing}'" if mysql else "Could not find GTID state requested by slave"

    def told_so() -> bool:
        now = status(replica)
        return now is not None and wanted in now.io_error

    wait_until(told_so, 90, "the replica to be told what it lacks", found=lambda: str(status(replica)))


@pytest.mark.long(but="mariadb")
def test_old_transactions_of_a_new_source_that_nobody_can_read_are_taken_with_a_word(
    chain: Chain, reads: Reads
) -> None:
    """Somebody has written to it when it was a replica, long ago."""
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
    refused = run_source_command(chain.node, "switch", f"127.0.0.1:{second.port}")
    assert refused.returncode == 1
    assert f"(missing: {own if mysql else f'domain 7: up to {own}'}). " in refused.stderr

    done = run_source_command(chain.node, "switch", f"127.0.0.1:{second.port}", "--accept-purged")
    assert done.returncode == 0, done.stderr
    gtid = chain.node.status()["gtid"]
    assert isinstance(gtid, dict)
    assert own in gtid["purged"]
    assert own in gtid["executed"]
    wait_refused(replica, own)
    if mysql:
        replica.sql("STOP REPLICA", f"SET GLOBAL gtid_purged = '+{own}'", "START REPLICA")
    else:
        position = text(replica.value("SELECT @@gtid_slave_pos"))
        replica.sql("STOP SLAVE", f"SET GLOBAL gtid_slave_pos = '{position},{own}'", "START SLAVE")
    moved = Chain(chain.pool, chain.workload.at(second), chain.node)
    moved.workload.small(3)
    moved.converge(replica)
    reads(second, "has purged transactions of its own at a switch: taken with a word, replicas are told what they lack")


def missing(chain: Chain, first: int, last: int) -> str:
    """Those transactions of the source, as a refusal names them."""
    if chain.source.flavor is Flavor.MYSQL:
        return f"{text(chain.source.value('SELECT @@server_uuid'))}:{first}-{last}"
    gtid = f"0-{chain.source.server_id}"
    return f"domain 0: after {gtid}-{first - 1}, up to {gtid}-{last}"


@pytest.mark.long(but="mariadb")
def test_purged_transactions_are_named_everywhere_until_another_endpoint_has_them(
    pool: Pool, flavor: Flavor, reads: Reads
) -> None:
    """State, status, metric, log; and it goes on by itself."""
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
    first = last_of(executed(source)) + 1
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
def test_the_next_endpoint_is_read_from_once_it_has_everything(pool: Pool, flavor: Flavor, reads: Reads) -> None:
    source = pool.server(SOURCE[flavor])
    workload = Workload(source).create()
    second = caught_up_replica(source, pool)
    word = "REPLICA" if flavor is Flavor.MYSQL else "SLAVE"
    second.sql(f"STOP {word} SQL_THREAD")
    endpoints = [f"127.0.0.1:{one.port}" for one in (source, second)]
    node = pool.node(source, {"source": {"endpoints": endpoints, "retry": {"initial": "50ms", "max": "500ms"}}})
    chain = Chain(pool, workload, node)
    replica = chain.replica()
    has = last_of(executed(source))
    workload.small(5)
    chain.converge(replica)
    held = node.executed()
    wait_until(lambda: has_received(second, source), 60, "the second to have received what it does not execute")
    source.kill()
    lacking = f"{held.split(':')[0]}:{has + 1}-{has + 5}" if flavor is Flavor.MYSQL else held
    wait_source_status(node, state="refused", missing=lacking)
    assert node.executed() == held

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


@pytest.mark.long(but="mysql")
def test_other_settings_of_the_link_take_effect_while_the_cluster_runs(chain: Chain, reads: Reads) -> None:
    """As the operator tells them: the connection is made anew, nothing is lost and nobody restarts."""

    def compression() -> object:
        shown = run_source_command(chain.node, "show", "-o", "json")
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
    """Names, each of a port of loopback: what a name server would answer in this process, and a moment later."""
    known: dict[str, int] = {}
    look_up = socket.getaddrinfo

    def answer(host: str, port: int, *rest: int, **more: int) -> object:
        return look_up("127.0.0.1", known[host], *rest, **more) if host in known else look_up(host, port, *rest, **more)

    monkeypatch.setattr(socket, "getaddrinfo", answer)
    return known


def test_a_name_that_moves_is_followed_to_a_server_that_has_everything(
    names: dict[str, int], pool: Pool, flavor: Flavor, tmp_path: Path, reads: Reads
) -> None:
    source = pool.server(SOURCE[flavor])
    work = Workload(source).create()
    second, stranger = caught_up_replica(source, pool), pool.server(SOURCE[flavor])
    names["db.example"] = source.port
    ingest = Ingest(tmp_path / "ingest", source)
    with ingest.running(endpoints=[Address("db.example", 3306)]) as running:
        work.small()
        running.wait_all()
        held = str(running.log.state.executed)
        wait_caught_up(source, second)
        promote(second)

        names["db.example"] = stranger.port  # a mistake of somebody's
        source.stop()
        refused = running.wait_for(SourceState.REFUSED)
        assert refused.missing == held
        assert ", which the log holds" in (refused.error or "")
        assert str(running.log.state.executed) == held

        file = second.data / second.binary_logs()[-1]
        before = file.stat().st_size
        names["db.example"] = second.port
        work.at(second).small(5)
        wait_until(lambda: str(running.log.state.executed) == executed(second), 60, "what the second has written")
        stored = running.files(served=True)
        assert_rising(list(stored))
        assert list(stored.values())[-1].endswith(file.read_bytes()[before:])
    reads(second, "a DNS name that moves to another server")


@pytest.mark.long(but="mariadb")
def test_a_source_without_checksums_is_read_on_and_switched_to(pool: Pool, flavor: Flavor) -> None:
    """It changes the head of a file on the way to a reader that begins behind it, and leaves the old checksum there."""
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
    done = run_source_command(chain.node, "switch", f"127.0.0.1:{second.port}")
    assert done.returncode == 0, done.stderr
    moved = Chain(pool, chain.workload.at(second), chain.node)
    moved.workload.small()
    moved.converge(replica)
