"""The manual's recipe for rebuilding a former source."""

from __future__ import annotations

import shutil

import pytest
from support.commands import run
from support.failover.faults import promote_with_retry
from support.failover.testbed import MARIADB, MYSQL, CommandRefused
from support.servers.documents import blocks

from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.ledger import TABLE

CONTENTS = ("--all-databases", "--single-transaction", "--triggers", "--routines", "--events")
OBJECTS = (
    "SELECT SCHEMA_NAME, TABLE_NAME FROM information_schema.SCHEMATA "
    "LEFT JOIN information_schema.TABLES ON TABLE_SCHEMA = SCHEMA_NAME ORDER BY 1, 2"
)


def client(server, program, *arguments, stdin=b""):
    command = [str(server.binaries.binlog.parent / program), "--no-defaults", "-h127.0.0.1", f"-P{server.port}"]
    return run(*command, "-uroot", *arguments, stdin=stdin, text=False, timeout=300).stdout


@pytest.mark.parametrize("release", [MARIADB, pytest.param(MYSQL, marks=pytest.mark.long)])
def test_rebuilt_source_has_no_errant_objects_and_can_be_promoted(begin, release):
    stage = begin(release, nodes=1)
    old, new = stage.servers
    old.sql(f"INSERT INTO {TABLE} VALUES (1, 1)")
    old.kill()
    promote_with_retry(stage, new)
    old.start()
    unlock = ["SET GLOBAL super_read_only = OFF"] * (release == MYSQL)
    semi_sync = "source" if release == MYSQL else "master"
    old.sql(
        *unlock,
        f"SET GLOBAL rpl_semi_sync_{semi_sync}_enabled = OFF",
        "CREATE DATABASE oops",
        f"CREATE TABLE {TABLE}_oops (id INT)",
    )
    with pytest.raises(CommandRefused, match="has errant transactions"):
        wait_until(lambda: stage.try_rejoin(old), 60, "an answer")

    old.kill()
    shutil.rmtree(old.data)
    old.server_id += len(stage.servers)
    old.start()
    old.sql("SET GLOBAL read_only = 1", "CREATE USER set_up_by_hand")
    (reset,) = blocks("docs/failover.md", "## The former source", "sql")
    if release == MYSQL:
        old.sql(reset.partition(";")[0])
        dump, shell = client(new, "mysqldump", *CONTENTS), "mysql"
    else:
        old.sql(reset.rpartition(":")[2])
        dump, shell = client(new, "mariadb-dump", *CONTENTS, "--master-data", "--gtid"), "mariadb"
    client(old, shell, stdin=b"SET sql_log_bin = 0;\n" + dump + b"\nFLUSH LOCAL PRIVILEGES;")
    if release == MYSQL:
        old.stop()
        old.start()
    wait_until(lambda: stage.try_rejoin(old), 60, "the server to rejoin")

    new.sql(f"INSERT INTO {TABLE} VALUES (1, 2)")
    wait_caught_up(new, old)
    assert old.sql(OBJECTS) == new.sql(OBJECTS)
    stage.wait_protected()
    promote_with_retry(stage, old)
    assert old.sql(f"SELECT * FROM {TABLE}") == [(1, 1), (1, 2)]
