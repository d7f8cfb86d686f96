"""The application Job and the exporter of the chart kingbus-mysql, run as rendered against a real MySQL."""

import gzip
import ipaddress
import os
import shutil
import subprocess
import urllib.request
from contextlib import closing, contextmanager

import pymysql
import pytest
import yaml
from cryptography import x509
from support import commands
from support.manifests import find
from support.paths import ROOT
from support.tools import helm, mysqld_exporter

from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.waiting import wait_until
from kingbus_node.util import pki

CHART = ROOT / "deploy" / "helm" / "kingbus-mysql"
ROOT_PASSWORD = "Secret-1"
AWKWARD = 'it\'s \\ "$HOME" `id` #;@/é'
NEEDS_A_PERSON = 3


class Site:
    """A server, and a directory that stands for /etc/kingbus in the chart's containers."""

    def __init__(self, server, ca, directory):
        self.server, self.directory = server, directory
        self.objects = []
        self.files = {"kingbus-mysql-tls": {"ca.crt": ca}, "kingbus-mysql-root": {"password": ROOT_PASSWORD}}
        """The Secrets and ConfigMaps that are not in the release. Any other Secret has its name as its password."""

    def sql(self, *statements, user="dba", password=""):
        with (
            closing(
                pymysql.connect(
                    host="127.0.0.1", port=self.server.port, user=user, autocommit=True, password=password.encode()
                )
            ) as connection,
            connection.cursor() as cursor,
        ):
            for statement in statements:
                cursor.execute(statement)
            return list(cursor.fetchall())

    def error(self, statement, **login):
        with pytest.raises(pymysql.MySQLError) as raised:
            self.sql(statement, **login)
        return raised.value.args[0]

    def render(self, **values):
        file = self.directory / "values.yaml"
        file.write_text(yaml.safe_dump(values))
        self.objects = helm.template(CHART, "--values", str(file))
        self.files |= {one["metadata"]["name"]: one["data"] for one in self.objects if one["kind"] == "ConfigMap"}

    def _mount(self, volume, target):
        if "projected" in volume:
            for source in volume["projected"]["sources"]:
                self._mount(source, target)
            return
        source = volume.get("secret") or volume["configMap"]
        name = source.get("secretName") or source["name"]
        data = self.files.get(name, {"password": name})
        paths = {one["key"]: one["path"] for one in source.get("items", ())} or {key: key for key in data}
        for key, path in paths.items():
            (target / path).write_bytes(data[key] if isinstance(data[key], bytes) else data[key].encode())

    def container(self, pod, name):
        """Write the volumes of a container, and return its command and environment."""
        (container,) = (one for one in pod["containers"] if one["name"] == name)
        volumes = {one["name"]: one for one in pod["volumes"]}
        root = self.directory / name
        shutil.rmtree(root, ignore_errors=True)

        def local(text):
            return text.replace("/etc/kingbus", str(root))

        for mount in container["volumeMounts"]:
            target = root / mount["mountPath"].removeprefix("/etc/kingbus/")
            target.mkdir(parents=True)
            self._mount(volumes[mount["name"]], target)
        variables = {one["name"]: local(one["value"]) for one in container["env"]}
        variables["PATH"] = f"{self.directory}:{self.server.binaries.dump.parent}:{os.defpath}"
        return [local(word) for word in (*container["command"], *container.get("args", ()))], variables

    def job(self):
        (job,) = (one for one in self.objects if one["metadata"]["name"].startswith("kingbus-application-"))
        command, variables = self.container(job["spec"]["template"]["spec"], "application")
        return command, variables | {"SOURCE_HOST": "127.0.0.1", "SOURCE_PORT": str(self.server.port)}

    def run_job(self, exit_code=0):
        command, variables = self.job()
        done = commands.run(*command, env=variables, check=False, timeout=120)
        assert done.returncode == exit_code, done.stdout + done.stderr
        return done.stdout + done.stderr


@pytest.fixture(scope="module")
def server_and_ca(module_pool):
    ca = pki.issue_ca("test")
    validity = ca.certificate.not_valid_before_utc, ca.expiry
    leaf = pki.issue_leaf(ca, "mysql", [x509.IPAddress(ipaddress.ip_address("127.0.0.1"))], validity, pki.SERVER)
    certificate, key = module_pool.directory / "tls.crt", module_pool.directory / "tls.key"
    certificate.write_bytes(pki.to_pem(leaf.certificate))
    key.write_bytes(pki.key_to_pem(leaf.key))
    server = module_pool.server("mysql-8.4", {"ssl-cert": str(certificate), "ssl-key": str(key)})
    hosts = [host for (host,) in server.sql("SELECT host FROM mysql.user WHERE user = 'root'")]
    passwords = (f"ALTER USER root@'{host}' IDENTIFIED BY '{ROOT_PASSWORD}'" for host in hosts)
    server.sql("CREATE USER dba", "GRANT ALL ON *.* TO dba WITH GRANT OPTION", *passwords)
    return server, pki.to_pem(ca.certificate)


@pytest.fixture
def site(server_and_ca, tmp_path):
    site = Site(*server_and_ca, tmp_path)
    site.sql(
        "SET GLOBAL offline_mode = OFF, GLOBAL read_only = OFF",
        "DROP USER IF EXISTS app, reporter, mysqld_exporter@'127.0.0.1'",
        *(f"DROP DATABASE IF EXISTS {name}" for name in ("app", "my_reports", "myxreports", "kingbus_chart")),
        "SET GLOBAL partial_revokes = OFF",
    )
    return site


@pytest.mark.parametrize("partial_revokes", ["OFF", "ON"])
def test_further_account_gets_only_its_grants(site, partial_revokes):
    site.sql(f"SET GLOBAL partial_revokes = {partial_revokes}", "CREATE DATABASE myxreports")
    grants = [
        {"database": "app", "privileges": ["SELECT", "SHOW VIEW"]},
        {"database": "my_reports", "privileges": ["ALL"]},
    ]
    site.files["own"] = {"password": AWKWARD}
    site.render(
        databases=[{"name": "my_reports", "characterSet": "latin1", "collate": "latin1_bin"}],
        users=[{"name": "reporter", "existingSecret": "own", "grants": grants}],
    )
    site.run_job()
    site.sql("CREATE TABLE app.t (id INT PRIMARY KEY)", user="app", password="kingbus-app")
    reporter = {"user": "reporter", "password": AWKWARD}
    work = "SELECT * FROM app.t", "USE my_reports", "CREATE TABLE t (id INT)", "SELECT @@collation_database"
    assert site.sql(*work, **reporter) == [("latin1_bin",)]
    assert site.error("DELETE FROM app.t", **reporter) == 1142
    assert site.error("USE myxreports", **reporter) == 1044


@pytest.mark.parametrize("ending", ["\n", "\r\n"])
def test_line_ending_of_a_secret_is_not_part_of_the_password(site, ending):
    site.files["kingbus-mysql-root"] = {"password": ROOT_PASSWORD + ending}
    site.files["kingbus-app"] = {"password": f"two words {ending}"}
    site.render()
    site.run_job()
    assert site.sql("SELECT CURRENT_USER()", user="app", password="two words ") == [("app@%",)]


@pytest.mark.parametrize("on_server", ["Secret-2", "\ufeffSecret-2\r"], ids=["this chart", "an earlier chart"])
def test_root_secret_from_windows_works_whichever_chart_has_set_up_the_server(site, on_server):
    def set_password(password):
        for (host,) in site.sql("SELECT host FROM mysql.user WHERE user = 'root'"):
            site.sql(f"ALTER USER root@'{host}' IDENTIFIED BY '{password}'")

    site.files["kingbus-mysql-root"] = {"password": "\ufeffSecret-2\r\n"}
    site.render()
    set_password(on_server)
    try:
        site.run_job()
    finally:
        set_password(ROOT_PASSWORD)


def test_refused_login_fails_and_names_the_secret(site):
    site.files["mine"] = {"password": "outdated"}
    site.render(secrets={"root": "mine"})
    assert "the Secret mine" in site.run_job(exit_code=1)


@pytest.mark.parametrize("closed_by", ["read_only", "offline_mode"])
def test_job_waits_for_a_writable_source(site, closed_by):
    site.sql(f"SET GLOBAL {closed_by} = ON")
    site.render()
    command, variables = site.job()
    with subprocess.Popen(command, env=variables, stdout=subprocess.PIPE, text=True) as job:
        try:
            assert "read-only" in job.stdout.readline()
            assert site.sql("SHOW DATABASES LIKE 'app'") == []
        finally:
            site.sql(f"SET GLOBAL {closed_by} = OFF")
        assert job.wait(120) == 0


def test_job_of_a_standby_does_not_wait(site):
    site.sql("SET GLOBAL read_only = ON")
    site.render(standby={"host": "old", "username": "mover", "existingSecret": "old", "caSecret": "ca"})
    assert "nothing was created" in site.run_job()
    assert site.sql("SHOW DATABASES LIKE 'app'") == []


def test_accounts_of_the_old_source_keep_their_passwords_and_privileges(site):
    site.sql(
        f"CREATE USER root@'_%' IDENTIFIED BY '{ROOT_PASSWORD}'", "GRANT ALL ON *.* TO root@'_%' WITH GRANT OPTION"
    )
    try:
        site.sql("CREATE USER app IDENTIFIED BY 'theirs'")
        site.render(users=[{"name": "reporter", "grants": [{"database": "app", "privileges": ["SELECT"]}]}])
        site.run_job()
        site.files["kingbus-user-reporter"] = {"password": "changed"}
        site.run_job()
        assert site.error("USE app", user="app", password="theirs") == 1044
        site.sql("USE app", user="reporter", password="changed")
    finally:
        site.sql("DROP USER root@'_%'")


@pytest.mark.parametrize("is_reloaded", [False, True])
def test_job_repairs_accounts_that_a_dump_has_removed(site, is_reloaded):
    site.render(metrics={"enabled": True})
    site.run_job()
    site.sql("CREATE USER reporter", "CREATE DEFINER = app VIEW app.v AS SELECT 1")
    removed = "'app', 'mysqld_exporter', 'reporter'"
    site.sql(*(f"DELETE FROM mysql.{table} WHERE user IN ({removed})" for table in ("user", "db")))
    if is_reloaded:
        site.sql("FLUSH PRIVILEGES")
    site.run_job()
    if not is_reloaded:
        site.sql("DO 1", user="reporter")  # like the nodes' accounts, it works until the next reload
    site.sql("FLUSH PRIVILEGES")
    site.sql("CREATE TABLE app.t (id INT)", user="app", password="kingbus-app")
    site.sql("SHOW REPLICA STATUS", user="mysqld_exporter", password="kingbus-mysql-metrics")


def test_init_scripts_run_once_in_the_order_of_their_names(site):
    table = "\ufeffCREATE TABLE t (id SERIAL, note TEXT);\r\nDELIMITER //\r\nCREATE PROCEDURE p() BEGIN DO 1; END//\r\n"
    text = "{{ .Release.Name }} $(id) $HOME é 😀"
    site.files["more"] = {"2.sql.gz": gzip.compress(b"INSERT INTO t (note) VALUES ('map')")}
    site.files["hidden"] = {"3.sql": "INSERT INTO t (note) VALUES ('secret');"}
    others = {"initdbScriptsConfigMap": "more", "initdbScriptsSecret": "hidden"}
    site.render(initdbScripts={"1.sql": table, "4.sql": f"INSERT INTO t (note) VALUES ('{text}');"}, **others)
    site.run_job()
    site.render(initdbScripts={"1.sql": "DROP TABLE t;", "5.sql": "INSERT INTO t (note) VALUES ('new');"}, **others)
    assert "1.sql was edited" in site.run_job()
    assert site.sql("SELECT note FROM app.t ORDER BY id") == [("map",), ("secret",), (text,), ("new",)]


@pytest.mark.parametrize(("advice", "rows"), [("DELETE", [1, 1, 2, 3]), ("UPDATE", [1, 3])])
def test_script_that_failed_halfway_waits_for_the_printed_statement(site, advice, rows):
    def render(table):
        half = f"INSERT INTO t VALUES (1);\nINSERT INTO {table} VALUES (2);"
        site.render(initdbScripts={"1.sql": "CREATE TABLE t (n INT)", "2.sql": half, "3.sql": "INSERT t VALUES (3)"})

    render("typo")
    assert "ERROR 1146 (42S02) at line 2" in site.run_job(exit_code=NEEDS_A_PERSON)
    render("t")
    lines = site.run_job(exit_code=1).splitlines()
    assert site.sql("SELECT n FROM app.t") == [(1,)]
    site.sql(*(line for line in lines if line.strip().startswith(advice)))
    site.run_job()
    assert [n for (n,) in site.sql("SELECT n FROM app.t ORDER BY n")] == rows


def test_error_of_a_script_from_a_secret_does_not_quote_it(site):
    site.files["hidden"] = {"1.sql": "CREATE USER x IDENTIFIED 'hunter2';"}
    site.render(initdbScriptsSecret="hidden")
    output = site.run_job(exit_code=NEEDS_A_PERSON)
    assert ("ERROR 1064 (42000) at line 1" in output, "hunter2" in output) == (True, False)


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("0.sql", "SET @@SESSION.SQL_LOG_BIN= 0;\nCREATE TABLE t (n INT);"),
        ("0.sql", "CREATE TABLE t (n INT);\nUSE `mysql`;\n"),
        ("1.sql", "DO 1;"),
        ("2.sh", "true"),
        ("2.sql.gz", "DO 1;"),
    ],
)
def test_unusable_script_is_refused_before_it_changes_anything(site, name, text):
    site.files["more"] = {name: text}
    site.render(initdbScripts={"1.sql": "CREATE TABLE t (n INT)"}, initdbScriptsConfigMap="more")
    assert name in site.run_job(exit_code=NEEDS_A_PERSON)
    assert site.sql("SHOW TABLES FROM app") == []


@contextmanager
def exporter(site):
    """Run the exporter's container, and yield a function that returns the lines of its metrics."""
    (site.directory / "mysqld_exporter").symlink_to(mysqld_exporter.ensure())
    pod = find(site.objects, "StatefulSet", "kingbus-mysql")["spec"]["template"]["spec"]
    command, variables = site.container(pod, "metrics")
    port = ReservedPort()
    command = [word.replace(":3306", f":{site.server.port}") for word in command]

    def scrape():
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with direct.open(f"http://127.0.0.1:{port.number}/metrics", timeout=30) as response:
                return response.read().decode().splitlines()
        except OSError:
            return []

    with subprocess.Popen([*command, f"--web.listen-address=127.0.0.1:{port.number}"], env=variables) as process:
        try:
            yield scrape
        finally:
            process.terminate()
        assert process.wait(60) == 0


def test_exporter_reads_all_its_metrics_and_does_not_pass_a_fence(site):
    site.render(metrics={"enabled": True})
    with exporter(site) as scrape:
        wait_until(lambda: "mysql_up 0" in scrape(), 60, "the exporter to run before its account exists")
        password = f"{AWKWARD}\r\n"
        site.files["kingbus-mysql-metrics"] = {"password": password}
        site.run_job()
        (site.directory / "metrics/metrics/password").write_bytes(password.encode())
        wait_until(lambda: "mysql_up 1" in scrape(), 60, "the exporter to use the new password")
        results = [line.split()[-1] for line in scrape() if line.startswith("mysql_exporter_collector_success")]
        assert set(results) == {"1"}
        assert site.error("CREATE TABLE app.t (n INT)", user="mysqld_exporter", password=AWKWARD) == 1142
        site.sql("ALTER USER mysqld_exporter@'127.0.0.1' REQUIRE SSL")
        assert "mysql_up 1" in scrape()
        site.sql("SET GLOBAL offline_mode = ON")
        assert "mysql_up 0" in scrape()


def test_container_outlives_an_exporter_that_fails(site):
    site.render(metrics={"enabled": True, "extraArgs": ["--no-such-flag"]})
    (site.directory / "mysqld_exporter").symlink_to(mysqld_exporter.ensure())
    command, variables = site.container(
        find(site.objects, "StatefulSet", "kingbus-mysql")["spec"]["template"]["spec"], "metrics"
    )
    with subprocess.Popen(command, env=variables, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert ["no-such-flag" in process.stderr.readline() for _ in range(2)] == [True, True]
        finally:
            process.terminate()
