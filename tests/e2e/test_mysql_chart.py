"""The chart kingbus-mysql under a writer: its installation, the routine changes, and a reinstallation."""

from __future__ import annotations

import base64
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pymysql
import pytest
import yaml
from support import outputs
from support.manual.documents import blocks
from support.object_stores.object_store import ObjectStore

from e2e.helpers import Sandbox, drained, environment, items
from e2e.restore_pods import MYSQL_IMAGE
from e2e.shop import SCHEMA, Application, Shop
from kingbus_operator.planning.observed import dig

PAGE = "docs/tasks/kubernetes-run-mysql.md"
SERVERS = [f"shop-mysql-{number}" for number in range(3)]


class Database(Shop):
    """The release `shop`. `values` are those that the next Helm command gets."""

    def __init__(self, stage: Sandbox, directory: Path, image: str, store: ObjectStore) -> None:
        stage.name = "shop"
        super().__init__(stage, directory)
        self.application = Application(stage, "ledger")
        self.application.ledger.pause = 0.1
        address = environment("E2E_ADDRESS")
        stage.secret("bucket", credentials=Path(str(store.settings()["credentials_file"])).read_text())
        self.values = {
            "image": _image_values(MYSQL_IMAGE),
            "kingbus": {"image": _image_values(image), "spec": {"storage": {"size": "1Gi"}}},
            "storage": {"size": "1Gi"},
            "resources": {"requests": {"cpu": "100m", "memory": "512Mi"}},
            "myCnf": "innodb_buffer_pool_size = 128M",
            "spread": "Preferred",  # there are two hosts
            "application": {"database": "my_shop", "user": "shop"},
            "archive": {
                "url": "s3://binlogs/shop",
                "endpoint": f"http://{address}:{stage.pool.proxy(store.port, address).port}",
                "credentialsSecretRef": {"name": "bucket"},
                "backups": {"schedule": "@yearly"},
            },
        }

    def helm(self, verb: str, **changes: object) -> None:
        """Install or upgrade the release, and wait for its pods and for protection."""
        self.values |= changes
        (self.directory / "values.yaml").write_text(yaml.safe_dump(self.values))
        self.shell.run(f"helm {verb} shop deploy/helm/kingbus-mysql -f values.yaml")
        self.wait_settled()

    def wait_settled(self) -> None:
        self.shell.run("kubectl rollout status statefulset/shop-mysql --timeout=12m")
        outputs.check(PAGE, "## Check the result", self.shell.run(*blocks(PAGE, "## Check the result")))
        self.stage.wait(lambda: self.stage.condition("Reconciling").get("reason") == "Finished", "the rollout to end")

    def secrets(self) -> dict[str, object]:
        generated = items("secrets", self.stage.namespace, "app.kubernetes.io/part-of=kingbus,!app.kubernetes.io/name")
        return {str(dig(one, "metadata", "name")): one["data"] for one in generated}

    def routed_pod(self) -> object:
        """Return the pod that the source's EndpointSlice names."""
        return dig(self.stage.get("endpointslice", "shop-source"), "endpoints", 0, "targetRef", "name")

    def assert_no_commit_is_lost(self) -> None:
        self.application.wait_writing()
        self.stage.wait(lambda: self.routed_pod() == self.source(), "the status and the Service to name the source")
        assert self.lost_commits(self.application.ledger.confirmed, self.source()) == []


def _image_values(image: str) -> dict[str, str]:
    repository, _, tag = image.rpartition(":")
    return {"repository": repository, "tag": tag}


@pytest.fixture
def database(empty: Sandbox, image: str, tmp_path: Path) -> Iterator[Database]:
    store = ObjectStore(tmp_path / "store").start().with_bucket()
    try:
        yield Database(empty, tmp_path, image, store)
    finally:
        store.stop()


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
