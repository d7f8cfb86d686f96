"""A failover during a clone backup succeeds, and leaves either a backup that restores the right data, or none."""

import json
import os
from collections.abc import Iterator
from contextlib import closing

import pytest
import yaml
from click.testing import CliRunner, Result
from support.failover.faults import promote_with_retry
from support.failover.rejoining import CHANGE, TABLE, assert_equal_replica, crash, roles, waiting_commit
from support.failover.testbed import MYSQL, FailoverEnv
from support.jobs.adding_replicas import supervised
from support.jobs.archives import wait_archived
from support.jobs.clone_stages import at_end_of
from support.servers.backup_accounts import create_backup_account
from support.testbeds.fixtures import Pool

from kingbus_node.cli.app import main
from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.replication import status
from kingbus_node.wire.clone import Stage

# The prefix keeps this option from replacing the test bed's, which loads the semi-sync plugins.
OPTIONS = {"loose-plugin-load-add": "mysql_clone.so", "performance-schema": "ON", "sync-binlog": 1}


@pytest.fixture(scope="module")
def stage(module_pool: Pool, module_directory) -> Iterator[FailoverEnv]:
    directory = module_directory("stage")
    (directory / "bucket").mkdir()
    archive = {"url": f"file://{directory}/bucket", "interval": "100ms"}
    (directory / "archive.yaml").write_text(yaml.safe_dump({"archive": archive}))
    with closing(FailoverEnv.start(module_pool, MYSQL, directory, nodes=1, options=OPTIONS, archive=archive)) as stage:
        create_backup_account(stage.servers[0], clone=True)
        stage.servers[0].sql(
            "ALTER USER backup IDENTIFIED BY 'secret'",
            "CREATE DATABASE shop",
            f"CREATE TABLE {TABLE} (id INT AUTO_INCREMENT PRIMARY KEY, count INT NOT NULL, note TEXT)",
            f"INSERT INTO {TABLE} (count) VALUES (0), (0)",
        )
        yield stage


def run(stage: FailoverEnv, *words: str, login: str = "user=backup\npassword=secret") -> Result:
    (option_file := stage.directory / "login.cnf").write_text(f"[client]\n{login}\n")
    files = f"--config={stage.directory / 'archive.yaml'}", f"--defaults-file={option_file}"
    admin = f"--admin=127.0.0.1:{stage.cluster.nodes[0].admin_port}"
    return CliRunner().invoke(main, [*words, *files, admin], catch_exceptions=False)


def back_up(stage: FailoverEnv, *options: str) -> Result:
    return run(stage, "backup", "create", "--method=clone", "-o", "json", *options)


def test_clone_of_the_promoted_candidate_restores_and_the_next_takes_the_former_source(
    stage, pool, monkeypatch
) -> None:
    old, new = roles(stage)

    def fail_over() -> None:
        crash(stage, old, CHANGE)
        new.sql(f"INSERT INTO {TABLE} (count) VALUES (1)")

    with at_end_of(Stage.PAGES, fail_over):
        made = back_up(stage)
    stage.rejoin(old)
    assert_equal_replica(stage, old)
    assert made.exit_code == 0, made.output
    assert json.loads(made.stdout)["server"] == stage.name(new)

    wait_archived(stage.cluster.nodes[0])
    monkeypatch.setenv("MYSQLD_PARENT_PID", str(os.getpid()))
    spare = pool.server(MYSQL, OPTIONS | {"server-id": 77})
    with supervised(spare):
        restored = run(stage, "restore", f"--into=127.0.0.1:{spare.port}", login="user=root")
    assert restored.exit_code == 0, restored.output
    assert (differences(new, spare), status(spare)) == ([], None)

    made = back_up(stage)  # since its restart, the server asks for the password itself
    assert made.exit_code == 0, made.output
    assert json.loads(made.stdout)["server"] == stage.name(old)


@pytest.mark.parametrize("fault", ["crash", "switchover", "partition"])
@pytest.mark.long(but="crash")
def test_clone_of_the_replaced_source_leaves_no_backup(stage, fault: str) -> None:
    old, new = roles(stage)

    def fail_over() -> None:
        if fault == "crash":
            crash(stage, old, CHANGE)
        elif fault == "switchover":
            promote_with_retry(stage, new)
        else:
            with waiting_commit(stage, old, CHANGE):
                promote_with_retry(stage, new)
                stage.heal()

    before = set(stage.directory.glob("bucket/backup*/*"))
    with at_end_of(Stage.PAGES, fail_over):
        made = back_up(stage, f"--from=127.0.0.1:{old.port}")
    stage.rejoin(old)
    assert_equal_replica(stage, old)
    assert (made.exit_code, set(stage.directory.glob("bucket/backup*/*"))) == (1, before), made.output
