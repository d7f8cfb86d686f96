"""deploy/example is valid, and has what Kingbus's own commands would give its servers. tests/e2e runs it."""

import os

import yaml
from click.testing import CliRunner
from support.commands import run
from support.kube.api import Namespace
from support.kube.shell import KubeShell
from support.paths import ROOT
from support.servers.stock import StockServer

from kingbus_node.cli import main
from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.servers.replication import executed_gtids

EXAMPLE = ROOT / "deploy/example"
ODD = r"it's \' $(a) `b` & \n"


def test_example_is_accepted_under_the_restricted_standard(namespace: Namespace, tmp_path) -> None:
    shell = KubeShell(namespace.plane, tmp_path, namespace.name)
    shell.run(f"kubectl label namespace {namespace.name} pod-security.kubernetes.io/warn=restricted")
    assert "binlogcluster.kingbus.io/orders created" in shell.run(
        "kubectl apply --warnings-as-errors -k deploy/example"
    )
    assert "kingbus-drain" in shell.run("kubectl get statefulset mysql -o jsonpath={..preStop}")
    shell.run("kubectl delete -k deploy/example")
    shell.run("kubectl apply --warnings-as-errors --dry-run=server -f deploy/example/store.yaml")


def test_example_has_the_current_drain_hook() -> None:
    printed = CliRunner().invoke(main, ["source", "drain", "--print", "kubernetes"]).stdout
    assert yaml.safe_load((EXAMPLE / "drain.yaml").read_text())["spec"] == yaml.safe_load(printed)["spec"]


def test_prepare_finds_nothing_to_change_on_the_example_servers(pool, tmp_path) -> None:
    _, pods = yaml.safe_load_all((EXAMPLE / "mysql.yaml").read_text())
    (container,) = pods["spec"]["template"]["spec"]["containers"]

    class ExampleServer(StockServer):
        def _arguments(self) -> list[str]:
            return super()._arguments() + [one for one in container["args"] if not one.startswith("--pid-file")]

    binaries = ensure("mysql-9.7")  # like the example's image, and unlike the tests' 8.4.2, it is safe with workers
    client = f'mysql() {{ {binaries.server.with_name("mysql")} --no-defaults -h127.0.0.1 -P"$PORT" "$@"; }}\n'
    source, candidate = servers = [pool.add(ExampleServer(binaries, tmp_path / name)) for name in ("db1", "db2")]
    for server in servers:
        variables = {"PORT": str(server.port), "MYSQL_ROOT_PASSWORD": "", "SOURCE_PASSWORD": "s", "ADMIN_PASSWORD": ODD}
        run("bash", "-euc", client + (EXAMPLE / "prepare.sh").read_text(), env=os.environ | variables)
        assert (server.value("SELECT @@super_read_only"), str(executed_gtids(server))) == (1, "")
    source.sql("SET GLOBAL read_only = OFF")  # as the cluster does
    for name, text in (("my.cnf", "[client]\nuser = root\n"), ("source.password", "s"), ("admin.password", ODD)):
        (tmp_path / name).write_text(text)

    command = ["source", "prepare", f"127.0.0.1:{source.port}", f"--candidate=127.0.0.1:{candidate.port}", "--dry-run"]
    files = [f"--defaults-file={tmp_path}/my.cnf", f"--to={tmp_path}"]
    result = CliRunner().invoke(main, [*command, "--failover=automatic", "--rejoin=rewind", *files])

    assert result.exit_code == 0, result.output
    assert [line for line in result.stdout.splitlines() if not line.startswith("--")] == []
