"""The chart kingbus-mysql under a writer: upgrades from the last release, routine changes, and a reinstallation."""

import base64
import json
import os
from collections.abc import Callable
from contextlib import closing, suppress

import pymysql
import pytest
from support.tools import helm

from e2e import earlier_releases
from e2e.database_chart import CHART, Database, image_values
from e2e.helpers import KubectlError, drained, environment
from e2e.operator_upgrade import OperatorUpgrade
from e2e.shop import SCHEMA
from kingbus_operator.planning.observed import dig

SERVERS = [f"shop-mysql-{number}" for number in range(3)]
REPLICA, SOURCE = SERVERS[:2]
"""The roles before each upgrade. Kubernetes itself would stop this source first."""
WAIT = "--wait", "--timeout=10m"
_OPTIONS = "sql_mode = NO_ZERO_DATE", "default-time-zone = +03:00", "innodb_ft_min_token_size = 2"
_VARIABLES = "sql_mode", "time_zone", "innodb_ft_min_token_size"
_UPTIME = "SHOW GLOBAL STATUS LIKE 'Uptime'"


@pytest.mark.timeout(3000)
def test_chart_keeps_every_commit(operator_upgrade: OperatorUpgrade, database: Database, image: str, capsys) -> None:
    earlier = earlier_releases.LAST
    kingbus = database.values["kingbus"]
    earlier_image = image_values(image) | {"tag": earlier.version}
    database.helm(
        "install", chart=operator_upgrade.install(earlier) / CHART, kingbus=kingbus | {"image": earlier_image}
    )
    secrets = database.secrets()
    assert len(secrets) == 6
    log_in_as_application(database, secrets)
    database.sql(SERVERS[0], *(statement.replace(" app", " ledger") for statement in SCHEMA))

    with database.application.ledger as ledger:
        database.kubectl("create", "job", "backup", "--from=cronjob/shop-backup")
        database.kubectl("wait", "job/backup", "--for=condition=Complete", "--timeout=170s")
        operator_upgrade.upgrade()
        database.stage.wait(
            lambda: database.stage.images() <= {image, environment("E2E_IMAGE_MIRROR")}, "the nodes' update"
        )
        database.values["kingbus"] = kingbus
        upgrade_chart(database)
        for upgrade in (upgrade_with_new_options, upgrade_with_wrong_option, upgrade_with_lagging_replica):
            pause = with_one_switchover(database, upgrade)
            with capsys.disabled():
                print(f"\n{upgrade.__name__}: writes paused for at most {pause:.1f} s")
        use_plugin_without_a_login(database)
        stop_replica(database)
        drain_source(database)
        scale_out(database)
        roll_back_removal_of_source(database)
        secrets = database.secrets() | secrets
        database.shell.run("helm uninstall shop --wait --timeout=10m")
        database.shell.run("kubectl wait pods -l app.kubernetes.io/instance=shop --for=delete --timeout=10m")
        database.start_helm("install", *WAIT, program=helm.ensure_4())
        assert database.is_updated()
        database.wait_settled()
        database.assert_no_commit_is_lost()
        upgrade_to_mysql_9_7(database)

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


def with_one_switchover(database: Database, upgrade: Callable[[Database], None]) -> float:
    """Run an upgrade while the source has the highest ordinal. Return the longest pause in the writes."""
    database.move_source_to(SOURCE)
    before = [database.uid(pod) for pod in (REPLICA, SOURCE)]
    pause = database.application.longest_pause(lambda: upgrade(database))
    database.wait_settled()
    assert not {database.uid(pod) for pod in (REPLICA, SOURCE)} & set(before)
    database.assert_no_commit_is_lost()
    change = database.stage.status()["lastSourceChange"]
    assert (change["type"], database.source()) == ("Switchover", REPLICA)
    assert change["time"] >= dig(database.stage.get("pod", REPLICA), "metadata", "creationTimestamp")
    return pause


def upgrade_chart(database: Database) -> None:
    """The new chart restarts no pod, and the accounts of the old one let the leader prove the candidate."""
    database.wait_settled()
    pods = database.stage.restarts(), [database.uid(pod) for pod in (REPLICA, SOURCE)]
    database.helm("upgrade", *WAIT)
    assert (database.stage.restarts(), [database.uid(pod) for pod in (REPLICA, SOURCE)]) == pods

    def is_proved() -> bool:
        return any(one["proved"] for one in json.loads(database.shell.run("kubectl kingbus status -ojson"))["servers"])

    database.stage.wait(is_proved, "the first comparison")


def upgrade_with_new_options(database: Database) -> None:
    """They replace values that are persisted on both servers."""
    database.sql(SOURCE, "SET PERSIST time_zone = '+02:00', sql_mode = 'NO_ENGINE_SUBSTITUTION'")
    carried = ["NO_ENGINE_SUBSTITUTION", "+02:00", "3"]
    database.stage.wait(lambda: database.variables(REPLICA, *_VARIABLES) == carried, "the source's settings")
    database.start_helm("upgrade", *WAIT, myCnf="\n".join([database.values["myCnf"], *_OPTIONS]))
    assert database.is_updated(), "Helm 3 has waited"
    database.wait_settled()
    assert [database.variables(pod, *_VARIABLES) for pod in (REPLICA, SOURCE)] == [["NO_ZERO_DATE", "+03:00", "2"]] * 2


def upgrade_with_wrong_option(database: Database) -> None:
    """This upgrade also removes the options of the one before."""
    source, my_cnf = database.uid(SOURCE), database.values["myCnf"].partition("\n")[0]
    with pytest.raises(AssertionError, match="the update has stopped"):
        database.start_helm("upgrade", *WAIT, program=helm.ensure_4(), myCnf=f"{my_cnf}\nmax_conections = 321")
    assert database.stage.condition("Stalled")["reason"] == "ServerUpdateFailed"
    database.application.wait_writing()
    assert database.uid(SOURCE) == source

    database.start_helm("upgrade", *WAIT, program=helm.ensure_4(), myCnf=f"{my_cnf}\nmax_connections = 321")
    assert database.is_updated(), "Helm 4 has waited"
    names = "max_connections", "time_zone", "innodb_ft_min_token_size"
    assert [database.variables(pod, *names) for pod in (REPLICA, SOURCE)] == [["321", "SYSTEM", "3"]] * 2
    assert database.variables(SOURCE, "replica_parallel_workers") == ["1"]  # as Kingbus has set it for 8.4.2


def upgrade_with_lagging_replica(database: Database) -> None:
    """This upgrade also adds the exporter and a script."""

    def delay_replica(seconds: int) -> None:
        change = f"CHANGE REPLICATION SOURCE TO SOURCE_DELAY = {seconds}"
        database.sql(REPLICA, "STOP REPLICA SQL_THREAD", change, "START REPLICA SQL_THREAD")

    def is_replica_updated() -> bool:
        with suppress(KubectlError):
            return database.uid(REPLICA) not in (replica, None) and database.sql(REPLICA, "SELECT 1") == "1"
        return False

    def waits_for_replica() -> bool:
        return str(database.stage.condition("Reconciling")["message"]).startswith(f"waiting to restart pod {SOURCE}")

    replica, source = database.uid(REPLICA), database.uid(SOURCE)
    delay_replica(3600)
    database.start_helm(
        "upgrade",
        metrics={"enabled": True, "image": image_values(environment("E2E_IMAGE_EXPORTER"))},
        initdbScripts={"1.sql": "CREATE TABLE once (id SERIAL); INSERT INTO once VALUES ()"},
    )
    database.stage.wait(is_replica_updated, "the replica's update")
    database.stage.wait(lambda: int(database.sql(REPLICA, _UPTIME).split()[1]) > 20, "more than the operator's wait")
    assert waits_for_replica()
    database.application.wait_writing()
    assert database.uid(SOURCE) == source

    delay_replica(0)
    database.wait_settled()
    database.kubectl("wait", "job", "-l", "app.kubernetes.io/name=kingbus-mysql", "--for=condition=Complete")
    assert database.sql(database.source(), "SELECT COUNT(*) FROM my_shop.once") == "1"
    database.stage.wait(lambda: "\nmysql_up 1\n" in scrape(database, SOURCE), "the exporter to log in")


def scrape(database: Database, pod: str) -> str:
    return database.kubectl(
        "get", "--raw", f"/api/v1/namespaces/{database.stage.namespace}/pods/{pod}:9104/proxy/metrics"
    )


def use_plugin_without_a_login(database: Database) -> None:
    assert "Logging in as root" in database.shell.run("kubectl kingbus passwords rotate --all --dry-run 2>&1")
    assert "shutdown hook" not in database.shell.run("kubectl kingbus source primary 2>&1")
    database.verify(SOURCE)  # a replica since the last upgrade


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


def roll_back_removal_of_source(database: Database) -> None:
    database.move_source_to(SERVERS[2])
    database.helm("upgrade", replicas=2)
    database.assert_no_commit_is_lost()
    database.shell.run(f"helm rollback shop {' '.join(WAIT)}")
    database.values["replicas"] = 3
    database.wait_settled()
    database.assert_no_commit_is_lost()


def upgrade_to_mysql_9_7(database: Database) -> None:
    """That release has no mysql_native_password, so the update stops until no account needs it."""
    source = database.source()
    before = database.uid(source), database.stage.status().get("lastSourceChange")
    database.sql(source, "CREATE USER legacy IDENTIFIED WITH mysql_native_password BY 'old'")
    database.start_helm("upgrade", image=image_values(os.environ.get("E2E_IMAGE_MYSQL_NEXT", "mysql:9.7")))
    database.stage.wait(
        lambda: "legacy" in str(database.stage.condition("Reconciling")["message"]), "the account's name"
    )
    database.stage.wait(lambda: database.stage.condition("Degraded")["reason"] == "ServerNotPromotable", "Degraded")
    assert "legacy" in str(database.stage.condition("Degraded")["message"])
    database.application.wait_writing()
    assert (database.uid(source), database.stage.status().get("lastSourceChange")) == before
    assert sorted(database.variables(pod, "version")[0][:3] for pod in SERVERS) == ["8.4", "8.4", "9.7"]

    database.sql(source, "ALTER USER legacy IDENTIFIED WITH caching_sha2_password BY 'old'")
    database.wait_settled()
    database.assert_no_commit_is_lost()
    assert {database.variables(pod, "version")[0][:3] for pod in SERVERS} == {"9.7"}
    login = {"user": "legacy", "password": "old", "ssl_ca": str(database.directory / "ca.crt")}
    pymysql.connect(host=f"shop-source.{database.stage.namespace}.svc", **login).close()
