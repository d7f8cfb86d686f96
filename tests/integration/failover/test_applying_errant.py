"""Commits that clients saw succeed, and that a rewind has undone, keep the cluster degraded until a person decides."""

import re

import pytest
from click.testing import CliRunner
from support.failover.faults import promote_with_retry
from support.failover.healing import leader_status, wait_rejoin, with_table
from support.failover.rejoining import (
    CHANGE,
    TABLE,
    assert_equal_replica,
    crash,
    rejoin,
    roles,
    waiting_commit,
    write_errant,
)
from support.failover.testbed import MARIADB, MYSQL

from kingbus_node.cli.app import main
from kingbus_node.demo.servers.managed import APPLICATION
from kingbus_node.demo.waiting import wait_until

pytestmark = pytest.mark.timeout(600)

SCHEMA = (
    f"CREATE TABLE shop.lines (id INT PRIMARY KEY, parent INT, FOREIGN KEY (parent) REFERENCES {TABLE} (id))",
    f"INSERT INTO {TABLE} (id, count) VALUES (900, 0)",
    f"""CREATE TRIGGER shop.line AFTER UPDATE ON {TABLE} FOR EACH ROW
    IF NEW.id = 2 AND NEW.note = 'unseen' THEN INSERT INTO shop.lines VALUES (NEW.count, 900); END IF""",
)
ROWS = (f"SELECT * FROM {TABLE} WHERE id = 2", "SELECT * FROM shop.lines")
APPLIED = [[(2, 100, "unseen")], [(100, 900)]]


@pytest.mark.parametrize("release", [MARIADB, pytest.param(MYSQL, marks=pytest.mark.long)])
def test_undone_commit_is_applied_only_to_the_rows_that_it_had_found(begin, release, tmp_path):
    stage = with_table(begin(release, nodes=1, rejoin="rewind"))
    old, new = roles(stage)
    old.sql(*SCHEMA)
    with waiting_commit(stage, old, CHANGE) as succeeded:
        session = old.value(f"SELECT ID FROM information_schema.PROCESSLIST WHERE USER = '{APPLICATION}'")
        old.sql(f"KILL QUERY {session}")
        if release == MARIADB:
            wait_until(lambda: succeeded, 60, "the client to see its commit succeed")
        old.kill()
    assert bool(succeeded) == (release == MARIADB)
    promote_with_retry(stage, new)
    stage.heal()
    old.start()
    wait_rejoin(stage, old, "rewound")
    stage.wait_protected()
    (saved,) = leader_status(stage)["saved_errant"]

    def asks_for_decision():
        verdict = leader_status(stage)["verdict"]
        return verdict["state"] == "degraded" and f"kingbus source errant apply {saved['id']}" in verdict["text"]

    assert asks_for_decision() == bool(succeeded)

    (login := tmp_path / "login.cnf").write_text("[client]\nuser=root\n")
    options = [f"--admin=http://127.0.0.1:{stage.cluster.nodes[0].admin_port}", f"--defaults-file={login}"]

    def apply(*more, code):
        before = [*map(new.sql, ROWS)]
        done = CliRunner().invoke(main, ["source", "errant", "apply", saved["id"], *options, *more])
        assert done.exit_code == code, done.output
        assert [*map(new.sql, ROWS)] == (before if code else APPLIED)
        return done.output

    assert "add --yes" in apply(code=1)
    new.sql(f"UPDATE {TABLE} SET count = count + 1 WHERE id = 2")
    assert "with the same keys" in apply("--yes", code=1)
    new.sql(f"UPDATE {TABLE} SET count = count - 1 WHERE id = 2", f"DELETE FROM {TABLE} WHERE id = 900")
    assert "has rejected a change" in apply("--yes", code=1)
    assert asks_for_decision() == bool(succeeded)
    new.sql(SCHEMA[1])
    new.sql("CREATE USER dba", "GRANT SELECT, INSERT, UPDATE, DELETE ON *.* TO dba")
    login.write_text("[client]\nuser=dba\n")
    for _ in range(2):  # for the session, and for row events
        new.sql(re.search("GRANT [^;]+", apply("--yes", code=1))[0])
    assert "Applied 2 row changes" in apply("--yes", code=0)
    assert "applied or dismissed already" in apply("--yes", code=1)
    assert_equal_replica(stage, old)
    wait_until(lambda: leader_status(stage)["verdict"]["state"] == "healthy", 60, "a healthy cluster")


@pytest.mark.parametrize(
    ("action", "nodes"), [("--rewind", 1), pytest.param("--rebuild", 3, marks=pytest.mark.long)], ids=str
)
def test_commit_that_was_undone_by_hand_keeps_the_cluster_degraded(begin, action, nodes):
    stage = with_table(begin(MARIADB, nodes=nodes))
    old, new = roles(stage)
    crash(stage, old, CHANGE)
    old.start()
    copy = ("--from", stage.name(new), "--yes") if action == "--rebuild" else ()
    follower = max(stage.cluster.nodes, key=lambda node: node.name != leader_status(stage)["leader"])
    admin = f"--admin=http://127.0.0.1:{follower.admin_port}"
    done = rejoin(stage, old, action, admin, *copy)
    stage.wait_protected()
    status = leader_status(stage)
    (saved,) = status["saved_errant"]
    assert (status["verdict"]["state"], len(saved["nodes"])) == ("degraded", nodes)
    assert f"kingbus source errant apply {saved['id']}" in done.text

    (login := stage.dba.directory / "root.cnf").write_text("[client]\nuser=root\n")
    applied = CliRunner().invoke(
        main, ["source", "errant", "apply", saved["id"], "--yes", admin, f"--defaults-file={login}"]
    )
    assert (applied.exit_code, new.sql(ROWS[0])) == (0, APPLIED[0]), applied.output
    wait_until(lambda: leader_status(stage)["verdict"]["state"] == "healthy", 60, "a healthy cluster")

    write_errant(old, f"DELETE FROM {TABLE} WHERE id = 3")  # no client of the source has seen that
    rejoin(stage, old, "--rewind")
    assert len(leader_status(stage)["saved_errant"]) == 1
