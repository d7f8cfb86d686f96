"""The DBA's commands as ``kubectl kingbus``, on real servers and a real node that only a fake kubectl can reach."""

import json
import os
import sys
from pathlib import Path

from click.testing import CliRunner
from support.commands import run
from support.nodes.processes import NodeProcess

from kingbus_node.cli import main
from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER
from kingbus_node.demo.waiting import wait_until

KUBECTL = """#!/bin/sh
cd "$(dirname "$0")"
forward() {{ echo "Forwarding from 127.0.0.1:$1 -> 0"; exec sleep 600; }}
case "$*" in
    *"get binlogclusters"*) cat clusters ;;
    *"get pod/mysql-"[01]" "*|*"get --namespace=shop pod/mysql-1 "*) printf mysql ;;
    *"get service/db "*) printf '{{"app":"mysql"}}' ;;
    *" exec "*) cat token localhost/ca.crt ;;
    *port-forward*" pod/mysql-0 :3306"|*port-forward*" service/db :3306") forward {source} ;;
    *port-forward*" pod/mysql-1 :3306") forward {replica} ;;
    *port-forward*" statefulset/orders :8080") forward {admin} ;;
    *) echo "not found" >&2; exit 1 ;;
esac
"""
CLUSTER = {
    "metadata": {"name": "orders", "namespace": "shop"},
    "spec": {"source": {"endpoints": [{"host": "mysql-0.mysql"}]}, "services": {"replicas": {"port": 3307}}},
    "status": {"members": [{"pod": "orders-0"}], "selector": "instance=orders"},
}


def test_servers_are_named_as_pods_know_them(pool, tmp_path: Path, monkeypatch):
    source, replica = (pool.server("mysql-8.4") for _ in range(2))
    source.sql("CREATE DATABASE shop", "CREATE TABLE shop.t (a INT PRIMARY KEY)", "INSERT INTO shop.t VALUES (1)")
    assert CliRunner().invoke(main, ["certs", "localhost", "--to", str(tmp_path)]).exit_code == 0
    contents = {"token": "s3cret", "clusters": json.dumps({"items": [CLUSTER]}), "password": REPLICATION_PASSWORD}
    for name, text in {**contents, ".my.cnf": "[client]\nuser = root\n"}.items():
        (tmp_path / name).write_text(text)
    tls = {"cert": str(tmp_path / "localhost/tls.crt"), "key": str(tmp_path / "localhost/tls.key")}
    monkeypatch.setattr(NodeProcess, "is_alive", lambda _: True)  # it would ask without TLS
    node = pool.node(source, {"admin": {"token_file": str(tmp_path / "token"), "tls": tls}}, ready=False)
    (tmp_path / "kubectl").write_text(KUBECTL.format(source=source.port, replica=replica.port, admin=node.admin_port))
    (tmp_path / "kubectl").chmod(0o755)
    path = os.pathsep.join(map(str, (tmp_path, source.binaries.binlog.parent, os.environ["PATH"])))

    def plugin(command: str, *, check: bool = True):
        program, environment = Path(sys.executable).with_name("kubectl-kingbus"), {"PATH": path, "HOME": str(tmp_path)}
        return run(program, "-n", "shop", *command.split(), cwd=tmp_path, env=os.environ | environment, check=check)

    assert "-c NAME" in plugin("source prepare mysql-0.mysql", check=False).stderr
    assert "cannot forward a port" in plugin("source prepare mysql-0.mysql:1 -c orders", check=False).stderr
    assert "On db:3306" in plugin("source prepare db -c orders --dry-run").stdout
    assert "INSTALL PLUGIN" in plugin("source install-plugin db clone --dry-run").stdout
    plugin("source prepare mysql-0.mysql --candidate mysql-1.mysql.shop.svc -c orders")
    manifest = (tmp_path / "cluster/kubernetes/binlogcluster.yaml").read_text()
    assert "host: mysql-1.mysql.shop.svc, port: 3306" in manifest
    assert "127.0.0.1" not in manifest

    wait_until(lambda: plugin("wait source --timeout 1s", check=False).returncode == 0, 120, "the node to start")
    assert "does not manage mysql-1.mysql:3306" in plugin("candidates tune mysql-1.mysql", check=False).stderr
    options = f"mysql-1.mysql --from mysql-0.mysql --user {REPLICATION_USER} --password-file password"
    script = plugin(f"replicas add {options} --method clone --dry-run").stdout
    assert "SOURCE_HOST = 'orders-replicas.shop.svc', SOURCE_PORT = 3307" in script
    assert "'mysql-0.mysql':3306" in script  # the donor of the clone
    assert "RESET PERSIST IF EXISTS `innodb_flush_log_at_trx_commit`" in script  # for INSTALL PLUGIN
    assert "127.0.0.1" not in script

    options += f" --method dump --node 127.0.0.1:{node.port}"  # in place of the Service, which does not exist here
    plugin(f"replicas add {options}")
    assert differences(source, replica) == []
