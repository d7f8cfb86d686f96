"""The leader purges the servers' own binlogs, as ``source.failover.purge_binlogs`` asks."""

import re

import pytest
from integration.failover.reloading import reload, write
from support.failover.healing import leader_status, wait_rejoin, with_table
from support.failover.rejoining import CHANGE, TABLE, assert_equal_replica, crash, roles
from support.failover.testbed import MARIADB, MYSQL

from kingbus_node.demo.waiting import wait_until

KEEP = 1000  # bytes: a few of these tests' files


def add_files(source, count=1):
    for _ in range(count):
        source.sql(f"UPDATE {TABLE} SET count = count + 1 WHERE id = 1", "FLUSH LOCAL BINARY LOGS")


def sizes(server):
    return [int(size) for _, size, *_ in server.sql("SHOW BINARY LOGS")]


def wait_purged(server):
    wait_until(lambda: sum(sizes(server)[1:]) < KEEP, 60, "the purge", interval=0.1, found=lambda: str(sizes(server)))
    assert sum(sizes(server)) >= KEEP


def wait_obstacle(stage, source, pattern):
    """Let the source's binlogs grow until status gives this reason, and return the match."""

    def find():
        source.sql(f"UPDATE {TABLE} SET count = count + 1 WHERE id = 1")
        verdict = str(leader_status(stage).get("verdict"))
        return re.search(f"cannot purge the binlogs of {stage.name(source)}.*?{pattern}", verdict)

    return wait_until(find, 60, pattern, interval=0.5, found=lambda: str(leader_status(stage).get("verdict")))


@pytest.mark.parametrize("release", [MARIADB, pytest.param(MYSQL, marks=pytest.mark.long)])
def test_source_is_purged_while_its_candidate_is_down_and_both_can_still_change_roles(begin, release):
    stage = with_table(begin(release, nodes=1, rejoin="rewind", failover={"purge_binlogs": KEEP}))
    source, candidate = roles(stage)
    candidate.stop()
    add_files(source, 8)
    wait_purged(source)

    candidate.start()
    for _ in range(4):
        assert_equal_replica(stage, candidate)
        candidate.sql("FLUSH LOCAL BINARY LOGS")
    wait_purged(candidate)

    crash(stage, source, CHANGE)
    source.start()
    wait_rejoin(stage, source, "rewound")
    assert_equal_replica(stage, source)


@pytest.mark.long
@pytest.mark.parametrize("release", [MYSQL, "mariadb-11.8"])  # before 11, SUPER is enough
def test_status_names_the_grant_that_the_purge_needs(begin, release):
    stage = with_table(begin(release, nodes=1))
    source, _ = roles(stage)
    add_files(source, 6)
    write(stage.cluster.nodes, failover={"purge_binlogs": KEEP})
    reload(stage.cluster.nodes[0])

    source.sql(wait_obstacle(stage, source, "Run on the source: (GRANT .*? TO [^;,'\" ]+)")[1])

    wait_purged(source)
    wait_until(lambda: "cannot purge" not in str(leader_status(stage).get("verdict")), 60, "the problem to end")


@pytest.mark.long
def test_status_reports_a_backup_lock_that_holds_the_purge_back(begin):
    stage = with_table(begin(MYSQL, nodes=1, rejoin="rewind", failover={"purge_binlogs": KEEP}))
    source, _ = roles(stage)
    with source.connect() as backup:
        backup.query("LOCK INSTANCE FOR BACKUP")
        add_files(source, 6)
        wait_obstacle(stage, source, "it refuses the purge")
    wait_purged(source)
