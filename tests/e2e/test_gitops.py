"""deploy/example, run from its manifests alone, while a writer and a reader use the Services."""

import signal
import time
from collections import deque
from collections.abc import Iterator
from contextlib import closing, suppress
from datetime import datetime
from pathlib import Path

import pymysql
import pytest
import yaml
from support import outputs
from support.manual.documents import blocks
from support.object_stores.object_store import ObjectStore
from support.workloads.repeating import repeating

from e2e.helpers import Machine, Sandbox, create_namespace, environment, kubectl
from e2e.shop import SCHEMA
from e2e.week import Week
from kingbus_node.demo.workload.ledger import TABLE
from kingbus_operator.planning.observed import dig

LOGIN = "--defaults-file deploy/example/my.cnf"
SERVERS = {"mysql-0", "mysql-1", "mysql-2"}


class Reader:
    """A client of `<name>-read`. It logs in as root, which an empty server would accept too."""

    def __init__(self, stage: Sandbox) -> None:
        self._stage = stage
        self._recent: deque[str] = deque(maxlen=25)
        self.empty_servers: set[str] = set()

    def read(self) -> None:
        host = f"{self._stage.name}-read.{self._stage.namespace}.svc.cluster.local."
        options = {"user": "root", "password": "example-root", "connect_timeout": 1, "read_timeout": 2}
        with suppress(pymysql.Error, OSError), closing(pymysql.connect(host=host, **options)) as connection:
            cursor = connection.cursor()
            cursor.execute("SELECT @@hostname, COUNT(*) FROM information_schema.TABLES WHERE TABLE_SCHEMA = 'shop'")
            ((server, tables),) = cursor.fetchall()
            if tables != 3 or cursor.execute("SELECT * FROM shop.products") != 3:
                self.empty_servers.add(server)
            self._recent.append(server)

    def wait_reaching(self, *servers: str) -> None:
        """Wait until a run of connections has reached these servers, and no others."""

        def reaches() -> bool:
            recent = self._recent.copy()
            return len(recent) == recent.maxlen and set(recent) == set(servers)

        self._recent.clear()
        self._stage.wait(reaches, f"reads to go to {servers}")


@pytest.fixture
def example(empty: Sandbox, image: str, tmp_path: Path) -> Iterator[Week]:
    """A copy of the example whose manifests have an archive. The bucket is outside the namespace."""
    store = ObjectStore(tmp_path / "store").start().with_bucket()
    try:
        example, address = Week(empty, tmp_path, image, store), environment("E2E_ADDRESS")
        credentials = {"credentials": Path(str(store.settings()["credentials_file"])).read_text()}
        secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "bucket"}, "stringData": credentials}
        file = tmp_path / "deploy/example/orders.yaml"
        cluster = yaml.safe_load(file.read_text())
        cluster["spec"]["archive"] = {
            "url": "s3://binlogs/orders",
            "endpoint": f"http://{address}:{empty.pool.proxy(store.port, address).port}",
            "interval": "5s",
            "credentialsSecretRef": {"name": "bucket"},
        }
        file.write_text(yaml.safe_dump_all([secret, cluster]))
        yield example
    finally:
        store.stop()


@pytest.mark.timeout(2400)
def test_scale_fail_over_and_recover_from_git(example: Week, machine: Machine) -> None:
    example.shell.run("kubectl apply -k deploy/example")
    example.shell.run("kubectl wait blc orders --for=condition=Protected --timeout=10m")
    example.kubectl("wait", "job/mysql-setup", "--for=condition=Complete")
    example.sql("mysql-0", *(statement.replace(" app", " ledger") for statement in SCHEMA))
    reader = Reader(example.stage)

    with example.application.ledger, repeating(reader.read, 0.2):
        reader.wait_reaching("mysql-1")
        example.shell.run(f"kubectl kingbus backup create {LOGIN}")
        scale_out(example, reader)
        stop_appliers(example, reader)
        lose_replica_volume(example, reader)
        fail_over(example, reader, machine)
        mistype_source(example)
        example.shell.run(f"kubectl kingbus passwords rotate --all {LOGIN}")  # Git does not get the new ones
        example.shell.run(f"kubectl kingbus backup create {LOGIN}")
        archived = wait_archived(example)
        lose_namespace(example)
        recover(example, reader)

    assert reader.empty_servers == set()
    assert len(archived) == 4
    for client, last in archived.items():
        count = f"SELECT COUNT(*) FROM {TABLE} WHERE list = {client} AND entry <= {last}"
        assert example.sql("mysql-0", count) == str(last)
    example.stage.wait(lambda: len({tuple(example.data(pod)) for pod in SERVERS}) == 1, "equal rows and GTIDs")


def scale_out(example: Week, reader: Reader) -> None:
    nodes, folder = example.stage.restarts(), example.directory / "deploy/example"
    (folder / "mysql.yaml").write_text((folder / "mysql.yaml").read_text().replace("replicas: 2", "replicas: 3"))
    secret, cluster = yaml.safe_load_all((folder / "orders.yaml").read_text())
    cluster["spec"]["source"]["failover"]["candidates"].append({"host": "mysql-2.mysql"})
    (folder / "orders.yaml").write_text(yaml.safe_dump_all([secret, cluster]))
    example.shell.run("kubectl apply -k deploy/example")
    section = "docs/tasks/kubernetes-fill-servers.md", "## Check the result"
    outputs.check(*section, example.shell.run(*blocks(*section)))  # it must not return before mysql-2 is filled
    upstream = example.sql("mysql-2", "SELECT HOST FROM performance_schema.replication_connection_configuration")
    assert upstream == f"orders-replicas.{example.stage.namespace}.svc"
    reader.wait_reaching("mysql-1", "mysql-2")
    assert example.stage.restarts() == nodes


def stop_appliers(example: Week, reader: Reader) -> None:
    stage = example.stage
    stage.wait(lambda: stage.condition("Healthy").get("status") == "True", "a healthy cluster")
    example.sql("mysql-1", "STOP REPLICA SQL_THREAD")
    reader.wait_reaching("mysql-2")
    stage.wait(lambda: stage.condition("Healthy").get("status") == "False", "the resource to show the stopped applier")
    example.sql("mysql-2", "STOP REPLICA SQL_THREAD")
    reader.wait_reaching("mysql-0")
    for pod in ("mysql-1", "mysql-2"):
        example.sql(pod, "START REPLICA")
    reader.wait_reaching("mysql-1", "mysql-2")


def lose_replica_volume(example: Week, reader: Reader) -> None:
    identity = example.sql("mysql-2", "SELECT @@server_uuid")
    example.kubectl("delete", "pvc/data-mysql-2", "pod/mysql-2")
    reader.wait_reaching("mysql-1")
    reader.wait_reaching("mysql-1", "mysql-2")
    assert example.sql("mysql-2", "SELECT @@server_uuid") != identity


def fail_over(example: Week, reader: Reader, machine: Machine) -> None:
    example.wait_protected("mysql-0")
    pod = example.stage.get("pod", "mysql-0")
    machine.signal(pod, signal.SIGSTOP)
    example.stage.wait(lambda: example.source() in ("mysql-1", "mysql-2"), "a failover")
    machine.signal(pod, signal.SIGKILL)
    example.application.wait_writing()
    reader.wait_reaching(*SERVERS - {example.source()})
    assert example.lost_commits(example.application.ledger.confirmed, example.source()) == []
    reasons = {"Failover", "HealthyFalse", "HealthyTrue"}
    example.stage.wait(lambda: reasons <= {one["reason"] for one in example.stage.events()}, "the Events")


def mistype_source(example: Week) -> None:
    """Apply the manifests with a typing error in the name of the candidate that has become the source."""
    stage, source, file = example.stage, example.source(), example.directory / "deploy/example/orders.yaml"
    correct, settings = file.read_text(), stage.get("configmap", "orders-config")["data"]
    file.write_text(correct.replace(f"{source}.mysql", f"{source}.msyql"))
    example.shell.run("kubectl apply -k deploy/example")
    example.shell.run("kubectl wait blc orders --for=condition=Stalled --timeout=4m")
    degraded = stage.condition("Degraded")
    assert (degraded["reason"], f"{source}.mysql:3306" in str(degraded["message"])) == ("SourceNotListed", True)
    assert stage.get("configmap", "orders-config")["data"] == settings
    assert [pod for pod in sorted(SERVERS) if example.sql(pod, "SELECT @@read_only") == "0"] == [source]
    example.application.wait_writing()

    file.write_text(correct)
    example.shell.run("kubectl apply -k deploy/example")
    example.shell.run("kubectl wait blc orders --for=condition=Protected --timeout=4m")
    assert example.source() == source


def wait_archived(example: Week) -> dict[int, int]:
    """Return the commits so far, once the status says that they are in the archive."""
    confirmed, now = example.application.ledger.confirmed, time.time()

    def is_archived() -> bool:
        return datetime.fromisoformat(str(dig(example.stage.status(), "lastRecoverableTime"))).timestamp() > now

    example.stage.wait(is_archived, "the archive to have the commits")
    return confirmed


def lose_namespace(example: Week) -> None:
    """Delete the namespace, and apply the same manifests, which name mysql-0 although another server was the source."""
    stage = example.stage
    kubectl("delete", "namespace", stage.namespace, timeout=600)
    written = example.application.ledger.confirmed
    create_namespace(stage.namespace)
    example.shell.run("kubectl apply -k deploy/example")
    example.wait_for_servers()
    stage.wait(lambda: stage.condition("Degraded").get("reason") == "ForeignArchive", "the archive to be noticed")
    stage.wait(lambda: any("ForeignArchive" in str(one["message"]) for one in stage.events()), "a Warning")
    assert "True" not in {stage.condition(kind).get("status") for kind in ("Healthy", "Protected", "Filled")}
    assert example.query("orders-source", "root", "example-root") == 2003
    assert example.sql("mysql-0", "SELECT @@super_read_only") == "1"
    assert example.application.ledger.confirmed == written


def recover(example: Week, reader: Reader) -> None:
    """Restore another server than the one that the manifest names as the source, which is empty too."""
    example.shell.run(f"kubectl kingbus restore --into mysql-1.mysql:3306 {LOGIN}")
    example.shell.run("kubectl kingbus source switch mysql-1.mysql:3306")
    example.shell.run("kubectl wait blc orders --for=condition=Filled --timeout=10m")
    assert [example.sql(pod, "SELECT COUNT(*) FROM shop.products") for pod in sorted(SERVERS)] == ["3"] * 3
    example.shell.run("kubectl wait blc orders --for=condition=Protected --timeout=10m")
    example.application.wait_writing()
    reader.wait_reaching("mysql-0", "mysql-2")
    assert "usable" in example.shell.run("kubectl kingbus backup list")
