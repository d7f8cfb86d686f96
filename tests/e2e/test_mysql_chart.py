"""The chart kingbus-mysql under a writer: its installation, the routine changes, and a reinstallation."""

from __future__ import annotations

import base64
from contextlib import closing

import pymysql
import pytest

from e2e.database_chart import Database
from e2e.helpers import drained
from e2e.shop import SCHEMA
from kingbus_operator.planning.observed import dig

SERVERS = [f"shop-mysql-{number}" for number in range(3)]


@pytest.mark.timeout(2400)
def test_chart_keeps_every_commit(database: Database) -> None:
    database.helm("install")
    secrets = database.secrets()
    assert len(secrets) == 6
    log_in_as_application(database, secrets)
    database.sql(SERVERS[0], *(statement.replace(" app", " ledger") for statement in SCHEMA))

    with database.application.ledger as ledger:
        database.kubectl("create", "job", "backup", "--from=cronjob/shop-backup")
        database.kubectl("wait", "job/backup", "--for=condition=Complete", "--timeout=170s")
        change_my_cnf(database)
        stop_replica(database)
        drain_source(database)
        scale_out(database)
        database.shell.run("helm uninstall shop --wait --timeout=10m")
        database.shell.run("kubectl wait pods -l app.kubernetes.io/instance=shop --for=delete --timeout=10m")
        database.helm("install")
        database.assert_no_commit_is_lost()

    assert database.secrets() == secrets
    database.stage.wait(lambda: len({tuple(database.data(pod)) for pod in SERVERS}) == 1, "equal rows and GTIDs")
    assert database.lost_commits(ledger.confirmed, SERVERS[0]) == []


def log_in_as_application(database: Database, secrets: dict[str, object]) -> None:
    """Use the generated account, and verify the server with the generated CA."""

    def value(secret: str, key: str) -> str:
        return base64.b64decode(str(dig(secrets, secret, key))).decode()

    database.kubectl("wait", "job", "-l", "app.kubernetes.io/name=kingbus-mysql", "--for=condition=Complete")
    ca = database.directory / "ca.crt"
    ca.write_text(value("shop-mysql-tls", "ca.crt"))
    login = {"user": value("shop-app", "username"), "password": value("shop-app", "password"), "database": "my_shop"}
    tls = {"ssl_ca": str(ca), "ssl_verify_cert": True, "ssl_verify_identity": True}
    with closing(pymysql.connect(host=f"shop-source.{database.stage.namespace}.svc", **login, **tls)) as connection:
        connection.cursor().execute("CREATE TABLE orders (id SERIAL)")


def change_my_cnf(database: Database) -> None:
    database.helm("upgrade", myCnf=f"{database.values['myCnf']}\nmax_connections = 321")
    settings = "SELECT @@max_connections, @@replica_parallel_workers"
    assert [database.sql(pod, settings).split() for pod in SERVERS[:2]] == [["321", "32"]] * 2
    database.assert_no_commit_is_lost()
    assert dig(database.stage.status(), "lastSourceChange", "type") == "Switchover"


def stop_replica(database: Database) -> None:
    """The source must not be evicted while its candidate cannot replace it."""
    (replica,) = set(SERVERS[:2]) - {database.routed_pod()}
    database.kubectl("exec", replica, "--", "test", "-s", "/tmp/loaded-certificate")  # the probe could reload it
    database.sql(replica, "STOP REPLICA SQL_THREAD")

    def allowed_disruptions() -> object:
        return dig(database.stage.get("pdb", "shop-mysql"), "status", "disruptionsAllowed")

    database.stage.wait(lambda: allowed_disruptions() == 0, "the budget to protect the source")
    database.sql(replica, "START REPLICA")
    database.wait_settled()


def drain_source(database: Database) -> None:
    source = database.source()
    with drained(database.stage.node_of(source), "--pod-selector=app.kubernetes.io/name=kingbus-mysql"):
        database.stage.wait(lambda: database.source() != source, "a switchover")
        database.application.wait_writing()
    database.wait_settled()
    database.assert_no_commit_is_lost()
    assert dig(database.stage.status(), "lastSourceChange", "type") == "Switchover"


def scale_out(database: Database) -> None:
    nodes = database.stage.restarts()
    database.helm("upgrade", replicas=3)

    def roles() -> list[tuple[object, object]]:
        return sorted((one["role"], one["takesReads"]) for one in database.stage.status().get("servers", ()))

    database.stage.wait(lambda: roles() == [("Candidate", True)] * 2 + [("Source", False)], "two candidates")
    assert database.stage.restarts() == nodes
    database.assert_no_commit_is_lost()
