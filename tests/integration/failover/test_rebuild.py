"""``kingbus source rejoin --rebuild``, and the servers that ``--rewind`` leaves to it."""

import itertools
import os
import random
import re
import signal
from contextlib import closing, suppress
from pathlib import Path
from unittest.mock import Mock

import click
import pytest
import yaml
from support.commands import run
from support.failover.faults import promote_with_retry
from support.failover.healing import wait_rejoin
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
    write_to_replica,
)
from support.failover.testbed import MARIADB, MYSQL, CommandRefused
from support.jobs.adding_replicas import supervised
from support.killed_commands import Commands

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.dba import backup_arguments
from kingbus_node.demo.servers.managed import ADMIN_USER
from kingbus_node.demo.servers.replication import Upstream, replicate, status, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.recovery.inversion.obstacles import Obstacle

OBJECTS = (
    "CREATE DATABASE oops",
    "CREATE USER oops",
    "CREATE PROCEDURE shop.oops() DO 0",
    "CREATE EVENT shop.oops ON SCHEDULE EVERY 1 DAY DO DO 0",
)


@pytest.fixture(scope="module", params=RELEASES)
def stage(request, module_pool, module_directory):
    directory = module_directory("stage")
    stage = start_stage(module_pool, request.param, directory)
    start_archive(stage, directory)
    yield stage
    stage.close()
    module_pool.close()  # or its replicas would connect to whatever gets a proxy's port next


def start_archive(stage, directory):
    stage.bucket = directory / "bucket"
    stage.bucket.mkdir()
    archive = {"archive": {"url": f"file://{directory}/bucket", "interval": "100ms"}}
    (stage.dba.directory / "kingbus.yaml").write_text(yaml.safe_dump(archive))
    stage.cluster.nodes[0]._settings.update(archive)
    stage.restart_with(**stage.settings)


def back_up(stage, server, *options):
    admin = f"--admin=127.0.0.1:{stage.cluster.nodes[0].admin_port}"
    Commands(stage.dba, random.Random(0), kills=[0]).run([*backup_arguments(server), admin, *options])


@pytest.fixture(params=[MYSQL, MARIADB])
def own_stage(request, pool, tmp_path):
    """Return a test bed that a test may leave broken."""
    with closing(start_stage(pool, request.param, tmp_path / "stage")) as stage:
        yield stage


def copy_of(source):
    return "--rebuild", "--from", f"127.0.0.1:{source.port}", "--method", "dump"


def assert_not_rewound(stage, server, obstacle):
    before = state(server)
    refused = rejoin(stage, server, "--rewind", code=3)
    assert (refused.fields["action"], refused.fields["reason"]) == ("refused", obstacle)
    donor = stage.name(stage.other(server))
    assert f"`kingbus source rejoin {stage.name(server)} --rebuild --from {donor} --defaults-file" in refused.text
    assert state(server) == before


@pytest.mark.long(but=MARIADB)
def test_former_source_without_a_common_transaction_is_rebuilt(stage):
    old, new = roles(stage)
    crash(stage, old, CHANGE)
    old.start()
    forget = ["SET GLOBAL gtid_slave_pos = ''"] if old.flavor is Flavor.MARIADB else []
    write_errant(old, reset_statement(old), *forget)
    assert_not_rewound(stage, old, Obstacle.NO_COMMON_GTID)
    assert rejoin(stage, old, *copy_of(new), "--yes").fields["action"] == "rebuilt"
    assert_equal_replica(stage, old)


@pytest.mark.long(but=MARIADB)
def test_rebuilt_source_has_no_errant_objects_and_can_be_promoted(stage):
    old, new = roles(stage)
    crash(stage, old, CHANGE)
    old.start()
    write_errant(old, *OBJECTS)
    assert_not_rewound(stage, old, Obstacle.DDL)
    before = state(old)
    rejoin(stage, old, *copy_of(new), answer="n\n", code=1)
    rejoin(stage, old, *copy_of(new), code=1)  # nobody answers
    rejoin(stage, old, *copy_of(old), "--yes", code=1)
    rejoin(stage, old, "--rebuild", "--backup", "20200101T000000Z", "--yes", code=1)
    script = rejoin(stage, old, *copy_of(new), "--dry-run").text
    assert script.index("--   the database oops (no tables)") < script.index("DROP DATABASE `oops`;")
    assert state(old) == before

    done = rejoin(stage, old, *copy_of(new), "--yes")

    assert (done.fields["action"], done.fields["transactions"]) == ("rebuilt", 1 + len(OBJECTS))
    assert done.fields["compared"] == "equal"
    assert "CREATE DATABASE oops" in run(old.binaries.binlog, "--no-defaults", Path(done.fields["saved_to"])).stdout
    assert_equal_replica(stage, old)
    promote_with_retry(stage, old)
    assert_equal_replica(stage, new)


@pytest.mark.long
def test_tables_that_a_binlog_explains_are_named_before_the_question_and_need_no_option(stage):
    old, new = roles(stage)
    tables = ("gone.t", "shop.dropped", "shop.renamed")
    old.sql("CREATE DATABASE gone", *(f"CREATE TABLE {name} (id INT PRIMARY KEY)" for name in tables))
    crash(stage, old)
    new.sql("DROP DATABASE gone", "FLUSH LOCAL BINARY LOGS", "DROP TABLE shop.dropped")
    new.sql("RENAME TABLE shop.renamed TO shop.other", "DROP TABLE shop.other")
    old.start()
    write_errant(old, "CREATE TABLE shop.errant (id INT PRIMARY KEY)")
    listing, question, _ = rejoin(stage, old, *copy_of(new), answer="y\n").text.partition("Delete all databases")
    assert question
    assert re.findall(r"^  the \w+ (.*)", listing, re.M) == ["gone (t)", "shop.dropped", "shop.errant", "shop.renamed"]
    assert_equal_replica(stage, old)


@pytest.mark.long(but=MARIADB)
def test_unlogged_tables_of_a_former_source_outlast_a_rewind_and_are_saved_as_the_refusal_says(stage):
    old, new = roles(stage)
    create = ("CREATE DATABASE `c r`", "CREATE TABLE `c r`.t (id INT PRIMARY KEY)", "INSERT INTO `c r`.t VALUES (7)")
    old.sql(*create, "DROP DATABASE `c r`")  # this DROP is older than the import, so it explains nothing
    old.sql("SET sql_log_bin = 0", *create, "CREATE TABLE shop.loaded (id INT PRIMARY KEY)")
    crash(stage, old, CHANGE)
    old.start()
    assert rejoin(stage, old, "--rewind").fields["action"] == "rewound"
    old.sql("STOP REPLICA")
    new.sql("CREATE DATABASE IF NOT EXISTS shop")
    before = state(old)
    assert "--   the table shop.loaded" in rejoin(stage, old, *copy_of(new), "--dry-run", code=1).text
    refusal = rejoin(stage, old, *copy_of(new), "--yes", code=1).text
    assert "only it has `c r`.t, shop.loaded" in refusal
    assert state(old) == before

    assert "CREATE TABLE `loaded`" in save_as_advised(stage, old, refusal)
    rejoin(stage, old, *copy_of(new), "--yes", "--discard-unlogged")
    assert old.sql("SELECT id FROM `c r`.t") == [(7,)]
    new.sql("DROP DATABASE `c r`")
    assert_equal_replica(stage, old)


def save_as_advised(stage, server, refusal):
    """Run the commands in a refusal, and return the dump of all databases."""
    script = "\n".join(re.findall(r"^  (\S+dump .*)", refusal, re.M))
    path = os.pathsep.join([str(server.binaries.dump.parent), os.defpath])
    run("sh", "-ec", f'cd "$0"\n{script}', stage.dba.directory, env={"PATH": path})
    return (stage.dba.directory / re.search(r"saved-\S+", script)[0]).read_text()


def test_rows_of_an_imported_dump_are_lost_by_no_rewind_and_no_rebuild_without_the_option(pool, tmp_path):
    with closing(start_stage(pool, MYSQL, tmp_path / "stage")) as stage:
        old, new = roles(stage)
        old.sql(f"GRANT ALL ON *.* TO {ADMIN_USER}")
        stage.restart_with(**stage.settings | {"failover": stage.settings["failover"] | {"rejoin": "rewind"}})
        roles(stage)
        stage.cut_off(old)  # the source fails before the leader has noticed the import
        imported = "11111111-1111-1111-1111-111111111111:1-5"
        old.sql("SET sql_log_bin = 0", f"SET GLOBAL gtid_purged = '+{imported}'", CHANGE)
        crash(stage, old)
        old.start()
        wait_rejoin(stage, old, "refused", reason="never logged")
        assert_not_rewound(stage, old, Obstacle.NOT_IN_BINLOG)
        refusal = rejoin(stage, old, *copy_of(new), "--yes", code=1).text
        assert f"the GTIDs {imported} of an imported dump" in refusal
        assert b"unseen".hex().upper() in save_as_advised(stage, old, refusal)
        assert "DROP DATABASE `shop`;" in rejoin(stage, old, *copy_of(new), "--dry-run", "--discard-unlogged").text


@pytest.mark.long(but=MARIADB)
def test_source_that_is_rebuilt_from_an_older_backup_applies_its_own_transactions(stage):
    old, _ = roles(stage)
    back_up(stage, old)
    old.sql(f"INSERT INTO {TABLE} (count) VALUES (7)")
    crash(stage, old, CHANGE)
    old.start()
    (stage.dba.directory / "nobody.cnf").write_text("[client]\nuser = nobody\npassword = wrong\n")
    blind = rejoin(stage, old, "--rebuild", "--yes", "--source-defaults-file=nobody.cnf", code=1)
    assert "cannot be checked until the present source can be read" in blind.text
    part = max(stage.bucket.glob("backup-parts/*Z-??????.0*"))
    whole = part.read_bytes()
    before = state(old)
    part.write_bytes(whole[:-50] + bytes(50))
    refusal = rejoin(stage, old, "--rebuild", "--yes", code=1).text
    assert part.name in refusal
    assert "Or copy a running server, as with --from" in refusal
    assert state(old) == before
    part.write_bytes(whole)
    kill_after(stage, old, "FLUSH LOCAL PRIVILEGES", "--rebuild", "--yes")
    with pytest.raises(CommandRefused, match="is being changed by"):
        wait_until(lambda: stage.try_rejoin(old), 60, "an answer")
    assert re.search("--rebuild [^`]*` has not finished", rejoin(stage, old, "--rewind", code=1).text)
    assert rejoin(stage, old, "--rebuild", "--yes").fields["action"] == "rebuilt"
    assert_equal_replica(stage, old)


@pytest.mark.long(but=MARIADB)
def test_errant_transactions_that_are_overwritten_or_purged_need_a_rebuild(stage):
    source, server = roles(stage)
    write_errant(server, CHANGE, "FLUSH LOCAL BINARY LOGS")
    source.sql(*[f"UPDATE {TABLE} SET count = count + 1 WHERE id = 2"] * 2)
    wait_caught_up(source, server)
    assert_not_rewound(stage, server, Obstacle.ROW_CHANGED)

    def is_purged():  # MariaDB keeps a file until its checkpoint
        server.sql("FLUSH LOCAL BINARY LOGS", f"PURGE BINARY LOGS TO '{server.binary_logs()[-1]}'")
        return len(server.binary_logs()) <= 2

    if server.flavor is Flavor.MARIADB:
        server.sql("/*M!110400 SET GLOBAL slave_connections_needed_for_purge = 0 */")
    wait_until(is_purged, 60, "the purge", interval=0.2)
    assert_not_rewound(stage, server, Obstacle.NOT_IN_BINLOG)
    done = rejoin(stage, server, *copy_of(source), "--yes")
    assert done.fields["saved_to"] is None
    assert "Not all of them can be saved" in done.text
    assert_equal_replica(stage, server)


@pytest.mark.long(but=MARIADB)
def test_server_that_has_replicated_past_its_own_transactions_needs_a_rebuild(stage):
    old = lose_last_write(stage)
    source = stage.wait_source()
    source.sql(f"INSERT INTO {TABLE} VALUES (-2, 0, NULL)")
    if old.flavor is Flavor.MARIADB:
        old.sql("SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos")
    replicate(old, Upstream(stage.replicas.port))
    wait_until(lambda: old.sql(f"SELECT 1 FROM {TABLE} WHERE id = -2"), 60, "the later transaction")
    old.sql("STOP REPLICA", "RESET REPLICA ALL")
    assert_not_rewound(stage, old, Obstacle.SKIPPED)
    rejoin(stage, old, *copy_of(source), "--yes")
    assert_equal_replica(stage, old)


@pytest.mark.long(but=MARIADB)
def test_prepared_xa_transaction_needs_a_rebuild(stage):
    source, server = roles(stage)
    source.sql("XA START 'x'", f"INSERT INTO {TABLE} (count) VALUES (0)", "XA END 'x'", "XA PREPARE 'x'")
    wait_caught_up(source, server)
    write_errant(server, CHANGE)
    assert_not_rewound(stage, server, Obstacle.XA)
    server.sql("STOP REPLICA")
    source.sql("XA COMMIT 'x'")
    rejoin(stage, server, *copy_of(source), "--yes")
    assert server.sql("XA RECOVER") == []
    assert_equal_replica(stage, server)


@pytest.mark.long(but=MARIADB)
def test_replica_that_applies_transactions_during_the_question_is_rebuilt(stage, monkeypatch):
    source, server = roles(stage)

    def answer_after_a_write(*_, **__):
        source.sql(f"INSERT INTO {TABLE} (count) VALUES (0)")
        wait_caught_up(source, server)
        return True

    monkeypatch.setattr(click, "confirm", answer_after_a_write)
    done = rejoin(stage, server, *copy_of(source))
    assert (done.fields["action"], done.fields["errant_gtids"]) == ("rebuilt", "")
    assert_equal_replica(stage, server)


@pytest.mark.long(but=MARIADB)
def test_write_or_ctrl_c_during_the_question_deletes_nothing(stage, monkeypatch):
    source, server = roles(stage)
    before, prompts = state(server), []

    def press_ctrl_c(*_, **__):
        prompts.append("began")
        signal.raise_signal(signal.SIGINT)
        prompts.append("kept waiting")

    monkeypatch.setattr(click, "confirm", press_ctrl_c)
    rejoin(stage, server, *copy_of(source), code=1)
    assert prompts == ["began"]
    assert state(server) == before

    def answer_after_an_errant_write(*_, **__):
        write_to_replica(server, CHANGE)
        return True

    monkeypatch.setattr(click, "confirm", answer_after_an_errant_write)
    assert "was written to meanwhile" in rejoin(stage, server, *copy_of(source), code=1).text
    assert rejoin(stage, server, "--rewind").fields["transactions"] == 1
    assert_equal_replica(stage, server)


@pytest.mark.long(but=MARIADB)
def test_unfinished_rebuild_keeps_its_copy_unless_another_is_named_or_it_cannot_replicate(stage):
    source, server = roles(stage)
    damage = ("SET sql_log_bin = 0", f"DELETE FROM {TABLE} WHERE id = 3")

    def rebuild_until_it_replicates(*options):
        """Return whether the command has loaded a copy. It ends before it deletes its journal."""
        with pytest.MonkeyPatch.context() as patch, recorded_statements() as statements, pytest.raises(Killed):  # noqa: PT012
            patch.setattr("kingbus_node.jobs.recovery.rewind.joining.catch_up", Mock(side_effect=Killed))
            rejoin(stage, server, *options, "--yes")
        return "DROP DATABASE `shop`" in statements

    other_name = ("--rebuild", "--from", f"localhost:{source.port}", "--method", "dump")
    assert rebuild_until_it_replicates(*other_name)
    assert not rebuild_until_it_replicates(*other_name)
    assert rebuild_until_it_replicates(*copy_of(source))

    write_errant(server, *damage)
    source.sql(f"UPDATE {TABLE} SET count = count + 1 WHERE id = 3")
    wait_until(lambda: status(server).broken, 60, "replication to fail")
    assert rejoin(stage, server, *copy_of(source), "--yes").fields["action"] == "rebuilt"
    assert_equal_replica(stage, server)


@pytest.mark.long(but=MARIADB)
def test_server_without_gtids_is_not_taken_for_a_copy_of_the_source(stage):
    source, server = roles(stage)
    position = ["SET GLOBAL gtid_slave_pos = ''"] if server.flavor is Flavor.MARIADB else []
    write_errant(server, "STOP REPLICA", reset_statement(server), *position)
    assert "has no GTIDs yet" in rejoin(stage, server, "--rewind", code=1).text
    write_errant(server, "RESET REPLICA ALL", "SET sql_log_bin = 0", "DROP DATABASE shop")
    assert rejoin(stage, server, "--rewind", code=3).fields["reason"] == Obstacle.EMPTY
    assert status(server) is None
    rejoin(stage, server, *copy_of(source), "--yes")
    assert_equal_replica(stage, server)


@pytest.mark.long
def test_hung_source_is_rebuilt_and_its_client_sees_no_success(stage):
    old, new = roles(stage)
    with waiting_commit(stage, old, CHANGE) as succeeded:
        promote_with_retry(stage, new)
        stage.heal()
        wait_until(lambda: "'door': 'closed'" in str(stage.view()), 60, "the leader to fence it")
        for options in (("--rewind",), copy_of(new)):
            rejoin(stage, old, *options, "--dry-run")
        assert rejoin(stage, old, *copy_of(new), "--yes").fields["transactions"] == 1
    assert not succeeded
    assert_equal_replica(stage, old)


@pytest.mark.long
def test_former_source_is_rebuilt_by_a_clone(pool, tmp_path, monkeypatch):
    monkeypatch.setenv("MYSQLD_PARENT_PID", str(os.getpid()))
    with closing(start_stage(pool, MYSQL, tmp_path / "stage")) as stage:
        old, new = roles(stage)
        crash(stage, old, CHANGE)
        old.start()
        write_errant(old, *OBJECTS)
        with supervised(old):
            rejoin(stage, old, "--rebuild", "--from", f"127.0.0.1:{new.port}", "--method", "clone", "--yes")
        assert_equal_replica(stage, old)
        promote_with_retry(stage, old)
        assert_equal_replica(stage, new)


@pytest.mark.long
def test_former_source_is_rebuilt_from_its_own_clone_backup(pool, tmp_path, monkeypatch):
    monkeypatch.setenv("MYSQLD_PARENT_PID", str(os.getpid()))
    with closing(start_stage(pool, MYSQL, tmp_path / "stage")) as stage:
        start_archive(stage, tmp_path)
        old, new = roles(stage)
        old.sql("SET sql_log_bin = 0", "INSTALL PLUGIN clone SONAME 'mysql_clone.so'")
        back_up(stage, old, "--method", "clone")
        old.sql(f"INSERT INTO {TABLE} (count) VALUES (7)")
        crash(stage, old, CHANGE)
        old.start()
        write_errant(old, *OBJECTS)
        with supervised(old):
            kill_after(stage, old, "FLUSH LOCAL PRIVILEGES", "--rebuild", "--yes")
        assert rejoin(stage, old, "--rebuild", "--yes").fields["compared"] == "not_compared"
        assert_equal_replica(stage, old)
        promote_with_retry(stage, old)
        assert_equal_replica(stage, new)


@pytest.mark.long
def test_kill_after_any_statement_leaves_no_candidate_with_wrong_data(stage):
    source, server = roles(stage)
    for count in itertools.count(1, 1 if server.flavor is Flavor.MARIADB else 5):  # MySQL's dumps load slowly
        write_errant(server, CHANGE, OBJECTS[0])
        try:
            with recorded_statements(lambda statements, count=count: len(statements) == count):
                rejoin(stage, server, *copy_of(source), "--yes")
        except Killed:
            has_rejoined = False
            with suppress(CommandRefused):
                has_rejoined = stage.try_rejoin(server)
            if not has_rejoined:
                rejoin(stage, server, *copy_of(source), "--yes")
            assert_equal_replica(stage, server)
        else:
            break
    assert count > 10


@pytest.mark.long(but=MARIADB)
def test_server_is_refused_if_the_cluster_has_purged_what_it_lacks_or_it_is_from_another_cluster(own_stage):
    stage = own_stage
    source, server = roles(stage)
    server.sql("STOP REPLICA", "RESET REPLICA ALL")
    write_errant(server, CHANGE)
    node = stage.cluster.running[0]
    for _ in range(2):
        source.sql(f"INSERT INTO {TABLE} (count) VALUES (0)", "FLUSH LOCAL BINARY LOGS")
    source.sql(f"INSERT INTO {TABLE} (count) VALUES (0)")
    for replica in node.request("GET", "/v1/replicas?all=true")[1]:
        node.request("DELETE", f"/v1/replicas/{replica['id']}?forget=true")

    def is_purged():
        files = node.request("GET", "/v1/binlogs")[1]
        node.request("POST", "/v1/binlogs/purge", {"to": files[-1]["name"]})
        return len(files) == 1

    wait_until(is_purged, 60, "the purge", interval=0.2)
    assert_not_rewound(stage, server, Obstacle.PURGED)

    foreign = "0-99-5" if server.flavor is Flavor.MARIADB else "11111111-1111-1111-1111-111111111111:1-5"
    settings = ("gtid_binlog_state", "gtid_slave_pos") if server.flavor is Flavor.MARIADB else ("gtid_purged",)
    write_errant(server, reset_statement(server), *(f"SET GLOBAL {name} = '{foreign}'" for name in settings))
    before = state(server)
    assert "may belong to another" in rejoin(stage, server, *copy_of(source), "--yes", code=1).text
    assert state(server) == before
