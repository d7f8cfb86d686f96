"""``kingbus candidates verify``, and the backups' schedule that runs it."""

import json

import pytest
from support.commands import KINGBUS, run
from support.failover.rejoining import rejoin, roles
from support.failover.testbed import MARIADB, MYSQL

from kingbus_node.dbserver.markers import Mark
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.waiting import wait_until

DUMP_PRIVILEGES = {  # as docs/reference/backups.md lists them
    MYSQL: "SELECT, SHOW VIEW, TRIGGER, EVENT, RELOAD, REPLICATION CLIENT, XA_RECOVER_ADMIN",
    MARIADB: "SELECT, SHOW VIEW, TRIGGER, EVENT, RELOAD, BINLOG MONITOR, SLAVE MONITOR",
}
LOGIN = "[client]\nuser = backup\n"


def drift(server, statement):
    lift, restore = (f"/*!80000 SET GLOBAL super_read_only = {value} */" for value in ("OFF", "ON"))
    server.sql("SET sql_log_bin = 0", lift, statement, restore)


@pytest.mark.parametrize("release", [MARIADB, pytest.param(MYSQL, marks=pytest.mark.long)])
def test_schedule_keeps_its_backup_and_marks_only_a_candidate_that_differs(begin, release, tmp_path):
    (bucket := tmp_path / "bucket").mkdir()
    stage = begin(release, nodes=1, archive={"url": f"file://{bucket}", "interval": "100ms"})
    stage.servers[0].sql(
        "CREATE USER backup",
        f"GRANT {DUMP_PRIVILEGES[release]} ON *.* TO backup",
        "CREATE DATABASE crm",
        "CREATE TABLE crm.t (id INT PRIMARY KEY)",
    )
    (source, candidate), (node,) = roles(stage), stage.cluster.nodes
    (tmp_path / "backup.cnf").write_text(LOGIN)
    files = f"--config={node.directory}/kingbus.yaml", f"--defaults-file={tmp_path}/backup.cnf"

    def schedule():
        return run(*KINGBUS, "backup", "scheduled", *files, "--keep=9", "--verify-candidates", check=False)

    def verify(*options):  # the CronJob's login comes from a pipe too
        options += (f"--admin=127.0.0.1:{node.admin_port}", "--defaults-file=/dev/stdin", "-ojson")
        done = run(*KINGBUS, "candidates", "verify", *options, stdin=LOGIN, check=False)
        return done.returncode, *(one["result"] for one in json.loads(done.stdout)["candidates"])

    def back_up_candidate():
        options = f"--from={stage.name(candidate)}", f"--admin=127.0.0.1:{node.admin_port}"
        return run(*KINGBUS, "backup", "create", *files, *options, check=False)

    def back_up():
        return run(*KINGBUS, "backup", "create", *files, f"--admin=127.0.0.1:{node.admin_port}").stderr

    candidate.sql("STOP REPLICA SQL_THREAD")
    source.sql("INSERT INTO crm.t VALUES (1), (2)")
    assert verify("--timeout=100ms") == (3, "incomplete")
    candidate.sql("START REPLICA")
    wait_caught_up(source, candidate)
    stage.wait_protected()

    drift(candidate, "DELETE FROM crm.t WHERE id = 2")
    done = schedule()
    assert (done.returncode, "Created backup" in done.stdout) == (1, True), done.stderr
    assert "crm.t has 1 row instead of 2" in done.stdout
    wait_until(lambda: "differs from the source" in str(stage.view()), 60, "the leader to rule out the candidate")
    assert "which differs from the source" in rejoin(stage, candidate, "--rebuild", "--yes", code=1).text
    assert "must not be backed up" in back_up_candidate().stderr

    drift(candidate, "INSERT INTO crm.t VALUES (2)")
    done = schedule()
    assert (done.returncode, "Backing up the source" in done.stderr) == (0, True), done.stdout + done.stderr
    assert back_up_candidate().returncode == 0
    stage.wait_protected()

    drift(candidate, "DELETE FROM crm.t WHERE id = 2")
    drift(candidate, f"CREATE DATABASE {Mark.NOT_COMPARED}")
    assert verify() == (1, "different")  # a mark that the account could not remove does not stop the comparison
    rejoin(stage, candidate, *stage.rebuild_options("dump"))
    stage.wait_protected()

    assert f"Backing up the replica {stage.name(candidate)}." in back_up()
    candidate.sql("STOP REPLICA SQL_THREAD")
    assert "it is not replicating from the cluster" in back_up()
