"""``kingbus source rejoin --rewind``. The tests of what can be undone, and how, are in ``integration/rewind``."""

import hashlib
import itertools
import stat
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path
from unittest.mock import Mock

import click
import pymysql
import pytest
from support.clients.raw import dumping, file_command, read_packet
from support.commands import kingbus, run
from support.failover.faults import promote_with_retry
from support.failover.rejoining import (
    CHANGE,
    RELEASES,
    TABLE,
    Killed,
    assert_equal_replica,
    crash,
    kill_after,
    lose_last_write,
    recorded_statements,
    rejoin,
    reset_statement,
    roles,
    start_stage,
    state,
    waiting_commit,
    write_errant,
)
from support.failover.testbed import MARIADB, CommandRefused, channel
from support.workloads.repeating import repeating

from kingbus_node.binlog.constants import Flavor
from kingbus_node.dbserver.markers import PROVISION_LOCK, Mark
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER
from kingbus_node.demo.servers.managed import ADMIN_PASSWORD, ADMIN_USER
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, status, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.recovery.inversion.obstacles import Obstacle
from kingbus_node.jobs.recovery.rewind import errant, source_comparison
from kingbus_node.jobs.recovery.rewind.returning_server import ReturningServer


@pytest.fixture(scope="module", params=RELEASES)
def stage(request, module_pool, module_directory):
    stage = start_stage(module_pool, request.param, module_directory("stage"))
    yield stage
    stage.close()
    module_pool.close()  # or its replicas would connect to whatever gets a proxy's port next


def test_crashed_source_is_rewound_and_can_be_promoted_again(stage, monkeypatch):
    old, new = roles(stage)
    old.sql(f"INSERT INTO {TABLE} VALUES (NULL, 0, REPEAT('x', 100000))", f"INSERT INTO {TABLE} (count) VALUES (0)")
    crash(stage, old, CHANGE)
    new.sql(f"UPDATE {TABLE} SET count = count + 1 WHERE id = 2")  # on MariaDB, under the same sequence number
    crashed_file = max(old.data.glob("binlog.0*"))
    size = crashed_file.stat().st_size
    with crashed_file.open("ab") as file:  # the header of an event that was not written to its end
        file.write(b"\1\1\1\1\2\1\0\0\0\xff\0\0\0" + bytes(10))
    old.start()
    advice = f"kingbus source rejoin {stage.name(old)} --rewind"
    node = stage.cluster.running[0]
    wait_until(lambda: advice in str(node.status()["verdict"]), 60, "status to name the command")
    assert advice in kingbus(node, "source", "rejoin", stage.name(old), check=False).stderr
    starts, short_dump = [], errant.short_dump

    def record_start(connection, start, **options):
        starts.append(start)
        return short_dump(connection, start, **options)

    monkeypatch.setattr(errant, "short_dump", record_start)

    done = rejoin(stage, old, "--rewind")

    assert (done.fields["action"], done.fields["transactions"]) == ("rewound", 1)
    assert (done.fields["compared"], done.fields["compared_tables"]) == ("equal", 1)
    assert f"{TABLE}: 1 updated" in done.text
    assert [at for name, at in starts if name == crashed_file.name and at < size - 2000] == []
    saved = Path(done.fields["saved_to"])
    assert stat.S_IMODE(saved.stat().st_mode) == 0o600
    assert "'unseen'" in run(old.binaries.binlog, "--no-defaults", "--verbose", saved).stdout
    assert_equal_replica(stage, old)
    assert rejoin(stage, old, "--rewind").fields["action"] == "rejoined"
    promote_with_retry(stage, old)
    assert_equal_replica(stage, new)


@pytest.mark.long(but="mysql-8.4")
def test_hung_source_is_rewound_without_a_restart_and_its_client_sees_no_success(stage):
    old, new = roles(stage)
    with waiting_commit(stage, old, CHANGE) as succeeded:
        promote_with_retry(stage, new)
        stage.heal()
        wait_until(lambda: "'door': 'closed'" in str(stage.view()), 60, "the leader to fence it")
        assert rejoin(stage, old, "--rewind").fields["action"] == "rewound"
    assert not succeeded
    assert_equal_replica(stage, old)


@pytest.mark.long(but="mysql-8.4")
def test_rewind_is_refused_while_a_privileged_application_writes_and_none_of_its_commits_succeeds(stage):
    old, new = roles(stage)
    stopped = threading.Event()
    succeeded = []

    def write():
        while not stopped.wait(0.05):
            with suppress(pymysql.MySQLError, OSError):
                succeeded.append(old.sql(f"INSERT INTO {TABLE} (count) VALUES (0)"))

    application = threading.Thread(target=write, daemon=True)
    if old.flavor is Flavor.MYSQL:  # super_read_only hides the application until the rewind lifts it
        crash(stage, old, CHANGE)
        old.start()
    else:
        with waiting_commit(stage, old, CHANGE):
            promote_with_retry(stage, new)
            stage.heal()
    application.start()
    try:
        assert "root@127.0.0.1" in rejoin(stage, old, "--rewind", code=1).text
    finally:
        stopped.set()
    assert rejoin(stage, old, "--rewind").fields["action"] == "rewound"
    application.join(60)
    assert not succeeded
    assert_equal_replica(stage, old)


def replicate_a_change(source, server):
    source.sql(f"UPDATE {TABLE} SET count = count + 1 WHERE id = 1")
    count = f"SELECT count FROM {TABLE} WHERE id = 1"
    wait_until(lambda: server.value(count) == source.value(count), 60, "the change to arrive")


def before_each_call(monkeypatch, owner, name, action):
    original = getattr(owner, name)

    def call(*arguments, **options):
        action()
        return original(*arguments, **options)

    monkeypatch.setattr(owner, name, call)


@pytest.mark.long(but="mysql-8.4")
def test_maintenance_is_rewound_on_a_replica_that_goes_on_applying(stage, monkeypatch):
    source, server = roles(stage)
    for statement in ("FLUSH SLOW LOGS", f"ANALYZE TABLE {TABLE}", "FLUSH LOCAL BINARY LOGS", "FLUSH PRIVILEGES"):
        write_errant(server, statement)
        replicate_a_change(source, server)
    for owner, name in ((errant, "short_dump"), (ReturningServer, "paused")):
        before_each_call(monkeypatch, owner, name, lambda: replicate_a_change(source, server))

    done = rejoin(stage, server, "--rewind")

    assert (done.fields["action"], done.fields["transactions"]) == ("rewound", 3)
    assert_equal_replica(stage, server)


@pytest.mark.long(but=MARIADB)
def test_maintenance_before_a_change_and_after_an_interruption_is_rewound(stage):
    source, server = roles(stage)
    write_errant(server, "FLUSH STATUS")
    replicate_a_change(source, server)
    write_errant(server, CHANGE)
    kill_after(stage, server, "COMMIT", "--rewind")
    write_errant(server, "FLUSH STATUS")
    assert rejoin(stage, server, "--rewind").fields["action"] == "rewound"
    assert_equal_replica(stage, server)


@pytest.mark.long(but="mysql-8.4")
def test_candidate_with_a_flush_is_rewound_and_promoted_while_the_source_is_down(stage):
    old, new = roles(stage)
    write_errant(new, "FLUSH SLOW LOGS")
    replicate_a_change(old, new)
    old.kill()
    assert rejoin(stage, new, "--rewind").fields["action"] == "rewound"
    promote_with_retry(stage, new)
    old.start()
    rejoin(stage, old, "--rewind")
    assert_equal_replica(stage, old)


@pytest.mark.parametrize(
    "cause", ["trial", *(pytest.param(name, marks=pytest.mark.long) for name in ("write", "leader", "file"))]
)
@pytest.mark.long(but="mariadb-10.11-trial")
def test_late_refusal_leaves_replication_and_settings_as_they_were(stage, monkeypatch, cause):
    source, server = roles(stage)
    source.sql(
        "CREATE TABLE shop.names (id INT PRIMARY KEY, n INT UNIQUE)",
        "INSERT INTO shop.names VALUES (1, 1)",
    )
    wait_caught_up(source, server)
    write_errant(server, "SET GLOBAL event_scheduler = OFF", "DELETE FROM shop.names")  # as the leader would, later
    if cause == "trial":  # only the server finds that the deleted row cannot come back
        write_errant(server, "SET sql_log_bin = 0", "INSERT INTO shop.names VALUES (2, 1)")
    if server.flavor is Flavor.MYSQL:
        server.sql("SET GLOBAL super_read_only = OFF")

    def settings():
        variables = {name: value for name, value in server.sql("SHOW GLOBAL VARIABLES") if "gtid" not in name}
        threads = status(server).io_running, status(server).sql_running
        return variables, threads, server.sql("SHOW DATABASES"), set(stage.dba.directory.iterdir())

    def fail_to_save():
        raise OSError("the disk is full")

    def refuse_while_paused():
        if status(server).sql_running == "No":
            raise click.ClickException("a promotion is in progress")

    before = settings()
    with monkeypatch.context() as patch:
        if cause == "write":
            before_each_call(patch, ReturningServer, "paused", lambda: server.sql("FLUSH STATUS"))
        if cause == "leader":
            before_each_call(patch, ReturningServer, "inspect", refuse_while_paused)
        if cause == "file":
            before_each_call(patch, errant.Errant, "save", fail_to_save)
        refused = rejoin(stage, server, "--rewind", code=3 if cause == "trial" else 1)

    assert refused.fields.get("reason") == (Obstacle.NOT_APPLIED if cause == "trial" else None)
    assert settings() == before
    write_errant(server, "SET sql_log_bin = 0", "DELETE FROM shop.names WHERE id = 2")
    rejoin(stage, server, "--rewind")
    assert_equal_replica(stage, server)
    source.sql("DROP TABLE shop.names")


@pytest.fixture
def family(stage):
    """Return the source and the candidate, on which deleting the customer 1 cascades over two tables, and 2 to none."""
    source, server = roles(stage)
    child = "CREATE TABLE crm.{} (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES crm.{} (id) ON DELETE CASCADE)"
    source.sql(
        "CREATE DATABASE crm",
        "CREATE TABLE crm.customers (id INT PRIMARY KEY, name CHAR(1))",
        child.format("contracts", "customers"),
        child.format("invoices", "contracts"),
        "INSERT INTO crm.customers VALUES (1, 'a'), (2, 'b')",
        *(f"INSERT INTO crm.{name} VALUES (1)" for name in ("contracts", "invoices")),
    )
    wait_caught_up(source, server)
    yield source, server
    source.sql("DROP DATABASE crm")


def unlogged(server, *statements):
    write_errant(server, "SET sql_log_bin = 0", *statements)


def delete_customer(customer):
    return f"DELETE FROM crm.customers WHERE id = {customer}"


def logs_cascades(server):
    return server.binaries.release.name == "mysql-9.7"


def wait_promotion_refused(stage, server, reason):
    """Wait until a promotion is refused for this reason, and not because the leader has yet to poll the server."""

    def is_refused():
        with pytest.raises(CommandRefused) as refusal:
            stage.promote(server)
        return reason in str(refusal.value)

    wait_until(is_refused, 60, "the refusal", interval=0.1)


def rebuild(stage, server):
    rejoin(stage, server, *stage.rebuild_options("dump"))
    assert_equal_replica(stage, server)


@pytest.mark.long(but="mysql-8.4")
def test_delete_of_a_parent_without_children_is_rewound_under_writes(stage, family):
    source, server = family
    write_errant(server, "STOP REPLICA", delete_customer(2))
    ids = itertools.count(10)

    def add_customer():
        key = next(ids)
        rows = (f"INSERT INTO crm.{name} (id) VALUES ({key})" for name in ("customers", "contracts", "invoices"))
        source.sql("BEGIN", *rows, "COMMIT")

    with repeating(add_customer, 0.01):
        done = rejoin(stage, server, "--rewind")

    assert (done.fields["action"], done.fields["compared"], done.fields["differences"]) == ("rewound", "equal", [])
    assert done.fields["compared_tables"] == (1 if logs_cascades(server) else 3)
    assert_equal_replica(stage, server)


@pytest.mark.long(but="mysql-8.4")
def test_cascade_is_found_also_after_a_kill_and_needs_a_rebuild(stage, family, monkeypatch):
    _, server = family
    write_errant(server, delete_customer(1))
    if logs_cascades(server):
        assert rejoin(stage, server, "--rewind").fields["compared_tables"] == 3
        assert_equal_replica(stage, server)
        return
    with monkeypatch.context() as patch:
        patch.setattr(source_comparison, "compare_servers", Mock(side_effect=Killed))
        with pytest.raises(Killed):
            rejoin(stage, server, "--rewind")
    assert not status(server).broken  # the leader has made it a replica
    wait_promotion_refused(stage, server, "is being changed by")

    refused = rejoin(stage, server, "--rewind", code=3)

    assert (refused.fields["action"], refused.fields["reason"]) == ("refused", Obstacle.DIFFERS)
    assert [line.split()[1] for line in refused.fields["differences"]] == ["crm.contracts", "crm.invoices"]
    assert all(text in refused.text for text in ("crm.contracts", "--rebuild", refused.fields["saved_to"]))
    wait_promotion_refused(stage, server, Mark.DIFFERS.reason)
    rebuild(stage, server)
    assert Path(refused.fields["saved_to"]).is_file()


@pytest.mark.long(but=MARIADB)
def test_unlogged_changes_in_a_touched_and_a_myisam_table_are_found_and_can_be_accepted(stage, family):
    source, server = family
    source.sql("CREATE TABLE crm.visits (n INT) ENGINE = MyISAM")
    wait_caught_up(source, server)
    unlogged(server, "UPDATE crm.customers SET name = 'A' WHERE id = 1", "INSERT INTO crm.visits VALUES (1)")
    write_errant(server, "UPDATE crm.customers SET name = 'x' WHERE id = 2")
    assert "crm.customers" in rejoin(stage, server, "--rewind", code=3).fields["differences"][0]
    unlogged(server, "UPDATE crm.customers SET name = 'a' WHERE id = 1")

    done = rejoin(stage, server, "--rewind", "--accept-differences")

    assert (done.fields["action"], done.fields["compared"]) == ("rewound", "accepted")
    assert "crm.visits" in done.fields["differences"][-1]
    assert not status(server).broken
    wait_promotion_refused(stage, server, Mark.DIFFERS.reason)
    rebuild(stage, server)


@pytest.mark.long(but="mysql-8.4")
def test_memory_table_that_a_restart_has_emptied_is_a_difference_until_the_source_empties_it(stage, family):
    source, server = family
    source.sql("CREATE TABLE crm.cache (n INT PRIMARY KEY) ENGINE = MEMORY", "INSERT INTO crm.cache VALUES (1)")
    wait_caught_up(source, server)
    server.stop()
    server.start()
    source.sql("FLUSH LOCAL TABLES")
    assert "crm.cache" in rejoin(stage, server, "--rewind", code=3).fields["differences"][0]

    source.sql("TRUNCATE crm.cache")
    assert rejoin(stage, server, "--rewind").fields["compared"] == "equal"
    assert not server.sql("SELECT * FROM crm.cache")
    assert rejoin(stage, server, "--rewind").fields["errant_gtids"] == ""
    rebuild(stage, server)


@pytest.mark.long(but=MARIADB)
def test_difference_is_found_in_a_table_that_the_source_has_renamed(stage, family):
    source, server = family
    write_errant(server, "STOP REPLICA", "UPDATE crm.customers SET name = 'x' WHERE id = 1")
    unlogged(server, delete_customer(2))
    source.sql("RENAME TABLE crm.customers TO crm.clients")
    assert "crm.clients" in rejoin(stage, server, "--rewind", code=3).fields["differences"][0]
    rebuild(stage, server)


@pytest.mark.long(but=MARIADB)
def test_replication_error_after_the_undo_asks_for_a_rebuild(stage, family):
    source, server = family
    write_errant(server, "STOP REPLICA", "UPDATE crm.customers SET name = 'x' WHERE id = 1")
    unlogged(server, delete_customer(2))
    source.sql("UPDATE crm.customers SET name = 'y' WHERE id = 2")
    refused = rejoin(stage, server, "--rewind", "--accept-differences", code=3)
    assert refused.fields["reason"] == Obstacle.DIFFERS
    assert "(error 1032)" in refused.text
    rebuild(stage, server)


@pytest.mark.long(but="mysql-8.4")
def test_errant_change_that_other_transactions_have_followed_is_rewound(stage, family):
    source, server = family
    write_errant(server, "UPDATE crm.customers SET name = 'x' WHERE id = 2")
    replicate_a_change(source, server)
    done = rejoin(stage, server, "--rewind")
    assert (done.fields["action"], done.fields["compared"], done.fields["compared_tables"]) == ("rewound", "equal", 4)
    assert_equal_replica(stage, server)


@pytest.mark.long(but=MARIADB)
def test_without_a_login_on_the_source_a_doubtful_rewind_is_refused_and_another_is_not_compared(stage, family):
    _, server = family
    (stage.dba.directory / "stranger.cnf").write_text("[client]\nuser = stranger\n")
    stranger = ("--rewind", "--source-defaults-file", "stranger.cnf")
    write_errant(server, CHANGE)
    done = rejoin(stage, server, *stranger)
    assert (done.fields["action"], done.fields["compared"]) == ("rewound", "not_compared")
    wait_promotion_refused(stage, server, Mark.NOT_COMPARED.reason)
    assert rejoin(stage, server, "--rewind").fields["compared"] == "equal"
    stage.wait_protected()

    write_errant(server, delete_customer(2))
    if not logs_cascades(server):
        before = state(server)
        assert rejoin(stage, server, *stranger, code=3).fields["reason"] == Obstacle.CASCADE
        assert (state(server), status(server).sql_running) == (before, "Yes")
    rejoin(stage, server, "--rewind")
    assert_equal_replica(stage, server)


@pytest.mark.long(but=MARIADB)
def test_dry_run_prints_the_statements_of_the_real_run_and_changes_nothing(stage):
    _, server = roles(stage)
    write_errant(server, CHANGE)
    before, files = state(server), set(stage.dba.directory.iterdir())
    printed = rejoin(stage, server, "--rewind", "--dry-run").text
    assert (state(server), set(stage.dba.directory.iterdir())) == (before, files)
    assert f"'{REPLICATION_PASSWORD}'" not in printed
    with recorded_statements() as statements:
        rejoin(stage, server, "--rewind")
    lines = iter(printed.splitlines())
    # The journal has the name of the saved file.
    assert [text for text in statements if "REPLACE" not in text and f"{text};" not in lines] == []
    assert any(text.startswith("BINLOG") for text in statements)
    assert_equal_replica(stage, server)


@pytest.mark.long(but=MARIADB)
def test_kill_after_each_statement_undoes_nothing_twice(stage):
    _, server = roles(stage)
    for count in itertools.count(1):
        write_errant(server, CHANGE, f"INSERT INTO {TABLE} VALUES (-1, 0, NULL)")
        try:
            with recorded_statements(lambda statements, count=count: len(statements) == count):
                rejoin(stage, server, "--rewind")
        except Killed:
            rejoin(stage, server, "--rewind")
        else:
            break
        assert server.sql(f"SELECT * FROM {TABLE} WHERE id < 0 OR note = 'unseen'") == []
    assert count > 10
    assert_equal_replica(stage, server)


@pytest.mark.long(but=MARIADB)
def test_command_continues_if_its_session_is_killed(stage):
    _, server = roles(stage)
    write_errant(server, CHANGE)

    def kill_session(statements):
        if statements[-1] == "COMMIT":
            server.sql(f"KILL {server.value(f'SELECT IS_USED_LOCK({PROVISION_LOCK!r})')}")

    with recorded_statements(kill_session) as statements:
        assert rejoin(stage, server, "--rewind").fields["action"] == "rewound"
    assert statements.count("COMMIT") == 1
    assert_equal_replica(stage, server)


@pytest.mark.long(but="mysql-8.4")
def test_half_rewound_server_is_no_candidate_and_continues_after_each_crash(stage):
    source, server = roles(stage)
    write_errant(server, CHANGE)
    is_mysql = server.flavor is Flavor.MYSQL
    for text in ("COMMIT", reset_statement(server)):
        kill_after(stage, server, text, "--rewind")
        server.kill()
        server.start()
    kill_after(stage, server, "gtid_purged" if is_mysql else "gtid_slave_pos", "--rewind")
    assert executed_gtids(server) == executed_gtids(source)  # only the journal tells that the work is unfinished
    wait_promotion_refused(stage, server, "is being changed by")
    with pytest.raises(CommandRefused, match="is being changed by"):
        stage.try_rejoin(server)
    done = rejoin(stage, server, "--rewind")
    assert (done.fields["action"], done.fields["compared"]) == ("rewound", "equal")
    assert Path(done.fields["saved_to"]).is_file()
    assert_equal_replica(stage, server)


@pytest.mark.long(but=MARIADB)
def test_transactions_in_several_files_and_of_several_packets_are_rewound(stage):
    _, server = roles(stage)
    big = f"INSERT INTO {TABLE} VALUES (-1, 0, REPEAT('x', 17000000))"
    write_errant(server, CHANGE, "FLUSH LOCAL BINARY LOGS", big, "FLUSH LOCAL BINARY LOGS", CHANGE)
    assert rejoin(stage, server, "--rewind").fields["transactions"] == 3
    assert_equal_replica(stage, server)


@pytest.mark.long(but="mysql-8.4")
def test_server_that_has_lost_its_own_transactions_applies_them(stage):
    old = lose_last_write(stage)
    server_id = old.value("SELECT @@server_id")
    kill_after(stage, old, " server_id = ", "--rewind")
    old.kill()
    old.start()
    rejoin(stage, old, "--rewind")
    assert_equal_replica(stage, old)
    if old.flavor is Flavor.MARIADB:  # it cannot keep another
        assert old.value("SELECT @@server_id") == server_id
        replicas = stage.cluster.running[0].request("GET", "/v1/replicas?all=true")[1]
        assert {replica["server_id"] for replica in replicas} <= {server.server_id for server in stage.servers}


@pytest.mark.long(but=MARIADB)
def test_account_is_given_if_the_nodes_have_only_a_hash(stage):
    old, _ = roles(stage)
    users = stage.cluster.nodes[0].directory / "users.yaml"
    original, digest = users.read_text(), hashlib.sha1(hashlib.sha1(REPLICATION_PASSWORD.encode()).digest())
    (stage.dba.directory / "password").write_text(REPLICATION_PASSWORD)
    account = ("--user", REPLICATION_USER, "--password-file", "password", "--node", f"127.0.0.1:{stage.replicas.port}")
    old.sql(f"INSERT INTO {TABLE} (count) VALUES (0)")
    crash(stage, old)
    old.start()
    assert rejoin(stage, old, "--rewind", *account).fields["action"] == "rejoined"
    assert_equal_replica(stage, old)

    write_errant(old, CHANGE)
    before = state(old)
    users.write_text(f"- {{user: {REPLICATION_USER}, auth_string: '*{digest.hexdigest().upper()}'}}")
    assert "--user and --password-file" in rejoin(stage, old, "--rewind", code=1).text
    users.write_text(original)
    assert state(old) == before
    assert rejoin(stage, old, "--rewind", *account).fields["action"] == "rewound"
    assert_equal_replica(stage, old)


@pytest.mark.long(but=MARIADB)
def test_replica_of_the_source_is_moved_to_the_cluster(stage):
    source, server = roles(stage)
    (stage.dba.directory / "password").write_text(REPLICATION_PASSWORD)
    account = ("--user", REPLICATION_USER, "--password-file", "password", "--node", f"127.0.0.1:{stage.replicas.port}")
    replicate(server, Upstream(source.port))
    source.sql(CHANGE.replace("unseen", "seen"))
    wait_caught_up(source, server)
    assert rejoin(stage, server, "--rewind", *account).fields["action"] == "rejoined"
    assert channel(server)["Port"] == stage.replicas.port
    assert_equal_replica(stage, server)


@pytest.mark.long(but=MARIADB)
def test_candidate_is_refused_during_its_promotion(stage):
    old, new = roles(stage)
    # A failover kills no session of the cluster's own accounts.
    with closing(new.connect(user=ADMIN_USER, password=ADMIN_PASSWORD)) as blocker, ThreadPoolExecutor() as pool:
        blocker.query("FLUSH LOCAL TABLES WITH READ LOCK")  # the promotion waits for the applier
        old.sql(f"INSERT INTO {TABLE} (count) VALUES (0)")
        old.kill()
        promoting = pool.submit(promote_with_retry, stage, new)
        wait_until(lambda: stage.view().get("promotion"), 60, "the promotion")
        assert "a promotion is in progress" in rejoin(stage, new, "--rebuild", "--yes", code=1).text
        blocker.query("UNLOCK TABLES")
        promoting.result()
    old.start()
    rejoin(stage, old, "--rewind")
    assert_equal_replica(stage, old)


@pytest.mark.parametrize("option", [pytest.param("--rewind", marks=pytest.mark.long), "--rebuild"])
@pytest.mark.long(but="mysql-8.4---rebuild")
def test_source_is_refused_under_any_address(stage, option):
    source, _ = roles(stage)
    before = state(source)
    for name in (stage.name(source), f"localhost:{source.port}"):
        assert "is the source" in rejoin(stage, source, option, "--yes", name=name, code=1).text
    assert state(source) == before


@pytest.mark.long(but=MARIADB)
def test_server_with_a_reader_of_its_binlog_is_refused(stage):
    _, server = roles(stage)
    write_errant(server, CHANGE)
    before = state(server)
    command = file_command(server.binary_logs()[-1], 4, flags=0, server_id=77)
    statements = ["SET @master_binlog_checksum = 'CRC32', @mariadb_slave_capability = 4"]
    with dumping(server.port, command, statements, user="root", password="") as reader:
        read_packet(reader)
        assert "has other readers of its binlog (root)" in rejoin(stage, server, "--rewind", code=1).text
        (dump,) = (row[0] for row in server.sql("SHOW PROCESSLIST") if row[4] == "Binlog Dump")
        server.sql(f"KILL {dump}")
    assert state(server) == before
    rejoin(stage, server, "--rewind")
