"""Switches to manually promoted servers: without ``log_slave_updates``, after RESET MASTER, by force, or too early.

A refusal says what is wrong, and following its advice fixes it. No replica gets a row twice or silently misses one.
"""

import re
import subprocess

import pytest
from support.commands import kingbus
from support.manual.runbook import REPLAY_MISSING, Runbook
from support.servers.switching import follow, promote, replica_keyword, start_candidate
from support.testbeds.chain import SOURCE, Chain
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Options, Server, text
from kingbus_node.demo.servers.replication import FilePosition, Upstream, replicate, wait_caught_up

LOGS = {Flavor.MYSQL: "log-replica-updates", Flavor.MARIADB: "log-slave-updates"}


def start(pool: Pool, flavor: Flavor, options: Options | None = None) -> Chain:
    chain = Chain.start(pool, flavor, options=options)
    chain.source.sql("CREATE TABLE w.events (what VARCHAR(30))")
    write(chain.source, "begin")
    return chain


def write(source: Server, *what: str) -> None:
    for one in what:
        source.sql(f"INSERT INTO w.events VALUES ('{one}')")


def switch(chain: Chain, to: Server, *flags: str) -> subprocess.CompletedProcess[str]:
    return kingbus(chain.node, "source", "switch", f"127.0.0.1:{to.port}", *flags, check=False)


def switch_ok(chain: Chain, to: Server, *flags: str) -> Chain:
    done = switch(chain, to, *flags)
    assert done.returncode == 0, done.stderr
    return Chain(chain.pool, chain.workload.at(to), chain.node)


def switch_refused(chain: Chain, to: Server, *flags: str) -> str:
    done = switch(chain, to, *flags)
    assert done.returncode == 1, done.stdout
    return done.stderr


def run_suggested_statement(server: Server, refusal: str) -> None:
    """Run the statement that the refusal suggests."""
    statement = re.search(r"SET GLOBAL [a-z_]+ = '[^']+'", refusal)
    assert statement is not None, refusal
    server.sql(statement[0])


def restart(*replicas: Server) -> None:
    """Restart replication, so that each replica asks again from its current position."""
    for replica in replicas:
        replica.sql(f"STOP {replica_keyword(replica)}", f"START {replica_keyword(replica)}")


@pytest.mark.long(but="mariadb")
def test_server_without_log_replica_updates_is_refused(pool: Pool, flavor: Flavor) -> None:
    chain = start(pool, flavor)
    second = pool.server(SOURCE[flavor], {LOGS[flavor]: "OFF"})
    replicate(second, Upstream(chain.source.port))
    chain.wait_node()
    wait_caught_up(chain.source, second)
    assert "does not log what it replicates" in switch_refused(chain, second)
    chain.node.stop()
    write(chain.source, "missed")
    wait_caught_up(chain.source, second)
    promote(second)
    chain.source.kill()
    chain.node.start(ready=False)
    for flags in ((), ("--force",)):
        assert "has purged binary logs that Kingbus needs" in switch_refused(chain, second, *flags)


@pytest.mark.long(but="mysql")
def test_replica_of_the_cluster_is_refused_until_promoted(pool: Pool, flavor: Flavor) -> None:
    chain = start(pool, flavor)
    own, other = chain.replica(), chain.replica()
    chain.converge(own, other)
    assert "is a replica of this cluster" in switch_refused(chain, own)
    write(chain.source, "more")
    chain.converge(own, other)
    promote(own)
    chain = switch_ok(chain, own)
    write(own, "and more")
    chain.converge(other)


@pytest.mark.long(but="mariadb")
def test_reader_with_candidates_server_id_does_not_block_switch(pool: Pool, flavor: Flavor) -> None:
    """A reader can claim any server ID, and the events reveal which IDs are in use."""
    chain = start(pool, flavor)
    second = start_candidate(chain)
    wait_caught_up(chain.source, second)
    reader = chain.replica(options={"server-id": second.server_id})
    chain.converge(reader)
    if flavor is Flavor.MARIADB:  # MySQL reports its own source, so no ID check is needed
        assert f"kingbus replicas kill server-{second.server_id}" in switch_refused(chain, second)
    chain.source.kill()
    promote(second)
    switch_ok(chain, second)


def test_gtids_loaded_from_a_dump_are_no_gap_after_switch(pool: Pool) -> None:
    chain = start(pool, Flavor.MYSQL)
    by_gtid, by_file, second = chain.replica(), chain.replica(FilePosition()), start_candidate(chain)
    chain.converge(by_gtid, by_file)
    wait_caught_up(chain.source, second)
    for server in (by_gtid, by_file, second, chain.source):
        server.sql("SET GLOBAL gtid_purged = '+8a94f357-aab4-11df-86ab-c80aa9429562:1-100'")
    write(chain.source, "one")
    wait_caught_up(chain.source, second)
    promote(second)
    chain = switch_ok(chain, second)
    write(second, "two")
    restart(by_gtid, by_file)
    for replica in (by_gtid, by_file):
        wait_caught_up(second, replica)


def test_strict_mode_replicas_continue_after_forced_switch(pool: Pool) -> None:
    strict: Options = {"gtid-strict-mode": 1}
    chain = start(pool, Flavor.MARIADB, strict)
    second = pool.server(SOURCE[Flavor.MARIADB], strict)
    replicate(second, Upstream(chain.source.port))
    replicas = [chain.replica(options=strict), chain.replica(FilePosition(), options=strict)]
    wait_caught_up(chain.source, second)
    promote(second)
    write(chain.source, "lost", "lost")
    chain.converge(*replicas)
    run_suggested_statement(second, switch_refused(chain, second, "--force"))
    switch_ok(chain, second, "--force")
    write(second, "new", "new")
    for replica in replicas:
        wait_caught_up(second, replica)
        assert written(replica) == ["begin", "lost", "lost", "new", "new"]


@pytest.mark.parametrize("when", ["before", "after"])
@pytest.mark.long(but="after")
def test_switch_after_reset_master_replays_no_old_rows(pool: Pool, when: str) -> None:
    """Many promotion procedures include RESET MASTER. Later writes then reuse GTIDs that are already in the log."""
    chain = start(pool, Flavor.MARIADB)
    first, second, replicas = chain.source, start_candidate(chain), [chain.replica(), chain.replica(FilePosition())]
    write(first, "one", "two")
    chain.converge(*replicas)
    wait_caught_up(first, second)
    promote(second)
    chain = switch_ok(chain, second)
    follow(first, second)
    write(second, "three")
    wait_caught_up(second, first)
    chain.converge(*replicas)
    promote(first)
    first.sql("SELECT SLEEP(1.1)", "RESET MASTER")  # MariaDB records commit times in whole seconds
    if when == "after":
        write(first, "four")
        assert "for a different transaction" in switch_refused(chain, first)
        assert written(replicas[0]) == ["begin", "one", "three", "two"]
        return
    run_suggested_statement(first, switch_refused(chain, first))
    switch_ok(chain, first)
    write(first, "four")
    for replica in replicas:
        wait_caught_up(first, replica)
    restart(*replicas)
    write(first, "five")
    for replica in replicas:
        wait_caught_up(first, replica)
        assert written(replica) == written(first) == ["begin", "five", "four", "one", "three", "two"]


@pytest.mark.parametrize("early", [False, True])
@pytest.mark.long(but="mysql-True")
def test_replayed_transactions_reach_no_replica_twice(pool: Pool, flavor: Flavor, early: bool) -> None:
    """The newest transactions are replayed into a server that lacks them, after a forced switch or an early write."""
    chain = start(pool, flavor)
    first, second, replica = chain.source, start_candidate(chain), chain.replica()
    wait_caught_up(first, second)
    promote(second)
    write(first, "newest", "newest")
    chain.converge(replica)
    first.kill()
    position = re.search(r"It is at (\S+)\. ", switch_refused(chain, second))
    if early:
        write(second, "early")
    else:
        chain = switch_ok(chain, second, "--force")
        write(second, "later")
        wait_caught_up(second, replica)
    command = REPLAY_MISSING[flavor].replace("0-1-10", position[1] if position else "?")
    Runbook(chain, replica).run(command, second)
    assert written(second).count("newest") == 2
    if early and flavor is Flavor.MARIADB:
        assert "has errant transactions up to" in switch_refused(chain, second)
        return
    switch_ok(chain, second)
    write(second, "last")
    wait_caught_up(second, replica)
    assert written(replica) == written(second)


def written(server: Server) -> list[str]:
    return sorted(text(what) for (what,) in server.sql("SELECT what FROM w.events"))
