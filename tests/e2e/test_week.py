"""The Kubernetes tutorial: a DBA's week with deploy/example, while an application writes through `<name>-source`."""

from __future__ import annotations

import os
import re
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.commands import run
from support.object_stores.object_store import ObjectStore

from e2e.helpers import Machine, Release, Sandbox, items
from e2e.shop import SCHEMA
from e2e.week import ACCOUNTS, SHOP, Week
from kingbus_node.demo.servers.releases import ensure
from kingbus_operator.planning.observed import dig


@pytest.fixture
def week(empty: Sandbox, release: Release, image: str, tmp_path: Path) -> Iterator[Week]:
    """The operator is not installed, because the tutorial does that."""
    store = ObjectStore(tmp_path / "store").start()
    release.uninstall()
    try:
        yield Week(empty, tmp_path, image, store)
    finally:
        store.stop()
        release.install(image)


@pytest.mark.timeout(2400)
def test_tutorial_week(week: Week) -> None:
    week.follow("## Install the operator", 1)  # `make e2e` has built the image, and given it to the nodes
    start_example(week)
    read_from_replica(week)
    with week.application.ledger as ledger:
        kill_source(week)
        turn_on_archive(week)
        pods = week.stage.restarts()
        back_up(week)
        add_cdc_user(week)
        undo_delete(week)
        undo_drop(week)
        change_passwords(week)
        lose_replica_volume(week)
        lose_source_volume(week)
        apply_first_manifest(week)
        turn_failover_off(week)
    assert week.stage.restarts() == pods
    assert week.lost_commits(ledger.confirmed, "mysql-0") == []
    week.stage.wait(lambda: week.data("mysql-0") == week.data("mysql-1"), "equal rows and GTIDs")
    uninstall(week)

    assert len(week.typed) <= 20, week.typed
    assert [one for one in week.typed if re.search(r"\bmysql\b.* -e|&&|<<", one)] == [], "SQL, or two commands in one"


def start_example(week: Week) -> None:
    week.follow("## Start the example")
    week.kubectl("wait", "job/mysql-setup", "--for=condition=Complete")
    assert week.query("orders-source", "app", "example-app", "SELECT COUNT(*) FROM shop.orders") == 3
    week.sql("mysql-0", *(statement.replace(" app", " ledger") for statement in SCHEMA))
    week.shop_before_mistakes = week.sql("mysql-0", SHOP)


def read_from_replica(week: Week) -> None:
    week.stage.wait(lambda: week.stage.condition("Filled").get("status") == "True", "the first fill to end")
    reader = "orders-read", "app", "example-app", "SELECT @@hostname FROM shop.orders"
    week.stage.wait(lambda: week.query(*reader) == "mysql-1", "reads to reach the replica")
    # The pod may be on another Kubernetes node, whose routes change a moment later.
    week.stage.wait(lambda: "mysql-1\t3" in week.watch("## Read from a replica"), "the page's query to reach it")


def kill_source(week: Week) -> None:
    week.application.wait_writing()
    week.watch("## Kill the source")
    assert week.source() == "mysql-1"
    week.assert_both_servers_have_all()


def turn_on_archive(week: Week) -> None:
    week.follow("## Turn on the archive")
    week.stage.wait_settled(3)
    week.assert_both_servers_have_all()


def back_up(week: Week) -> None:
    output = week.follow("## Back up")
    assert week.stage.wait(lambda: dig(week.stage.status(), "lastBackup", "id"), "the backup's status") in output


def add_cdc_user(week: Week) -> None:
    week.follow("## Add a CDC user")
    password = week.secret("orders-replicas", ".orders-cdc")
    week.sql(week.source(), "INSERT INTO shop.cards (number) VALUES ('4000123412341234')")
    week.sql(week.source(), "INSERT INTO shop.products VALUES (4, 'lemonade', 2.50)")
    week.shop_before_mistakes = week.sql(week.source(), SHOP)

    counts = [f"SELECT COUNT(*) FROM shop.{table}" for table in ("products", "cards")]
    assert [week.query("orders", "orders-cdc", password, count) for count in counts] == [4, 1142]
    first = week.query("orders", "orders-cdc", password, "SHOW BINARY LOGS")
    reader = ensure("mysql-8.4").server.with_name("mysqlbinlog"), "--no-defaults", "--read-from-remote-server"
    options = f"--host=orders.{week.stage.namespace}.svc", "--user=orders-cdc", "--verbose", "--to-last-log"
    changes = run(*reader, *options, first, env=os.environ | {"MYSQL_PWD": password}).stdout
    assert [text in changes for text in ("lemonade", "4000123412341234", "`ledger`.`entries`")] == [True, False, False]


def undo_delete(week: Week) -> None:
    found = week.follow("## Undo a DELETE")
    for placeholder, row in (("DELETE_GTID", r"shop\.orders +delete"), ("DROP_GTID", r"shop\.products +ddl .*DROP")):
        (week.words[placeholder],) = re.findall(rf"^\S+ +(\S+) .* {row}", found, re.M)
    assert week.sql(week.source(), "SELECT COUNT(*) FROM shop.orders") == "0"
    week.follow("## Undo a DELETE", 1)
    assert week.sql(week.source(), "CHECKSUM TABLE shop.orders") in week.shop_before_mistakes


def undo_drop(week: Week) -> None:
    week.follow("## Undo a DROP")
    wait_until_empty(week, "mysql-2")
    week.follow("## Undo a DROP", 1)
    week.assert_both_servers_have_all()


def wait_until_empty(week: Week, pod: str) -> None:
    """Wait for a server with a new volume, and assert that it takes no writes and replicates from nowhere."""
    week.stage.wait(lambda: week.query(f"{pod}.mysql", "root", "example-root") == 1, f"{pod} to start")
    state = "SELECT @@super_read_only, @@gtid_executed = ''", "SHOW REPLICA STATUS", "SHOW DATABASES LIKE 'shop'"
    assert week.sql(pod, *state) == "1\t1"


def change_passwords(week: Week) -> None:
    old = week.passwords()
    week.follow("## Change the passwords")
    new = week.passwords()
    for user in ACCOUNTS:
        for host in ("orders",) if user == "repl" else ("mysql-0.mysql", "mysql-1.mysql"):
            assert [week.query(host, user, one[user]) for one in (old, new)] == [1045, 1], (user, host)
    week.sql("mysql-0", "STOP REPLICA", "START REPLICA")  # it has to log in again
    week.assert_both_servers_have_all()


def lose_replica_volume(week: Week) -> None:
    replace_volume(week, "## Lose the replica's volume", "mysql-0", source="mysql-1")


def lose_source_volume(week: Week) -> None:
    # The page's deletion alone would be a switchover, through the preStop hook.
    Machine().signal(week.stage.get("pod", "mysql-1"), signal.SIGKILL)
    replace_volume(week, "## Lose the source's volume", "mysql-1", source="mysql-0")


def replace_volume(week: Week, heading: str, pod: str, source: str) -> None:
    week.follow(heading)
    output = week.watch(heading, 1)
    assert str(dig(week.stage.status(), "lastBackup", "id")) in output
    assert f"{pod}.mysql:3306" in output
    week.wait_protected(source)
    week.assert_both_servers_have_all()


def apply_first_manifest(week: Week) -> None:
    def state() -> object:
        secrets = [week.stage.get("secret", name)["data"] for name, _ in ACCOUNTS.values()]
        return (
            week.stage.cluster()["spec"],
            secrets,
            [week.stage.get("pod", f"mysql-{n}")["metadata"]["uid"] for n in (0, 1)],
        )

    before = state()
    week.follow("## Apply the first manifest again", is_refused=True)
    assert state() == before
    week.wait_protected("mysql-0")
    week.assert_both_servers_have_all()


def turn_failover_off(week: Week) -> None:
    week.follow("## Turn failover off")
    week.stage.wait_settled(3)
    assert week.sql("mysql-0", "SELECT @@rpl_semi_sync_source_enabled, @@read_only, @@offline_mode") == "0\t0\t0"
    week.assert_both_servers_have_all()


def uninstall(week: Week) -> None:
    week.follow("## Uninstall")
    week.stage.wait(lambda: not items("pods,pvc,jobs", week.stage.namespace), "the pods and volumes to be deleted")
    week.stage.wait(lambda: not items("secrets", week.stage.namespace), "the Secrets to be deleted")
