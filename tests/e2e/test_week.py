"""The Kubernetes tutorial, and then a DBA's week with deploy/example, while an application writes."""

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

LOGIN = "--defaults-file deploy/example/my.cnf"
AS_APPLICATION = "kubectl exec mysql-0 -- mysql -uapp -pexample-app shop"
ARCHIVE = """
spec:
  archive: {url: "s3://binlogs/orders", endpoint: "http://store:8333", credentialsSecretRef: {name: orders-archive}}"""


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
    write_row(week)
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

    assert len(week.typed) <= 14, week.typed
    assert [one for one in week.typed if re.search(r"\bmysql\b.* -e|&&|<<", one)] == [], "SQL, or two commands in one"


def start_example(week: Week) -> None:
    week.follow("## Start the example")
    assert week.query("orders-source", "app", "example-app", "SELECT COUNT(*) FROM shop.orders") == 3
    week.sql("mysql-0", *(statement.replace(" app", " ledger") for statement in SCHEMA))


def read_from_replica(week: Week) -> None:
    week.stage.wait(lambda: week.stage.condition("Filled").get("status") == "True", "the first fill to end")
    reader = "orders-read", "app", "example-app", "SELECT @@hostname FROM shop.orders"
    week.stage.wait(lambda: week.query(*reader) == "mysql-1", "reads to reach the replica")
    # The pod may be on another Kubernetes node, whose routes change a moment later.
    query = f"{AS_APPLICATION} -horders-read -e 'SELECT @@hostname, COUNT(*) FROM orders'"
    week.stage.wait(lambda: "mysql-1\t3" in week.run(query), "a pod's query to reach it")


def write_row(week: Week) -> None:
    week.follow("## Write a row")
    week.shop_before_mistakes = week.sql("mysql-0", SHOP)


def kill_source(week: Week) -> None:
    week.application.wait_writing()
    week.follow("## Kill the source")
    assert week.source() == "mysql-1"
    assert "mysql-1\tjuice" in week.follow("## Find the row")
    week.assert_both_servers_have_all()


def turn_on_archive(week: Week) -> None:
    week.type(
        "kubectl apply -f deploy/example/store.yaml",
        "kubectl rollout status statefulset/store --timeout=10m",
        f"kubectl patch blc orders --type=merge --patch '{ARCHIVE}'",
        "kubectl wait blc orders --for=condition=Archived --timeout=10m",
    )
    week.stage.wait_settled(3)
    week.assert_both_servers_have_all()


def back_up(week: Week) -> None:
    output = week.type(f"kubectl kingbus backup create {LOGIN}")
    assert "Started the Job orders-backup-create-" in output
    assert week.stage.wait(lambda: dig(week.stage.status(), "lastBackup", "id"), "the backup's status") in output


def add_cdc_user(week: Week) -> None:
    tables = "--include 'shop.*' --exclude shop.cards"
    output = week.type(f"kubectl kingbus users add orders-cdc {tables} --query-as orders_cdc {LOGIN}")
    assert "the key .orders-cdc of Secret orders-replicas" in output
    password = week.secret("orders-replicas", ".orders-cdc")
    week.sql(week.source(), "INSERT INTO shop.cards (number) VALUES ('4000123412341234')")
    week.sql(week.source(), "INSERT INTO shop.products VALUES (4, 'lemonade', 2.50)")
    week.shop_before_mistakes = week.sql(week.source(), SHOP)

    counts = [f"SELECT COUNT(*) FROM shop.{table}" for table in ("products", "cards")]
    assert [week.query("orders", "orders-cdc", password, count) for count in counts] == [5, 1142]
    first = week.query("orders", "orders-cdc", password, "SHOW BINARY LOGS")
    reader = ensure("mysql-8.4").server.with_name("mysqlbinlog"), "--no-defaults", "--read-from-remote-server"
    options = f"--host=orders.{week.stage.namespace}.svc", "--user=orders-cdc", "--verbose", "--to-last-log"
    changes = run(*reader, *options, first, env=os.environ | {"MYSQL_PWD": password}).stdout
    assert [text in changes for text in ("lemonade", "4000123412341234", "`ledger`.`entries`")] == [True, False, False]


def undo_delete(week: Week) -> None:
    week.run(f"{AS_APPLICATION} -horders-source -e 'DELETE FROM orders; DROP TABLE products'")
    found = week.type("kubectl kingbus binlogs search --table 'shop.*' --type delete --type ddl --time 2h")
    for placeholder, row in (("DELETE_GTID", r"shop\.orders +delete"), ("DROP_GTID", r"shop\.products +ddl .*DROP")):
        (week.words[placeholder],) = re.findall(rf"^\S+ +(\S+) .* {row}", found, re.M)
    assert week.sql(week.source(), "SELECT COUNT(*) FROM shop.orders") == "0"
    assert "Undid 3 row changes" in week.type(f"kubectl kingbus binlogs undo DELETE_GTID --yes {LOGIN}")
    assert week.sql(week.source(), "CHECKSUM TABLE shop.orders") in week.shop_before_mistakes


def undo_drop(week: Week) -> None:
    week.type("kubectl scale statefulset mysql --replicas=3")
    wait_until_empty(week, "mysql-2")
    output = week.type(f"kubectl kingbus binlogs undo DROP_GTID --spare mysql-2.mysql --yes {LOGIN}")
    assert "all are equal" in output
    week.assert_both_servers_have_all()


def wait_until_empty(week: Week, pod: str) -> None:
    """Wait for a server with a new volume, and assert that it takes no writes and replicates from nowhere."""
    week.stage.wait(lambda: week.query(f"{pod}.mysql", "root", "example-root") == 1, f"{pod} to start")
    state = "SELECT @@super_read_only, @@gtid_executed = ''", "SHOW REPLICA STATUS", "SHOW DATABASES LIKE 'shop'"
    assert week.sql(pod, *state) == "1\t1"


def change_passwords(week: Week) -> None:
    old = week.passwords()
    assert "The old password of orders-cdc stays valid" in week.type(f"kubectl kingbus passwords rotate --all {LOGIN}")
    new = week.passwords()
    for user in ACCOUNTS:
        for host in ("orders",) if user == "repl" else ("mysql-0.mysql", "mysql-1.mysql"):
            assert [week.query(host, user, one[user]) for one in (old, new)] == [1045, 1], (user, host)
    week.sql("mysql-0", "STOP REPLICA", "START REPLICA")  # it has to log in again
    week.assert_both_servers_have_all()


def lose_replica_volume(week: Week) -> None:
    replace_volume(week, "mysql-0", source="mysql-1")


def lose_source_volume(week: Week) -> None:
    # The deletion alone would be a switchover, through the preStop hook.
    Machine().signal(week.stage.get("pod", "mysql-1"), signal.SIGKILL)
    replace_volume(week, "mysql-1", source="mysql-0")


def replace_volume(week: Week, pod: str, source: str) -> None:
    week.run(f"kubectl delete pvc/data-{pod} pod/{pod}")
    output = week.run(
        "kubectl wait blc orders --for=condition=Filled=False --timeout=5m",
        "kubectl wait blc orders --for=condition=Filled --timeout=10m",
        "kubectl wait blc orders --for=condition=Protected --timeout=5m",
        "kubectl logs job/orders-fill",
    )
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
    refusals = week.type("! kubectl apply -k deploy/example")
    assert 'secrets "orders-source" is forbidden' in refusals
    assert "this would undo `kubectl kingbus users`" in refusals
    assert state() == before
    week.wait_protected("mysql-0")
    week.assert_both_servers_have_all()


def turn_failover_off(week: Week) -> None:
    assert "mysql-0.mysql:3306 is the source" in week.type(f"kubectl kingbus failover off --yes {LOGIN}")
    week.stage.wait_settled(3)
    assert week.sql("mysql-0", "SELECT @@rpl_semi_sync_source_enabled, @@read_only, @@offline_mode") == "0\t0\t0"
    week.assert_both_servers_have_all()


def uninstall(week: Week) -> None:
    week.follow("## Clean up")
    week.type("kubectl delete -f deploy/example/store.yaml")
    week.stage.wait(lambda: not items("pods,pvc,jobs", week.stage.namespace), "the pods and volumes to be deleted")
    week.stage.wait(lambda: not items("secrets", week.stage.namespace), "the Secrets to be deleted")
