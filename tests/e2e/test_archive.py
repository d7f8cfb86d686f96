"""`spec.archive` with a real object store: backups, the plugin's Jobs, deploy/restore, and the loss of all volumes."""

import json
import os
import shlex
import subprocess
import sys
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta, timezone
from pathlib import Path

import pytest
import yaml
from support.jobs.archives import last_gtid
from support.kube.api import with_field
from support.manual.documents import blocks
from support.object_stores.object_store import ObjectStore
from support.paths import ROOT

from e2e import restore_pods
from e2e.helpers import Sandbox, environment, items, kubectl
from e2e.shop import Shop
from kingbus_node.demo.servers.compare import table_sums
from kingbus_node.demo.servers.replication import executed_gtids
from kingbus_operator.api.types import Json

RECOVERY = "docs/tasks/kubernetes-recover-lost-volumes.md"
SECTION = RECOVERY, "### All volumes are lost"


@pytest.fixture
def store(tmp_path: Path) -> Iterator[ObjectStore]:
    store = ObjectStore(tmp_path / "store").start().with_bucket()
    yield store
    store.stop()


@pytest.fixture
def manifest(stage: Sandbox, store: ObjectStore) -> Json:
    """Start a cluster that archives to the store, and return its manifest."""
    address, settings = environment("E2E_ADDRESS"), store.settings()
    stage.secret("orders-archive", credentials=Path(str(settings["credentials_file"])).read_text())
    archive = {
        "url": settings["url"],
        "endpoint": f"http://{address}:{stage.pool.proxy(store.port, address).port}",
        "credentialsSecretRef": {"name": "orders-archive"},
        "interval": "1s",
    }
    manifest = with_field(stage.manifest(), "spec.archive", archive)
    stage.apply(manifest)
    stage.wait_settled(3)
    return manifest


def now() -> str:
    return f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}"


def next_second(stage: Sandbox) -> str:
    """Wait for the next whole second, and return it."""
    before = now()
    return stage.wait(lambda: now() > before and now(), "the next second")


def take_scheduled_backup(stage: Sandbox) -> None:
    """Add the manual's `archive.backups` with an account from a shared Secret, wait for a job, and remove it again."""
    privileges = "SELECT, SHOW VIEW, TRIGGER, EVENT, RELOAD, REPLICATION CLIENT, XA_RECOVER_ADMIN"
    stage.source.sql("CREATE USER dump IDENTIFIED BY 'dumping'", f"GRANT {privileges} ON *.* TO dump")
    stage.secret("orders-backup", DUMP="dumping", ROOT="not for the job")
    (documented,) = blocks("docs/tasks/kubernetes-archive-and-backups.md", "### Schedule backups", "yaml")
    backups = yaml.safe_load(documented)["spec"]["archive"]["backups"]
    del backups["from"]
    backups["credentialsSecretRef"] |= {"username": "dump", "passwordKey": "DUMP"}
    pods = stage.restarts()
    stage.patch(archive={"backups": {**backups, "schedule": "* * * * *"}})
    job, *_ = stage.wait(lambda: items("jobs", stage.namespace), "the schedule to start a job")
    output = restore_pods.job_output(stage, job["metadata"]["name"], "kingbus")
    stage.patch(archive={"backups": None})
    stage.wait(lambda: not items("cronjobs,jobs", stage.namespace), "the CronJob and its jobs to be deleted")
    stage.wait(lambda: not items("pods", stage.namespace, "job-name"), "their pods to end")
    assert stage.restarts() == pods, output


class Plugin:
    """`kubectl kingbus` of a user in Tokyo, who has this option file."""

    def __init__(self, stage: Sandbox, home: Path, option_file: str) -> None:
        self._stage = stage
        self._command = [str(Path(sys.executable).with_name("kubectl-kingbus")), "-n", stage.namespace]
        self._command += [f"--tool-image={restore_pods.MYSQL_IMAGE}"]
        self._login = home / "my.cnf"
        self._login.write_text(option_file)

    def start(self, *words: str) -> subprocess.Popen[str]:
        login = [f"--defaults-file={self._login}"] if {"restore", "create", "undo"} & {*words[:2]} else []
        command, variables = [*self._command, *words, *login], {**os.environ, "TZ": "JST-9"}
        pipe = subprocess.PIPE
        return subprocess.Popen(command, env=variables, stdin=pipe, stdout=pipe, stderr=pipe, text=True)

    def run(self, *words: str, answer: str = "", code: int = 0) -> tuple[Json, str]:
        """Return the JSON result of a command that exits with `code`, and its standard error."""
        process = self.start(*words)
        output, errors = process.communicate(answer, timeout=400)
        assert process.returncode == code, errors
        return json.loads(output or "{}"), errors

    def leftovers(self) -> list[Json]:
        return items("jobs,pods,secrets", self._stage.namespace, "app.kubernetes.io/component=job")


def restore_with_killed_plugin(stage: Sandbox, plugin: Plugin, port: int, until: str) -> None:
    """Run the manual's command with a local time, kill it, and let the same command report the Job's result."""
    documented = shlex.split(blocks("docs/tasks/restore-a-server.md", "## On Kubernetes")[0])[2:]
    local = f"{datetime.fromisoformat(until).astimezone(timezone(timedelta(hours=9))):%Y-%m-%d %H:%M:%S}"
    edits = {"restored:3306": f"{environment('E2E_ADDRESS')}:{port}", "2026-12-15 14:03:07 UTC": local}
    words = [*(edits.get(word, word) for word in documented), "-ojson"]
    with plugin.start(*words) as first:
        started = first.stderr.readline()
        first.kill()
    assert started.startswith("Started the Job"), started
    (job,) = items("jobs", stage.namespace, "app.kubernetes.io/component=job")
    restore_pods.job_output(stage, job["metadata"]["name"], "kingbus")
    kubectl("wait", "-n", stage.namespace, "--for=condition=Complete", "job", job["metadata"]["name"])
    assert len(plugin.leftovers()) == 3
    result, errors = plugin.run(*words)
    assert (result["action"], "This is its result" in errors) == ("restored", True), errors
    assert not plugin.leftovers()


def test_scheduled_backup_restores_server_and_archive_restores_cluster(
    stage: Sandbox, manifest: Json, tmp_path: Path
) -> None:
    """One test for both, because a cluster takes a minute to start and another to report its archive."""
    stage.set_quota(10)  # the drill asks for as much memory as five nodes
    stage.add_replica()
    stage.source.sql(
        "CREATE DATABASE shop", "CREATE TABLE shop.orders (id SERIAL)", "CREATE TABLE shop.log (id SERIAL)"
    )
    stage.source.sql("INSERT INTO shop.orders VALUES ()", "INSERT INTO shop.log VALUES ()")
    began = now()
    take_scheduled_backup(stage)
    stage.source.sql("FLUSH BINARY LOGS", "INSERT INTO shop.log VALUES ()", "INSERT INTO shop.orders VALUES ()")
    before_the_accident = table_sums(stage.source), executed_gtids(stage.source)
    until = next_second(stage)
    next_second(stage)
    stage.source.sql("DROP TABLE shop.log", "INSERT INTO shop.orders VALUES ()")
    stage.assert_converges()
    written = now()
    restored = stage.server()
    administrator = ("CREATE USER dba IDENTIFIED BY 'restoring'", "GRANT ALL ON *.* TO dba WITH GRANT OPTION")
    restored.sql("SET sql_log_bin = 0", *administrator)
    stage.wait(lambda: str(stage.status().get("lastRecoverableTime", "")) > written, "all to be recoverable")
    assert stage.condition("Archived")["status"] == "True"
    backup = stage.wait(lambda: stage.status().get("lastBackup"), "the backup to be in the status")
    assert began <= backup["time"] < until

    restore_pods.start_drill(stage, "SELECT COUNT(*) FROM shop.orders")
    option_file = "[client]\nuser=dba\npassword=restoring\n"
    plugin = Plugin(stage, tmp_path, option_file)
    assert [one["id"] for one in plugin.run("backup", "list", "-ojson")[0]["backups"]] == [backup["id"]]
    restore_with_killed_plugin(stage, plugin, restored.port, until)
    assert (table_sums(restored), executed_gtids(restored)) == before_the_accident
    by_pod = stage.server()
    by_pod.sql("SET sql_log_bin = 0", *administrator)
    restore_pods.restore(stage, by_pod.port, until, option_file)
    assert (table_sums(by_pod), executed_gtids(by_pod)) == before_the_accident
    output = restore_pods.job_output(stage, "drill", "drill")
    assert (backup["id"] in output, "COUNT(*)\n1\n" in output) == (True, True), output

    # From here on, only the archive has the older binlogs.
    stage.source.sql(f"PURGE BINARY LOGS TO '{stage.source.binary_logs()[-1]}'")
    lost = stage.status()["clusterId"]

    for line in blocks(*SECTION)[0].splitlines():
        kubectl(*shlex.split(line)[1:], "-n", stage.namespace)
    assert not items("pvc", stage.namespace, "app.kubernetes.io/instance=orders")
    stage.workload.small()
    bootstrap = yaml.safe_load(blocks(*SECTION, "yaml")[0])["spec"]["bootstrap"]
    stage.apply(with_field(manifest, "spec.bootstrap", bootstrap))

    stage.wait_settled(3)
    assert stage.status()["clusterId"] != lost
    stage.watch(RECOVERY, "## Check the result")
    assert "the archive ends at" in stage.log("orders-0")
    stage.add_replica()
    stage.assert_converges()
    stage.wait(lambda: stage.condition("Archived").get("status") == "True", "the new cluster to store")


@pytest.mark.usefixtures("manifest")
def test_undo_runs_as_a_job_for_a_spare_server_and_for_purged_binlogs(stage: Sandbox, tmp_path: Path) -> None:
    stage.set_quota(10)
    source, shell = stage.source, Shop(stage, tmp_path).shell
    spare = (ROOT / "deploy/restore/spare.yaml").read_text()
    (tmp_path / "spare.yaml").write_text(spare.replace("mysql:8.4", restore_pods.MYSQL_IMAGE))
    shell.run(blocks("docs/reference/kubernetes.md", "### Undo")[0].replace("deploy/restore/", ""))
    source.sql("CREATE USER dba IDENTIFIED BY 'undoing'", "GRANT ALL ON *.* TO dba WITH GRANT OPTION")
    plugin = Plugin(stage, tmp_path, "[client]\nuser=dba\npassword=undoing\n")
    source.sql(
        "CREATE DATABASE shop",
        "USE shop",
        "CREATE TABLE orders (id INT PRIMARY KEY)",
        "CREATE TABLE items (id INT PRIMARY KEY, o INT, FOREIGN KEY (o) REFERENCES orders (id) ON DELETE CASCADE)",
        "CREATE TABLE prices (id INT PRIMARY KEY, price INT, version INT)",
        "INSERT INTO orders VALUES (1), (2)",
        "INSERT INTO items VALUES (1, 1), (2, 1)",
        "INSERT INTO prices VALUES (1, 5, 1)",
    )
    plugin.run("backup", "create", "--from=mysql-0.mysql", "-ojson")
    began = now()
    source.sql("UPDATE shop.prices SET price = 0, version = 2", "DELETE FROM shop.orders WHERE id = 1")
    mistake, here = last_gtid(source), f"--source=127.0.0.1:{source.port}"
    source.sql("INSERT INTO shop.items VALUES (2, 2)", "FLUSH BINARY LOGS")
    undo = "binlogs", "undo", here, f"--save-dir={tmp_path}", "-ojson"

    _, refusal = plugin.run(*undo, mistake, code=3)
    assert (f"`kubectl kingbus binlogs undo -n {stage.namespace} " in refusal, "Job" in refusal) == (True, False), (
        refusal
    )
    with_spare = *undo, mistake, "--spare=spare", f"--spare-defaults-file={tmp_path}/spare.cnf"
    assert plugin.run(*with_spare, code=4)[0]["conflicts"] == 1
    result, errors = plugin.run(*with_spare, "--skip-conflicts", answer="y\n")
    assert errors.index("shop.items") < errors.index("Undo these changes?")
    assert list(source.sql("SELECT * FROM shop.items ORDER BY id")) == [(1, 1), (2, 2)]
    (saved,) = tmp_path.glob("undo-conflicts-*")
    assert (result["saved_to"], json.loads(saved.read_text())["before"]) == (str(saved), {"id": 2, "o": 1})

    plugin.run("binlogs", "purge", "--yes", "--to", source.binary_logs()[-1], "-ojson")
    stage.wait(lambda: len(plugin.run("binlogs", "list", "-ojson")[0]) == 1, "the purge")
    search = "--table=shop.prices", "--type=update", f"--time={began}"
    assert len(plugin.run("binlogs", "search", "--from-archive", *search, "-ojson")[0]) == 1
    assert "nothing was changed" in plugin.run(*undo, *search, "--column=price", answer="n\n", code=1)[1]
    assert plugin.run(*undo, *search, "--column=price", "--yes")[0]["rows"] == 1
    assert list(source.sql("SELECT * FROM shop.prices")) == [(1, 5, 2)]

    (backup,) = plugin.run("backup", "list", "-ojson")[0]["backups"]
    delete = "backup", "delete", backup["id"], "-ojson"
    assert f"`kubectl kingbus backup list -n {stage.namespace}" in plugin.run(*delete, "--yes", code=1)[1]
    plugin.run(*delete, "--force", answer="y\n")
    assert plugin.run("backup", "list", "-ojson")[0]["backups"] == []
    assert not plugin.leftovers()
