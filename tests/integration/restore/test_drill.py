"""The script of deploy/restore/drill.yaml, outside Kubernetes, on a server with the manifest's options."""

import shlex

import pytest
import yaml
from support.commands import KINGBUS, run
from support.jobs.adding_replicas import address, supervised
from support.jobs.restoring_into import ArchivedSource
from support.paths import ROOT


@pytest.mark.parametrize(
    ("method", "is_sound"),
    [("dump", True), *(pytest.param(*case, marks=pytest.mark.long) for case in [("dump", False), ("clone", True)])],
)
@pytest.mark.long
def test_drill_runs_its_query_only_after_a_verification(pool, tmp_path, method, is_sound):
    cron = yaml.safe_load((ROOT / "deploy/restore/drill.yaml").read_text())
    pod = cron["spec"]["jobTemplate"]["spec"]["template"]["spec"]
    (_tools, database), (drill,) = pod["initContainers"], pod["containers"]
    history = ArchivedSource(pool, "mysql-8.4", {"plugin-load-add": "mysql_clone.so"})
    source = history.source
    source.sql("CREATE DATABASE shop", "CREATE TABLE shop.orders (id SERIAL)", "INSERT INTO shop.orders VALUES ()")
    if method == "clone":
        source.sql("CREATE USER dba IDENTIFIED BY 'secret'", "GRANT ALL ON *.* TO dba WITH GRANT OPTION")
        history.login.write_text("[client]\nuser=dba\npassword=secret\n")
    files = ["--config", history.config, "--defaults-file", history.login]
    run(*KINGBUS, "backup", "create", *files, "--from", address(source), "--method", method)
    source.sql(f"SET sql_log_bin = {int(is_sound)}", "INSERT INTO shop.orders VALUES ()")
    source.sql("INSERT INTO shop.orders VALUES ()")
    history.back_up()
    history.archive()
    server = pool.new_server("mysql-8.4", dict(option[2:].split("=") for option in database["args"][1:]))
    server.environment = {item["name"]: item["value"] for item in database["env"]}
    *shell, script = drill["command"]
    for old, new in {"3306": server.port, "/tmp/": f"{tmp_path}/", "/etc/kingbus/config": history.directory}.items():
        script = script.replace(old, str(new))
    script = script.replace("/etc/kingbus/restore", str(history.directory if method == "clone" else tmp_path / "none"))
    script = f'kingbus() {{ {shlex.join(KINGBUS)} "$@"; }}\n{script}'
    with supervised(server.start()):
        done = run(*shell, script, env={**history.environment, "QUERY": drill["env"][0]["value"]}, check=False)
    assert (done.returncode, done.stdout) == ((0, "COUNT(*)\n3\n") if is_sound else (1, "")), done.stderr
    assert ("Verified backup" if is_sound else "shop.orders has 2 rows instead of 3") in done.stderr
