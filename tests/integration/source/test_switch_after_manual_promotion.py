"""Servers take the source's place as people promote them: without ``log_slave_updates``, with RESET MASTER, by force,
or not promoted yet. A switch says what is wrong, and what it names ends the trouble; no replica gets a row twice, or
lacks one without a word.
"""

from __future__ import annotations

import re
import subprocess

import pytest
from support.servers.chain import SOURCE, Chain
from support.servers.fixtures import Pool
from support.servers.runbook import REPLAY_MISSING, Runbook
from support.servers.source_commands import run_source_command
from support.servers.switching import follow, promote, replica_keyword, start_candidate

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


def switch(chain: Chain, to: Server, *words: str) -> subprocess.CompletedProcess[str]:
    return run_source_command(chain.node, "switch", f"127.0.0.1:{to.port}", *words)


def taken(chain: Chain, to: Server, *words: str) -> Chain:
    done = switch(chain, to, *words)
    assert done.returncode == 0, done.stderr
    return Chain(chain.pool, chain.workload.at(to), chain.node)


def refused(chain: Chain, to: Server, *words: str) -> str:
    done = switch(chain, to, *words)
    assert done.returncode == 1, done.stdout
    return done.stderr


def obey(server: Server, refusal: str) -> None:
    """Types the statement that it names."""
    statement = re.search(r"SET GLOBAL [a-z_]+ = '[^']+'", refusal)
    assert statement is not None, refusal
    server.sql(statement[0])


def restart(*replicas: Server) -> None:
    """What it has then decides what it gets."""
    for replica in replicas:
        replica.sql(f"STOP {replica_keyword(replica)}", f"START {replica_keyword(replica)}")


@pytest.mark.long(but="mariadb")
def test_a_replica_that_does_not_log_what_it_replicates_is_no_source_yet(pool: Pool, flavor: Flavor) -> None:
    chain = start(pool, flavor)
    second = pool.server(SOURCE[flavor], {LOGS[flavor]: "OFF"})
    replicate(second, Upstream(chain.source.port))
    chain.wait_node()
    wait_caught_up(chain.source, second)
    assert "does not log what it replicates" in refused(chain, second)
    chain.node.stop()
    write(chain.source, "missed")
    wait_caught_up(chain.source, second)
    promote(second)
    chain.source.kill()
    chain.node.start(ready=False)
    for words in ((), ("--force",)):
        assert "has purged binary logs that Kingbus needs" in refused(chain, second, *words)


@pytest.mark.long(but="mysql")
def test_a_replica_of_the_cluster_is_no_source_for_it(pool: Pool, flavor: Flavor) -> None:
    chain = start(pool, flavor)
    own, other = chain.replica(), chain.replica()
    chain.converge(own, other)
    assert "is a replica of this cluster" in refused(chain, own)
    write(chain.source, "more")
    chain.converge(own, other)
    promote(own)
    chain = taken(chain, own)
    write(own, "and more")
    chain.converge(other)


@pytest.mark.long(but="mariadb")
def test_who_reads_under_the_server_id_of_the_next_source_forbids_no_failover(pool: Pool, flavor: Flavor) -> None:
    """Every reader may say any: the events name those that are in use."""
    chain = start(pool, flavor)
    second = start_candidate(chain)
    wait_caught_up(chain.source, second)
    reader = chain.replica(options={"server-id": second.server_id})
    chain.converge(reader)
    if flavor is Flavor.MARIADB:  # a MySQL says whose replica it is
        assert f"kingbus replicas kill server-{second.server_id}" in refused(chain, second)
    chain.source.kill()
    promote(second)
    taken(chain, second)


def test_what_a_dump_brought_into_the_source_is_no_gap_after_a_switch(pool: Pool) -> None:
    chain = start(pool, Flavor.MYSQL)
    by_gtid, by_file, second = chain.replica(), chain.replica(FilePosition()), start_candidate(chain)
    chain.converge(by_gtid, by_file)
    wait_caught_up(chain.source, second)
    for server in (by_gtid, by_file, second, chain.source):
        server.sql("SET GLOBAL gtid_purged = '+8a94f357-aab4-11df-86ab-c80aa9429562:1-100'")
    write(chain.source, "one")
    wait_caught_up(chain.source, second)
    promote(second)
    chain = taken(chain, second)
    write(second, "two")
    restart(by_gtid, by_file)
    for replica in (by_gtid, by_file):
        wait_caught_up(second, replica)


def test_replicas_in_strict_mode_go_on_after_a_forced_switch(pool: Pool) -> None:
    strict: Options = {"gtid-strict-mode": 1}
    chain = start(pool, Flavor.MARIADB, strict)
    second = pool.server(SOURCE[Flavor.MARIADB], strict)
    replicate(second, Upstream(chain.source.port))
    replicas = [chain.replica(options=strict), chain.replica(FilePosition(), options=strict)]
    wait_caught_up(chain.source, second)
    promote(second)
    write(chain.source, "lost", "lost")
    chain.converge(*replicas)
    obey(second, refused(chain, second, "--force"))
    taken(chain, second, "--force")
    write(second, "new", "new")
    for replica in replicas:
        wait_caught_up(second, replica)
        assert written(replica) == ["begin", "lost", "lost", "new", "new"]


@pytest.mark.parametrize("when", ["before", "after"])
@pytest.mark.long(but="after")
def test_a_server_that_counts_from_one_again_brings_no_old_rows_back(pool: Pool, when: str) -> None:
    """RESET MASTER is a part of many a promotion. What it writes then has the names of what is in the log already."""
    chain = start(pool, Flavor.MARIADB)
    first, second, replicas = chain.source, start_candidate(chain), [chain.replica(), chain.replica(FilePosition())]
    write(first, "one", "two")
    chain.converge(*replicas)
    wait_caught_up(first, second)
    promote(second)
    chain = taken(chain, second)
    follow(first, second)
    write(second, "three")
    wait_caught_up(second, first)
    chain.converge(*replicas)
    promote(first)
    first.sql("SELECT SLEEP(1.1)", "RESET MASTER")  # when something was committed MariaDB notes by the second
    if when == "after":
        write(first, "four")
        assert "for a different transaction" in refused(chain, first)
        assert written(replicas[0]) == ["begin", "one", "three", "two"]
        return
    obey(first, refused(chain, first))
    taken(chain, first)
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
def test_what_is_given_back_comes_to_nobody_twice(pool: Pool, flavor: Flavor, early: bool) -> None:
    """A source that lacks the newest is given them back: after it was taken without them, or written to before."""
    chain = start(pool, flavor)
    first, second, replica = chain.source, start_candidate(chain), chain.replica()
    wait_caught_up(first, second)
    promote(second)
    write(first, "newest", "newest")
    chain.converge(replica)
    first.kill()
    position = re.search(r"It is at (\S+)\. ", refused(chain, second))
    if early:
        write(second, "early")
    else:
        chain = taken(chain, second, "--force")
        write(second, "later")
        wait_caught_up(second, replica)
    command = REPLAY_MISSING[flavor].replace("0-1-10", position[1] if position else "?")
    Runbook(chain, replica).run(command, second)
    assert written(second).count("newest") == 2
    if early and flavor is Flavor.MARIADB:
        assert "has errant transactions up to" in refused(chain, second)
        return
    taken(chain, second)
    write(second, "last")
    wait_caught_up(second, replica)
    assert written(replica) == written(second)


def written(server: Server) -> list[str]:
    return sorted(text(what) for (what,) in server.sql("SELECT what FROM w.events"))
