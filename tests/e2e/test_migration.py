"""A MySQL 8.0 outside Kubernetes moves into the chart kingbus-mysql, under a writer and with a replica."""

import base64
import time

import pytest
from support.servers.providers import ADMIN_PASSWORD, ADMIN_USER, HEARTBEAT, RDS, Service, imitate, start_service
from support.tools import helm

from e2e.database_chart import Database
from e2e.helpers import TIMEOUT, environment
from e2e.shop import SCHEMA
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.replication import Upstream, replicate, status, wait_caught_up
from kingbus_node.demo.workload.ledger import TABLE, Ledger
from kingbus_operator.planning.observed import dig

SERVERS = "shop-mysql-0", "shop-mysql-1"
WAIT = "--wait", "--timeout=10m"
MOVER = (
    "CREATE USER mover IDENTIFIED BY 'moving'",
    "GRANT REPLICATION SLAVE, REPLICATION CLIENT, RELOAD, PROCESS, XA_RECOVER_ADMIN ON *.* TO mover",
    "GRANT SELECT, SHOW VIEW, TRIGGER, EVENT, LOCK TABLES ON *.* TO mover",
)
SAME_NAMES = (
    "ALTER USER root@localhost IDENTIFIED BY 'theirs'",
    "CREATE USER root@'%' IDENTIFIED BY 'first'",
    "ALTER USER root@'%' IDENTIFIED BY 'theirs'",
    "CREATE USER kingbus, kingbus_admin",
    "ALTER USER kingbus IDENTIFIED BY 'theirs'",
    "DROP USER kingbus",
)
_ROWS = f"SELECT COUNT(*), SUM(CRC32(CONCAT(list, ' ', entry))) FROM {TABLE}"


@pytest.mark.timeout(1800)
def test_database_moves_into_the_chart_without_a_lost_commit(database: Database, capsys) -> None:
    stage = database.stage
    old = stage.pool.server("mysql-8.0", {"bind-address": "*"})
    old.sql(*SCHEMA, *MOVER)  # its account `app` has the name of the chart's, and no password
    stage.secret("old", password="moving")

    with Ledger(old.port, "app", clients=4, pause=0.1) as before:
        install_standby(database, port=old.port, username="mover", tlsMode="Required")
        reader = start_reader(database)
        old.sql(*SAME_NAMES)
        assert_is_standby(database, old, reader)
        old.sql("SET GLOBAL super_read_only = ON")
        started = time.monotonic()
        database.shell.run("kubectl kingbus source take-over")
        seconds = time.monotonic() - started
    with capsys.disabled():
        print(f"\nthe takeover's command took {seconds:.1f} s")

    assert_has_moved(database, old, reader, before)


@pytest.mark.timeout(1800)
def test_imitated_rds_moves_into_the_chart_by_a_change_of_values(database: Database) -> None:
    stage = database.stage
    old, endpoint = start_service(stage.pool, "mysql-8.0", RDS, host=environment("E2E_ADDRESS"))
    old.sql("SET sql_log_bin = 0", "CALL mysql.rds_set_configuration('binlog retention hours', 168)")
    old.sql(*SCHEMA, "SET GLOBAL time_zone = '+02:00'")
    stage.secret("old", password=ADMIN_PASSWORD)
    database.values["myCnf"] += "\ndefault_time_zone = -05:00"  # which is no reason to differ from the old source

    with Ledger(old.port, "app", clients=4, pause=0.1) as before:
        install_standby(database, port=endpoint.port, username=ADMIN_USER, tlsMode="Disabled")
        reader = start_reader(database, imitates=RDS)
        old.sql(*HEARTBEAT)
        assert_is_standby(database, old, reader)
        database.verify(SERVERS[1])
        old.sql("SET GLOBAL read_only = ON")
        standby = database.values["standby"]
        database.start_helm("upgrade", program=helm.ensure_4(), standby=standby | {"takeOver": True})
        stage.wait(lambda: stage.condition("Standby")["reason"] == "TakenOver", "the takeover")
        database.values["standby"] = standby

    assert database.sql(routed_pod(database), "SELECT FROM_UNIXTIME(86400)") == "1970-01-02 02:00:00"
    assert_has_moved(database, old, reader, before)
    assert [database.variables(pod, "time_zone") for pod in SERVERS] == [["+02:00"]] * 2


def install_standby(database: Database, **values: object) -> None:
    del database.values["archive"], database.values["application"]
    standby = {"host": environment("E2E_ADDRESS"), "existingSecret": "old", **values}
    database.start_helm("install", *WAIT, program=helm.ensure_4(), standby=standby)


def assert_has_moved(database: Database, old: Server, reader: Server, before: Ledger) -> None:
    """The chart has every commit, the old values undo nothing, and the reader goes on through a failover."""
    stage = database.stage
    assert database.lost_commits(before.confirmed, routed_pod(database)) == []
    assert rows(database, routed_pod(database)) == rows_of(old)

    database.sql(routed_pod(database), f"DELETE FROM {TABLE}")  # the next clients begin their lists anew
    with Ledger(3306, "app", clients=4, host=f"shop-source.{stage.namespace}.svc", pause=0.1) as after:
        database.application.ledger = after
        apply_old_values(database)
        fail_over(database)
    assert database.lost_commits(after.confirmed, routed_pod(database)) == []
    stage.wait(lambda: all(rows(database, pod) == rows_of(reader) for pod in SERVERS), "equal rows")
    assert not status(reader).broken


def start_reader(database: Database, imitates: Service | None = None) -> Server:
    """Start a replica that reads the whole log from the cluster."""
    password = base64.b64decode(str(dig(database.stage.get("secret", "shop-replicas"), "data", "repl"))).decode()
    reader = database.stage.server()
    if imitates:
        imitate(reader, imitates)  # for the tables that the provider's heartbeat writes
    host = f"shop-replicas.{database.stage.namespace}"
    replicate(reader, Upstream(3306, "repl", password, host), options=", SOURCE_SSL = 1")
    return reader


def assert_is_standby(database: Database, old: Server, reader: Server) -> None:
    """Its servers apply the changes of accounts, stay ready, and take only reads."""
    stage = database.stage
    wait_caught_up(old, reader, TIMEOUT)
    has_applied = f"SELECT WAIT_FOR_EXECUTED_GTID_SET('{old.value('SELECT @@gtid_executed')}', 120)"
    for pod in SERVERS:
        assert database.sql(pod, has_applied) == "0"
        database.kubectl("exec", pod, "--", "sh", "/etc/kingbus/scripts/ready.sh")
    stage.wait(lambda: stage.condition("Standby")["reason"] == "ReadyToTakeOver", "the standby to be ready")
    stage.wait(lambda: len(stage.get("endpointslice", "shop-read")["endpoints"] or ()) == 2, "both to take reads")
    assert not stage.get("endpointslice", "shop-source")["endpoints"]
    with pytest.raises(AssertionError, match="still takes writes"):
        database.shell.run("kubectl kingbus source take-over")


def apply_old_values(database: Database) -> None:
    source = routed_pod(database)
    database.wait_protected(source)
    pods = database.stage.restarts(), [database.uid(pod) for pod in SERVERS]
    database.start_helm("upgrade", *WAIT, program=helm.ensure_4())
    database.application.wait_writing()
    assert (database.stage.condition("Standby")["reason"], routed_pod(database)) == ("TakenOver", source)
    assert (database.stage.restarts(), [database.uid(pod) for pod in SERVERS]) == pods


def fail_over(database: Database) -> None:
    source = routed_pod(database)
    (other,) = set(SERVERS) - {source}
    database.kubectl("exec", source, "--", "sh", "-c", 'kill -STOP "$(cat /var/run/mysqld/mysqld.pid)"')
    database.stage.wait(lambda: database.routed_pod() == other, "a failover")
    database.kubectl("exec", source, "--", "sh", "-c", 'kill -CONT "$(cat /var/run/mysqld/mysqld.pid)"')
    database.application.wait_writing()
    database.wait_protected(other)
    assert dig(database.stage.status(), "lastSourceChange", "type") == "Failover"


def routed_pod(database: Database) -> str:
    return str(database.stage.wait(database.routed_pod, "a server to take writes"))


def rows(database: Database, pod: str) -> list[str]:
    return database.sql(pod, _ROWS).split()


def rows_of(server: Server) -> list[str]:
    return [str(value) for value in server.sql(_ROWS)[0]]
