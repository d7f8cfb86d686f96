"""A standby of a plain server: what it leaves alone, when it refuses to take over, and what it reports afterwards."""

import json
import re
from contextlib import closing

import pytest
from support.failover.testbed import MARIADB, MYSQL, CommandRefused
from support.servers.providers import HEARTBEAT
from support.standby import READ_PRIVILEGES, Site, name, standby_section
from support.workloads.repeating import repeating

from kingbus_node.api.problem_codes import ProblemCode
from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER
from kingbus_node.demo.servers.managed import APPLICATION, accounts
from kingbus_node.demo.servers.replication import Upstream, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.ledger import Ledger

TAKE_OVER, HAND_OVER = "/v1/source/take-over", "/v1/source/hand-over"
WRITER = "writer"


def start_old_source(pool, release):
    old = pool.server(release, {"event-scheduler": "ON"})
    Ledger.create(old)
    old.sql(
        f"CREATE USER {WRITER}",
        f"GRANT SELECT, INSERT ON ledger.* TO {WRITER}",
        "CREATE TABLE ledger.notes (id INT PRIMARY KEY AUTO_INCREMENT)",
        "CREATE TABLE mysql.rds_heartbeat2 (id INT PRIMARY KEY, value BIGINT)",
        "CREATE EVENT ledger.nightly ON SCHEDULE AT '2037-01-01' DO DELETE FROM ledger.notes",
        "CREATE EVENT ledger.retired ON SCHEDULE AT '2037-01-01' DISABLE DO DELETE FROM ledger.notes",
    )
    old.sql("SET sql_log_bin = 0", f"GRANT {READ_PRIVILEGES} ON *.* TO {REPLICATION_USER}")
    old.sql("SET sql_log_bin = 0", *(one for one in accounts(old.binaries) if f" {APPLICATION}@" in one))
    return old


def start_standby(pool, release, tmp_path, old, port=None, **options):
    return Site.start(pool, release, tmp_path, standby_section(tmp_path, [port or old.port]), **options)


def make_read_only(server):
    server.sql("SET GLOBAL read_only = ON" if server.flavor is Flavor.MARIADB else "SET GLOBAL super_read_only = ON")


def settings_of(server):
    changing = ("gtid_", "binlog_file_seq")
    return {key: value for key, value in server.sql("SHOW GLOBAL VARIABLES") if not key.startswith(changing)}


def codes(status):
    return [finding.code for finding in status.verdict.findings]


@pytest.mark.long(but="mysql*")
@pytest.mark.parametrize("release", [MYSQL, MARIADB])
def test_takeover_loses_no_commit_and_leaves_the_old_source_alone(pool, release, tmp_path):
    old = start_old_source(pool, release)
    before = settings_of(old)
    site = start_standby(pool, release, tmp_path, old, failover={"rejoin": "clean"})
    first, second = site.servers

    site.replay_log(is_compared=False)
    site.wait(lambda status: all(one.proved for one in status.servers), "the leader's comparisons")

    with Ledger(old.port, WRITER, clients=2) as ledger:
        status = site.wait_ready()
        assert (status.is_standby, status.standby.source_state, status.source.semi_sync) == (True, "writable", False)
        site.wait(lambda status: status.verdict.state == "healthy", "a healthy standby")
        assert site.source() is None
        plan = site.run("source", "take-over", "--dry-run", "-o", "json", check=False)
        assert plan.returncode == 1
        assert len(json.loads(plan.stdout)["obstacles"]) == 1
        assert json.loads(plan.stdout)["events"] == ["`ledger`.`nightly`"]
        for options in ({}, {"accept_loss": True}, {"application_stopped": True}):
            with pytest.raises(CommandRefused, match="still takes writes"):
                site.post(TAKE_OVER, options)
        with pytest.raises(CommandRefused, match="is a standby"):
            site.post("/v1/source/promote")
        assert settings_of(old) == before

        make_read_only(old)
        printed = site.run("source", "take-over", name(second)).stdout

    assert site.source() is second
    assert ledger.lost_commits(second) == []
    assert ledger.progress > 0
    enabled = second.sql("SELECT EVENT_NAME FROM information_schema.EVENTS WHERE STATUS = 'ENABLED'")
    assert (enabled, second.value("SELECT @@event_scheduler")) == ([("nightly",)], "ON")
    assert site.post(TAKE_OVER)["already_done"] is True
    status = site.wait_protected()
    assert (status.is_standby, status.takeover.confirmed, status.source.semi_sync) == (False, True, True)

    # The file still has the section, and the cluster stays the primary.
    site.node.stop()
    site.cluster.start()
    site.wait_protected()
    site.post("/v1/source/promote", {"to": name(first)})
    first.sql("INSERT INTO ledger.notes VALUES ()")

    # The printed statements make the old source a replica, whose commits are then not late ones.
    statements = re.search(r"password: (.*START \w+;)", " ".join(printed.split()))[1]
    statements = statements.replace("'way_back'", f"'{REPLICATION_USER}'")
    old.sql(*filter(None, statements.replace("'PASSWORD'", f"'{REPLICATION_PASSWORD}'").split(";")))
    wait_caught_up(first, old)
    assert differences(first, old) == []
    site.wait(lambda status: status.verdict.state == "healthy", "a healthy cluster")

    old.sql("SET GLOBAL read_only = OFF", "INSERT INTO ledger.notes VALUES ()")
    status = site.wait(lambda status: status.takeover.late_gtids, "the late commit")
    assert ProblemCode.OLD_SOURCE_HAS_COMMITS in codes(status)
    site.configure(standby=None)
    site.wait(lambda status: status.verdict.state == "healthy", "the end of the report")


@pytest.mark.long
@pytest.mark.parametrize("release", [MYSQL, MARIADB])
def test_requested_takeover_waits_for_read_only_and_ignores_heartbeats(pool, release, tmp_path):
    old = start_old_source(pool, release)
    site = start_standby(pool, release, tmp_path, old, servers=1)
    site.replay_log()
    site.wait_ready()
    with pytest.raises(CommandRefused, match=r"source\.standby"):
        site.configure(standby=None)

    with repeating(lambda: old.sql(*HEARTBEAT), 0.2):
        site.configure(standby=standby_section(tmp_path, [old.port]) | {"take_over": True})
        site.wait(lambda status: status.standby.take_over_requested and status.standby.waiting_for, "the wait")
        old.sql("SET GLOBAL read_only = ON")  # as at a provider, whose own account still writes
        site.wait(lambda status: status.takeover and status.takeover.confirmed, "the takeover")
        wait_until(site.source, 60, "a source")

        # The leader has judged heartbeats once it has requested the binlog twice.
        counter = "SHOW GLOBAL STATUS LIKE 'Connections'"
        old.sql(*HEARTBEAT)
    connections = int(old.sql(counter)[0][1])
    polls = iter(range(1, 10_000))
    wait_until(lambda: int(old.sql(counter)[0][1]) > connections + next(polls), 60, "a look at the last heartbeat")
    assert site.status().takeover.late_gtids == ""
    old.sql("INSERT INTO ledger.notes VALUES ()")
    site.wait(lambda status: status.takeover.late_gtids, "the late commit")


@pytest.mark.long
@pytest.mark.parametrize("release", [MYSQL, MARIADB])
def test_lost_source_is_replaced_only_with_accept_loss(pool, release, tmp_path):
    old = start_old_source(pool, release)
    waits = {"after": "1s", "crashed_after": "0s"}
    site = start_standby(pool, release, tmp_path, old, nodes=3, mode="automatic", failover=waits)
    site.replay_log()
    executed = site.wait_ready().gtid.executed

    old.kill()
    status = site.wait(lambda s: s.standby.source_state == "unreachable" and s.source.error, "the loss")
    assert (status.standby.ready, status.next_failover) == (False, None)
    with pytest.raises(CommandRefused, match="--accept-loss"):
        site.post(TAKE_OVER)
    site.cluster.wait_leader().kill()
    status = site.wait(lambda s: s.standby and s.standby.source_state == "unreachable", "the next leader")
    assert (status.is_standby, site.source()) == (True, None)
    site.wait(lambda status: all(one.state == "up" and not one.obstacle for one in status.servers), "the servers")

    result = site.post(TAKE_OVER, {"accept_loss": True})
    assert result["log_end"] == executed
    assert any("comes back writable" in step for step in result["next_steps"])
    assert site.wait_protected().takeover.confirmed is False
    site.source().sql("INSERT INTO ledger.notes VALUES ()")


@pytest.mark.long
@pytest.mark.parametrize("step", ["confirm that", "to apply the whole log", "switch the cluster to", "writable"])
def test_takeover_survives_the_loss_of_the_leader(pool, step, tmp_path):
    old = start_old_source(pool, MARIADB)
    site = start_standby(pool, MARIADB, tmp_path, old, nodes=3)
    site.replay_log()
    with Ledger(old.port, WRITER, clients=2) as ledger:
        site.wait_ready()
        make_read_only(old)
    leader = site.cluster.wait_leader()

    def kill_at_step():
        if leader.running and re.search(f"promotion: .*{step}", leader.log.read_text()):
            leader.kill()

    with repeating(kill_at_step, 0.002):
        leader.request("POST", TAKE_OVER, {})
        wait_until(lambda: not leader.running, 60, "the step")

    def take_over():
        return site.node.request("POST", TAKE_OVER, {})[0] == 200

    wait_until(take_over, 90, "the repeated command", interval=0.5, found=lambda: site.run("status").stdout)
    site.wait_protected()
    assert ledger.lost_commits(site.source()) == []


@pytest.mark.long
@pytest.mark.parametrize("release", [MYSQL, MARIADB])
def test_way_back_needs_a_working_replica_and_can_be_undone(pool, release, tmp_path):
    old = start_old_source(pool, release)
    old.sql("SET GLOBAL time_zone = '+08:00'")
    site = start_standby(pool, release, tmp_path, old, servers=1)
    (new,) = site.servers
    site.replay_log()
    site.wait_ready()

    with closing(old.connect()) as administrator:
        administrator.query("BEGIN")
        administrator.query("INSERT INTO ledger.notes VALUES ()")
        old.sql("SET GLOBAL read_only = ON")
        with pytest.raises(CommandRefused, match="INNODB_TRX"):
            site.post(TAKE_OVER)
        administrator.query("COMMIT")
    # The server keeps its list of transactions for a moment.
    wait_until(lambda: not site.post(TAKE_OVER, {"dry_run": True})["obstacles"], 60, "no obstacle", interval=0.5)
    site.post(TAKE_OVER)
    assert new.value("SELECT @@GLOBAL.time_zone") == "+08:00"

    if old.flavor is Flavor.MARIADB:
        old.sql("SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos")
    replicate(old, Upstream(site.node.port))
    wait_caught_up(new, old)
    old.sql("STOP REPLICA SQL_THREAD")
    new.sql("INSERT INTO ledger.notes VALUES ()")
    with pytest.raises(CommandRefused, match=r"too far behind|is not replicating"):
        site.post(HAND_OVER)
    assert site.source() is new

    old.sql("START REPLICA SQL_THREAD")
    site.post(HAND_OVER)
    assert site.source() is None
    is_mariadb = old.flavor is Flavor.MARIADB
    if is_mariadb:  # it does not tell whose replica it is, so the cluster follows it at once
        site.wait_ready()
    site.wait(lambda status: status.standby.ready, "the fenced source to be promotable")
    undone = site.post(TAKE_OVER, {"application_stopped": is_mariadb})
    assert not any("nightly" in warning for warning in undone["warnings"])
    new.sql("INSERT INTO ledger.notes VALUES ()")

    (events,) = (warning for warning in site.post(HAND_OVER)["warnings"] if "ALTER" in warning)
    wait_caught_up(new, old)
    old.sql("STOP REPLICA", "RESET REPLICA ALL", "SET GLOBAL read_only = OFF", events.partition("there: ")[2])
    old.sql("INSERT INTO ledger.notes VALUES ()")
    assert old.sql("SELECT EVENT_NAME FROM information_schema.EVENTS WHERE STATUS = 'ENABLED'") == [("nightly",)]
    site.wait_ready()
    wait_caught_up(old, new)
    assert differences(old, new) == []
