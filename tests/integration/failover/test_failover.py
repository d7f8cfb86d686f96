"""Sources are killed, frozen, partitioned and fenced under load: a sample of `make failover`, and further cases."""

import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path

import pymysql
import pytest
from stress.failovers import Failovers
from support.clients.raw import dumping, file_command
from support.failover.faults import acknowledges, promote_with_retry
from support.failover.rejoining import is_unfenced
from support.failover.testbed import (
    MARIADB,
    MYSQL,
    MYSQL_8_0,
    CommandRefused,
    FailoverEnv,
    execute_quietly,
    has_waiting_commit,
    send_command,
    wait_unprotected_reason,
)
from support.manual.documents import statements
from support.testbeds.fixtures import Pool
from support.tools import haproxy

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Server, connect
from kingbus_node.demo.servers.managed import ADMIN_PASSWORD, ADMIN_USER, APPLICATION, accounts
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, status, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.ledger import TABLE, Ledger
from kingbus_node.jobs.cluster_files.setup.haproxy import configuration
from kingbus_node.util.addresses import Address
from kingbus_node.util.waiting import polling

UNGUARDED = Path(__file__).parent / "unguarded"
FAULTS = ("planned", "killed-with-the-leader", "frozen", "restarted-while-cut-off", "leader-paused-meanwhile")


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("release", "faults"),
    [
        pytest.param(MYSQL, FAULTS[:2], id=f"{MYSQL}-short"),
        pytest.param(MYSQL, FAULTS, id=MYSQL, marks=pytest.mark.long),
        pytest.param(MARIADB, FAULTS, id=MARIADB),
        pytest.param(MYSQL_8_0, FAULTS, id=MYSQL_8_0, marks=pytest.mark.long),
        pytest.param("mysql-9.7", FAULTS, id="mysql-9.7", marks=pytest.mark.long),
    ],
)
def test_failover_loses_no_acknowledged_commit(begin, release, faults):
    failovers = Failovers(begin(release, servers=3), seed=17, pause=0.2)
    with failovers.writing():
        for fault in faults:
            failovers.run_round(fault, irreversible="DDL" if fault == "restarted-while-cut-off" else "")


def test_killed_source_triggers_automatic_failover(begin: Callable[..., FailoverEnv], mysql: str) -> None:
    stage = begin(mysql, mode="automatic")
    source, other = stage.servers
    with Ledger(stage.app_proxy.port, APPLICATION, pause=0.05) as ledger:
        wait_until(lambda: ledger.progress > 3, 60, "clients to write")
        source.kill()
        assert stage.wait_source(other_than=source, timeout=120) is other
    assert ledger.lost_commits(other) == []


def wait_failover_delayed(stage: FailoverEnv) -> None:
    """Wait until `after` has passed twice, and the leader is waiting for `stalled_after`, which is an hour."""

    def seconds_left() -> float:
        return (stage.cluster.wait_leader().status()["next_failover"] or {}).get("seconds") or 0

    wait_until(lambda: 3000 < seconds_left() < 3594, 90, "the longer countdown", interval=0.2)


def test_failover_waits_longer_while_candidate_reaches_source(begin: Callable[..., FailoverEnv], mysql: str) -> None:
    """The nodes are partitioned from the source but the candidate is not, so the fault is in the network."""
    stage = begin(mysql, mode="automatic", failover={"stalled_after": "1h"})
    source = stage.servers[0]
    stage.proxy(source).admits = b"kingbus_probe"
    stage.proxy(source).cut_now()
    wait_failover_delayed(stage)
    wait_until(lambda: stage.view().get("open", True) is None, 60, "it to be called neither open nor closed")
    assert source.value("SELECT @@read_only") == 0
    stage.proxy(source).admits = b""
    stage.wait_protected()
    assert stage.wait_source() is source


@pytest.mark.long
def test_failover_waits_longer_when_the_accounts_are_locked(begin: Callable[..., FailoverEnv], mysql: str) -> None:
    stage = begin(mysql, mode="automatic", failover={"stalled_after": "1h"})
    source = stage.servers[0]
    lock, unlock = (
        [f"ALTER USER {one}@'%' ACCOUNT {how}" for one in (ADMIN_USER, REPLICATION_USER)] for how in ("LOCK", "UNLOCK")
    )
    source.sql("SET sql_log_bin = 0", *lock)
    stage.proxy(source).cut_now()
    wait_failover_delayed(stage)
    assert stage.source() is source
    source.sql("SET sql_log_bin = 0", *unlock)
    stage.wait_protected()
    assert stage.source() is source


@pytest.mark.long(but=MYSQL)
def test_next_leader_acknowledges_waiting_commit(begin: Callable[..., FailoverEnv], release: str) -> None:
    """There is no further traffic that could prompt the next leader to acknowledge it."""
    stage = begin(release)
    source = stage.servers[0]
    stage.cut_off(source)
    results: list[str] = []

    def write() -> None:
        with closing(connect(source.port, user=APPLICATION, password="")) as connection:
            connection.cursor().execute(f"INSERT INTO {TABLE} VALUES (1, 1)")
        results.append("committed")

    writing = threading.Thread(target=write, daemon=True)
    writing.start()
    wait_until(lambda: has_waiting_commit(source), 30, "the commit to wait")
    stage.cluster.wait_leader().kill()
    assert not results
    stage.heal()
    writing.join(60)
    assert results == ["committed"]


def test_failover_from_unprotected_source_needs_accept_loss(
    begin: Callable[..., FailoverEnv],
    mysql: str,
) -> None:
    stage = begin(mysql)
    source, other = stage.servers
    checksums = "SET @source_binlog_checksum = @@GLOBAL.binlog_checksum"
    command = file_command(source.binary_logs()[0], flags=0, server_id=77)
    with dumping(source.port, command, [checksums]):  # with the cluster's own account
        wait_unprotected_reason(stage, "other readers")
        source.kill()
    wait_unprotected_reason(stage, "cannot poll")
    with pytest.raises(CommandRefused, match=r"may be lost permanently\. To promote \S+ anyway, use --accept-loss"):
        stage.promote()
    assert stage.promote(accept_loss=True)["to"] == stage.name(other)


def test_disabling_failover_invalidates_earlier_protection(begin: Callable[..., FailoverEnv], mysql: str) -> None:
    stage = begin(mysql)
    source, managed = stage.servers[0], dict(stage.settings)
    stage.restart_with(public_key_file=managed["public_key_file"])
    wait_until(lambda: stage.view()["protected"]["state"] == "off", 60, "failover to be off")
    source.sql("SET GLOBAL rpl_semi_sync_source_enabled = 0")  # as it was before
    stage.cut_off(source)
    source.sql(f"INSERT INTO {TABLE} VALUES (1, 1)")
    source.kill()
    stage.restart_with(**managed)
    wait_until(lambda: "may be lost permanently" in refusal(stage), 60, "a refusal", found=lambda: str(stage.view()))


def refusal(stage, server=None):
    """Return the message with which a promotion is refused."""
    try:
        stage.promote(server)
    except (CommandRefused, OSError) as error:
        return str(error)
    return ""


@pytest.mark.long(but=MYSQL)
def test_errant_transaction_blocks_rejoin_and_keeps_server_fenced(
    begin: Callable[..., FailoverEnv], release: str
) -> None:
    stage = begin(release)
    source = stage.servers[0]
    stage.cut_off(source)
    with closing(connect(source.port, user=APPLICATION, password="")) as connection:
        threading.Thread(
            target=lambda: execute_quietly(connection, f"INSERT INTO {TABLE} VALUES (9, 9)"), daemon=True
        ).start()
        wait_until(lambda: has_waiting_commit(source), 30, "the commit to wait")
        source.kill()
    source.start()
    promote_with_retry(stage)
    stage.heal()
    with pytest.raises(CommandRefused, match="has errant transactions") as refused:
        wait_until(lambda: stage.try_rejoin(source), 60, "an answer", interval=0.2)
    last = "0-1-" if source.flavor is Flavor.MARIADB else str(source.value("SELECT @@server_uuid"))
    assert last in str(refused.value)
    with pytest.raises(pymysql.err.OperationalError, match=r"offline mode|init_connect"):
        connect(source.port, user=APPLICATION, password="").cursor().execute("SELECT 1")


def test_stale_leader_cannot_make_server_writable(
    begin: Callable[..., FailoverEnv], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """The leader is paused just before it makes a server writable, and resumes when that is a replica again."""
    assert not stale_leader_makes_writable(begin, monkeypatch, tmp_path)


@pytest.mark.long
def test_stale_leader_makes_server_writable_without_deadline(
    begin: Callable[..., FailoverEnv], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("FAILOVER_UNGUARDED", "lease")
    assert stale_leader_makes_writable(begin, monkeypatch, tmp_path)


def pausing(monkeypatch: pytest.MonkeyPatch, directory: Path, at: str | None = None) -> Path:
    """Return a trigger file. A node deletes it and pauses before it makes a server writable, or sends it `at`."""
    pause = directory / "pause"
    monkeypatch.setenv("PYTHONPATH", str(UNGUARDED))
    monkeypatch.setenv("FAILOVER_PAUSE", str(pause))
    if at is not None:
        monkeypatch.setenv("FAILOVER_PAUSE_AT", at)
    return pause


def stale_leader_makes_writable(
    begin: Callable[..., FailoverEnv], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> bool:
    """Return whether two servers are writable at once, even briefly."""
    pause = pausing(monkeypatch, tmp_path)
    stage = begin(MYSQL, servers=3)
    _, second, third = stage.servers
    leader = stage.cluster.wait_leader()
    pause.touch()
    promoting = threading.Thread(target=lambda: try_promote(stage, leader, second), daemon=True)
    promoting.start()
    wait_until(lambda: not pause.exists(), 60, "the leader to be about to open it")
    others = [node for node in stage.cluster.nodes if node is not leader]
    stage.cluster.wait_leader(among=others)
    wait_until(
        lambda: others[0].http_status(f"/v1/source/primary/{stage.name(second)}") == 200, 60, "the next one to do it"
    )
    wait_until(lambda: try_promote(stage, others[0], third), 60, "the third to take over", interval=0.2)
    # The new leader may still fence the server to rejoin it, which kills the sessions of all other accounts.
    with closing(second.connect(user=ADMIN_USER, password=ADMIN_PASSWORD)) as connection, connection.cursor() as cursor:

        def is_writable() -> bool:
            cursor.execute("SELECT @@super_read_only")
            return cursor.fetchall()[0][0] == 0

        wait_until(lambda: not is_writable(), 60, "the second to be closed")
        leader.resume()
        was_writable = any(is_writable() for _ in polling(4, 0))
    promoting.join(60)
    return was_writable


def try_promote(stage: FailoverEnv, node: object, server: Server) -> bool:
    """Request a promotion and ignore the response."""
    with suppress(CommandRefused, OSError):
        send_command(node, "POST", "/v1/source/promote", {"to": stage.name(server)})  # type: ignore[arg-type]
        return True
    return False


def promote_until(condition: Callable[[], bool], stage: FailoverEnv, node: object, server: Server, what: str) -> None:
    """Request a promotion until it reaches a given point, retrying after a refusal."""
    promoting = threading.Thread()

    def has_got_there() -> bool:
        nonlocal promoting
        if condition():
            return True
        if not promoting.is_alive():
            promoting = threading.Thread(target=try_promote, args=(stage, node, server), daemon=True)
            promoting.start()
        return False

    wait_until(has_got_there, 90, what, interval=0.1)


@pytest.mark.parametrize("guard", ["begins closed", "closed before SIGTERM", "together", "nobody else may read"])
@pytest.mark.long
def test_each_guard_is_needed(begin: Callable[..., FailoverEnv], monkeypatch: pytest.MonkeyPatch, guard: str) -> None:
    """Without the guard, commits that clients saw succeed are lost. This shows that the ledger detects loss."""
    if guard == "together":
        monkeypatch.setenv("PYTHONPATH", str(UNGUARDED))
        monkeypatch.setenv("FAILOVER_UNGUARDED", guard)
    stage = begin(MARIADB if guard == "together" else MYSQL)
    with Ledger(stage.app_proxy.port, APPLICATION, direct=[server.port for server in stage.servers] * 4) as ledger:
        for _ in range(6):  # the outcome depends on which commit waits for which
            source = stage.wait_source()
            lose_without(guard, stage, source, ledger)
            if ledger.lost_commits(stage.wait_source()):
                return
            stage.rejoin(source)
            stage.wait_protected()
    pytest.fail("nothing was missing")


def lose_without(guard: str, stage: FailoverEnv, source: Server, ledger: Ledger) -> None:
    """Partition the source from the nodes, and fence it without that guard while commits wait."""
    wait_writing(ledger)
    stage.cut_off(source)
    wait_until(lambda: has_waiting_commit(source), 30, "commits to wait")
    time.sleep(0.5)
    if guard == "begins closed":
        source.kill()
        (source.data / "mysqld-auto.cnf").unlink()
        source.start()
        time.sleep(1)
    elif guard == "closed before SIGTERM":
        source.stop()
    promote_with_retry(stage)
    if guard == "nobody else may read":

        def is_lost() -> bool:  # repeated: the first waiter may be in the log, with only its ACK cut off
            assert acknowledges(source, REPLICATION_USER, REPLICATION_PASSWORD)
            return bool(ledger.lost_commits(stage.wait_source()))

        wait_until(is_lost, 60, "clients to be told of what is lost", interval=0.5)
    stage.heal()
    wait_writing(ledger)
    time.sleep(1)


def wait_writing(ledger: Ledger) -> None:
    """Wait until all clients have made progress."""
    progress = ledger.progress
    wait_until(lambda: ledger.progress > progress + 2, 60, "clients to write")


def test_documented_haproxy_config_routes_to_the_source(
    begin: Callable[..., FailoverEnv], mysql: str, tmp_path: Path
) -> None:
    stage = begin(mysql)
    servers = [Address.parse(stage.name(server)) for server in stage.servers]
    nodes = [Address("127.0.0.1", node.admin_port) for node in stage.cluster.nodes]
    proxy = haproxy.SourceProxy(configuration(servers, nodes, tls=False), tmp_path)
    with haproxy.running(proxy.file):
        with Ledger(proxy.port, APPLICATION, pause=0.05) as ledger:
            wait_writing(ledger)
            for _ in range(2):
                promote_with_retry(stage)
                wait_writing(ledger)
        source = stage.wait_source()
        assert ledger.lost_commits(source) == []

        with closing(connect(proxy.port, user=APPLICATION, password="")) as session:
            leader = stage.cluster.wait_leader()
            silent = (leader, stage.cluster.followers(leader)[0])
            for count, node in enumerate(silent, 1):  # an election, and then no quorum
                node.pause()
                proxy.wait_up("nodes", 3 - count)
                session.query("DO 1")
            proxy.wait_uninformed()
            source.sql(*statements("docs/tasks/take-writes-without-the-cluster.md", "## Run it")[0])
            session.query("CREATE DATABASE old_session")
        with closing(connect(proxy.port, user=APPLICATION, password="")) as session:
            session.query("CREATE DATABASE new_session")
        for node in silent:
            node.resume()


def test_unrelated_server_is_left_unchanged(begin: Callable[..., FailoverEnv], pool: Pool) -> None:
    """The server is listed by mistake, and has the same admin account."""
    stage, unrelated = begin(MARIADB), pool.server("mariadb-10.11")
    unrelated.sql(*accounts(unrelated.binaries))
    managed = dict(stage.settings)
    named = dict(managed["failover"])  # type: ignore[call-overload]
    stage.restart_with(**managed | {"failover": named | {"candidates": [f"127.0.0.1:{unrelated.port}"]}})
    verdicts = "would start unfenced", "has none of this cluster"  # before the log has a transaction, and after
    wait_until(
        lambda: any(one in str(stage.view()) for one in verdicts), 90, "a look at it", found=lambda: str(stage.view())
    )
    stage.wait_source()
    time.sleep(2)  # time for an unwanted change to happen
    assert unrelated.sql("SELECT @@read_only, @@init_connect, @@rpl_semi_sync_master_enabled") == [(0, "", 0)]


@pytest.mark.long
def test_events_are_enabled_despite_leader_loss_during_promotion(
    begin: Callable[..., FailoverEnv], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    pause = pausing(monkeypatch, tmp_path, "ALTER DEFINER")
    stage = begin(MARIADB)
    source, other = stage.servers
    source.sql(
        "SET GLOBAL event_scheduler = 1",
        "CREATE TABLE ledger.beats (at TIMESTAMP(6))",
        "CREATE EVENT ledger.beat ON SCHEDULE EVERY 1 SECOND DO INSERT INTO ledger.beats VALUES (NOW(6))",
    )
    wait_until(lambda: source.value("SELECT COUNT(*) FROM ledger.beats"), 60, "the event to run")
    leader = stage.cluster.wait_leader()
    pause.touch()
    promote_until(lambda: not pause.exists(), stage, leader, other, "the leader to be about to enable it")
    leader.kill()
    before = other.value("SELECT COUNT(*) FROM ledger.beats")
    wait_until(lambda: other.value("SELECT COUNT(*) FROM ledger.beats") != before, 60, "the event to run there")
    assert source.value("SELECT @@event_scheduler") == "OFF"


def test_lagging_candidate_applies_whole_log_before_promotion(begin: Callable[..., FailoverEnv], mysql: str) -> None:
    """A candidate that is far behind protects the source, and an automatic failover chooses it."""
    stage = begin(mysql, mode="automatic")
    source, other = stage.servers
    wait_caught_up(source, other)
    with closing(other.connect()) as report:
        report.query(f"LOCK TABLES {TABLE} READ")
        source.sql(*(f"INSERT INTO {TABLE} VALUES (5, {number})" for number in range(1, 200)))
        wait_until(lambda: "10 s behind" in str(stage.view().get("warnings")), 60, "a warning", interval=0.2)
        stage.wait_protected()
        wait_until(lambda: (stage.view()["protected"]["failover_seconds"] or 0) > 10, 60, "a long failover time")
        source.kill()
        wait_until(
            lambda: stage.view().get("promotion"), 90, "a failover", interval=0.2, found=lambda: str(stage.view())
        )
    assert stage.wait_source(other_than=source) is other
    assert other.value(f"SELECT COUNT(*) FROM {TABLE} WHERE list = 5") == 199
    stage.rejoin(source)
    wait_caught_up(other, source)


def test_mariadb_startup_fence_is_recorded_before_it_is_writable(
    begin: Callable[..., FailoverEnv], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYTHONPATH", str(UNGUARDED))
    monkeypatch.setenv("FAILOVER_UNGUARDED", "looks")
    stage = begin(MARIADB)
    wait_until(lambda: stage.view()["protected"]["state"] == "protected", 60, "it to be protected")


@pytest.mark.long(but=MARIADB)
def test_disabled_event_stays_disabled_after_promotion(begin: Callable[..., FailoverEnv], release: str) -> None:
    """A replica gives it the same status as the enabled events."""
    stage = begin(release)
    source, other = stage.servers
    event = f"CREATE EVENT ledger.{{}} ON SCHEDULE EVERY 1 DAY {{}} DO DELETE FROM {TABLE}"
    source.sql(event.format("runs", "ENABLE"), event.format("rests", "DISABLE"))
    promote_with_retry(stage)
    assert other.sql("SELECT EVENT_NAME FROM information_schema.EVENTS WHERE STATUS = 'ENABLED'") == [("runs",)]


def test_failover_after_force_new_cluster_warns_of_loss(
    begin: Callable[..., FailoverEnv],
) -> None:
    """The source is lost together with the majority that has acknowledged its last commit."""
    stage = begin(MARIADB)
    source, other = stage.servers
    survivor = stage.cluster.followers(stage.cluster.wait_leader())[0]
    wait_until(
        lambda: survivor.executed_gtids() == executed_gtids(source), 60, "it to have what the other server may have"
    )
    other.sql("STOP SLAVE")
    survivor.kill()
    source.sql(f"INSERT INTO {TABLE} VALUES (1, 1)")
    source.kill()
    stage.cluster.kill()
    survivor.launch()
    wait_until(
        lambda: survivor.request("POST", "/v1/init", {"from_this_log": True})[0] in range(200, 300), 60, "a new cluster"
    )
    other.sql("START SLAVE")
    wait_until(lambda: "'able': True" in str(stage.view()), 60, "a candidate", found=lambda: str(stage.view()))
    assert "may be lost permanently" in refusal(stage)


def test_interrupted_promotion_ends_with_a_source_despite_new_request(
    begin: Callable[..., FailoverEnv], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """The leader is lost while the new source is still a replica, and a later request names the old source."""
    pause = pausing(monkeypatch, tmp_path, "RESET SLAVE")
    stage = begin(MARIADB)
    source, other = stage.servers
    leader = stage.cluster.wait_leader()
    pause.touch()
    promote_until(lambda: not pause.exists(), stage, leader, other, "the log to name it")
    leader.kill()

    def is_answered() -> bool:
        message = refusal(stage, source)
        return not message or "is no longer a replica" in message

    wait_until(is_answered, 60, "the order to be taken")
    assert stage.wait_source() in (source, other)


def test_restarted_source_does_not_wait_for_blocked_candidate(begin: Callable[..., FailoverEnv], mysql: str) -> None:
    stage = begin(mysql)
    source, other = stage.servers
    wait_caught_up(source, other)
    # A failover kills no session of the cluster's own accounts.
    with closing(other.connect(user=ADMIN_USER, password=ADMIN_PASSWORD)) as backup:
        backup.cursor().execute("FLUSH TABLES WITH READ LOCK")
        source.sql(f"INSERT INTO {TABLE} VALUES (1, 1)")
        source.kill()
        wait_unprotected_reason(stage, "cannot poll")
        node = stage.cluster.running[0]
        promote_until(lambda: "apply the whole log" in str(stage.view()), stage, node, other, "the promotion to wait")
        source.start()
        wait_until(lambda: is_unfenced(source), 60, "the source to be opened")


def test_rejoin_never_copies_a_foreign_replication_source(begin: Callable[..., FailoverEnv]) -> None:
    """It would send that other source the password of this cluster's account."""
    stage = begin(MARIADB, servers=3)
    source, second, third = stage.servers
    wait_caught_up(source, third)
    replicate(second, Upstream(source.port))
    third.sql("STOP SLAVE", "RESET SLAVE ALL")
    wait_until(lambda: "which is not this cluster" in str(stage.view()), 60, "it to be seen")
    with suppress(CommandRefused):
        stage.try_rejoin(third)
    assert source.port not in [row["Master_Port"] for row in third.table("SHOW SLAVE STATUS")]


@pytest.mark.long(but=MYSQL)
def test_a_source_that_filters_its_binlog_is_not_protected(begin: Callable[..., FailoverEnv], release: str) -> None:
    stage = begin(release)
    source = stage.servers[0]
    source.kill()
    source.options["binlog-ignore-db"] = "shop"
    source.start()
    wait_unprotected_reason(stage, "filters writes out of its binlog (binlog_ignore_db = shop)")
    with pytest.raises(
        CommandRefused, match=r"the filtered writes are on no other server\. To promote .* --accept-loss"
    ):
        stage.promote()


def test_concurrent_promotions_leave_all_servers_replicating(begin: Callable[..., FailoverEnv]) -> None:
    stage = begin(MARIADB, servers=3)
    leader = stage.cluster.wait_leader()
    with ThreadPoolExecutor() as threads:
        assert any(list(threads.map(lambda to: try_promote(stage, leader, to), stage.servers[1:], timeout=120)))
    source = stage.wait_source()
    others = [one for one in stage.servers if one is not source]
    wait_until(lambda: all(map(status, others)), 60, "the others to replicate", found=lambda: str(stage.view()))


@pytest.mark.long(but=MARIADB)
def test_switchover_to_and_from_server_with_disabled_scheduler(begin: Callable[..., FailoverEnv], release: str) -> None:
    """The scheduler cannot be turned on or off there, and MariaDB refuses to list its events."""
    stage = begin(release)
    source, other = stage.servers
    source.sql("SET GLOBAL event_scheduler = ON")
    other.kill()
    other.options["event-scheduler"] = "DISABLED"
    other.start()
    other.sql("START REPLICA")
    for server in (other, source):
        stage.wait_protected(30)
        promote_with_retry(stage)
        assert stage.wait_source() is server


def test_source_is_polled_while_event_table_is_locked(begin: Callable[..., FailoverEnv]) -> None:
    """This happens when mariadb-dump locks the event table while an event is due."""
    stage = begin(MARIADB)
    source = stage.servers[0]
    with closing(source.connect()) as dump:
        dump.cursor().execute("LOCK TABLES mysql.event WRITE")
        source.sql("SET GLOBAL innodb_flush_log_at_trx_commit = 2")
        wait_unprotected_reason(stage, "may lose rows in a crash")


def test_server_lost_during_promotion_triggers_automatic_failover(
    begin: Callable[..., FailoverEnv], mysql: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """The metadata already names it as the source, so its promotion cannot be undone."""
    pause = pausing(monkeypatch, tmp_path)
    stage = begin(mysql, mode="automatic")
    source, other = stage.servers
    leader = stage.cluster.wait_leader()
    pause.touch()
    promote_until(lambda: not pause.exists(), stage, leader, other, "the leader to be about to open it")
    other.kill()
    leader.kill()
    assert stage.wait_source() is source
    assert source.value("SELECT @@read_only") == 0
