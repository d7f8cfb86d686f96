"""``kubectl kingbus``, with a real admin API behind a fake kubectl. tests/e2e uses the real kubectl."""

import base64
import json
import os
import select
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import click
import pytest
from click.testing import CliRunner
from unit.admin.fakes import FakeNode
from unit.admin.servers import serving
from unit.cli.fake_kubectl import NEW, OLD, Kubectl, cluster

from kingbus_node.cli import main
from kingbus_node.cli.kubectl.commands import UNSUPPORTED
from kingbus_node.cli.kubectl.dispatch import parser
from kingbus_node.config.schema import AdminTls
from kingbus_node.util.errors import CommandRejected


@pytest.fixture
def kubectl(tmp_path: Path) -> Iterator[Kubectl]:
    made = Kubectl(tmp_path)
    assert CliRunner().invoke(main, ["certs", "localhost", "--to", str(tmp_path)]).exit_code == 0
    (tmp_path / "token").write_text("s3cret")
    tls = AdminTls(cert=tmp_path / "localhost" / "tls.crt", key=tmp_path / "localhost" / "tls.key")
    with serving(FakeNode(), token_file=tmp_path / "token", commands=made.node, tls=tls) as server:
        (tmp_path / "port").write_text(str(server.address.port))
        yield made


def test_command_uses_the_only_cluster_and_passes_kubectl_options(kubectl: Kubectl) -> None:
    done = kubectl.run("leader", "transfer", "-n", "shop", "orders-1", "-ojson", "--context=home")
    assert (done.returncode, done.stderr) == (0, "")
    assert json.loads(done.stdout) == {"leader": "orders-1"}
    get, *others = kubectl.calls()
    assert get == "--namespace=shop --context=home get binlogclusters -o json"
    assert all(call.startswith("--namespace=shop --context=home ") for call in others)
    assert all(" statefulset/orders " in call for call in others if "whoami" not in call)


def test_pod_option_selects_a_named_pod_or_the_leader(kubectl: Kubectl) -> None:
    assert kubectl.run("status", "--pod", "orders-1").returncode == 0
    assert kubectl.reached() == ["orders-1"]
    assert kubectl.run("status", "--pod", "leader").returncode == 0
    assert kubectl.reached() == ["orders-2"]


@pytest.mark.parametrize(
    ("words", "order"),
    [
        ("-f", "--selector=instance=orders --prefix --ignore-errors --max-log-requests=9 --container=kingbus -f"),
        ("--previous --pod orders-1", "orders-1 --container=kingbus --previous"),
        ("--pod leader", "orders-2 --container=kingbus"),
    ],
)
def test_logs_selects_all_pods_or_one(kubectl: Kubectl, words: str, order: str) -> None:
    assert kubectl.run("logs", *words.split()).returncode == 0
    assert kubectl.calls()[-1] == f"logs {order}"


def test_verify_starts_at_the_first_pod_and_stops_on_failure(kubectl: Kubectl) -> None:
    done = kubectl.run("verify")  # this node has no log
    assert (done.returncode, kubectl.reached()) == (1, ["orders-0"])
    assert done.stderr.startswith("orders-0:\n")


def test_cluster_must_be_named_if_there_are_several(kubectl: Kubectl) -> None:
    kubectl.set_clusters(cluster("orders"), cluster("bills"))
    done = kubectl.run("leader", "transfer")
    assert (done.returncode, kubectl.reached()) == (1, [])
    assert "-c and one of: orders, bills" in done.stderr
    assert kubectl.run("leader", "transfer", "-c", "bills").returncode == 0
    assert kubectl.reached() == ["statefulset/bills"]
    assert "no BinlogCluster trips here" in kubectl.run("status", "-c", "trips").stderr


def test_health_is_taken_from_the_resource_if_no_pod_is_reachable(kubectl: Kubectl) -> None:
    (kubectl.directory / "token").unlink()  # makes the `kubectl exec` that reads it fail
    done = kubectl.run("status")
    assert (done.returncode, done.stdout) == (1, "")
    assert "\nDegraded: no room\n`kubectl describe blc,pod`" in done.stderr


def test_nodes_are_told_the_kubernetes_user(kubectl: Kubectl, caplog, monkeypatch) -> None:
    monkeypatch.delenv("KINGBUS_USER", raising=False)
    caplog.set_level("INFO", "kingbus.audit")
    (kubectl.directory / "user").write_text(json.dumps({"status": {"userInfo": {"username": "oidc:dba"}}}))
    assert kubectl.run("leader", "transfer").returncode == 0
    assert [record.user for record in caplog.records if record.name == "kingbus.audit"] == ["oidc:dba"]


@pytest.mark.parametrize("options", [(), ("--pod", "orders-1")])
def test_user_who_may_not_exec_gets_the_token_from_the_secret(kubectl: Kubectl, options) -> None:
    files = {"token": "token", "ca.crt": "localhost/ca.crt"}
    data = {key: base64.b64encode((kubectl.directory / file).read_bytes()).decode() for key, file in files.items()}
    (kubectl.directory / "secret").write_text(json.dumps({"data": data}))
    (kubectl.directory / "forbidden").touch()
    (kubectl.directory / "localhost/ca.crt").unlink()  # makes `kubectl exec` fail
    done = kubectl.run("status", *options)
    assert (done.returncode, done.stderr) == (0, "")


def test_source_switch_updates_the_spec(kubectl: Kubectl) -> None:
    assert kubectl.run("source", "switch", "db2:3307", "--force").returncode == 0
    assert kubectl.node.calls[0] == ("switch", {"endpoints": ["db2:3307"]}, True, False, False)
    assert kubectl.patches() == [{"paused": True, "source": NEW}, {"paused": False}]


def test_source_switch_among_managed_servers_leaves_the_spec_as_in_git(kubectl: Kubectl) -> None:
    failover = {"mode": "Automatic", "candidates": NEW["endpoints"], "revision": 1}
    kubectl.set_clusters(cluster("orders") | {"spec": {"source": OLD | {"failover": failover}}})
    assert kubectl.run("source", "switch", "db2:3307").returncode == 0
    assert (kubectl.node.calls[0][:2], kubectl.patches()) == (("switch", {"endpoints": ["db2:3307"]}), [])


def test_refused_source_switch_restores_the_spec(kubectl: Kubectl) -> None:
    kubectl.node.refusal = CommandRejected("it lacks transactions")
    done = kubectl.run("source", "switch", "db2:3307")
    assert (done.returncode, "it lacks transactions" in done.stderr) == (1, True)
    assert kubectl.patches() == [{"paused": True, "source": NEW}, {"paused": False, "source": OLD}]


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        ("certs db1", "`kingbus certs`"),
        ("members add orders-3:7401", "`kubectl edit blc`"),
        ("config apply", "`kubectl edit blc`"),
        ("source switch db2", "HOST:PORT"),
        ("source switch db2:3306 --user=me", "spec.source"),
    ],
)
def test_commands_unsuitable_for_a_binlogcluster_are_refused(kubectl: Kubectl, words: str, advice: str) -> None:
    done = kubectl.run(*words.split())
    assert (done.returncode, kubectl.reached()) == (1, [])
    assert advice in done.stderr


@pytest.mark.parametrize(
    ("words", "file", "reason"),
    [
        ("mysql-1.mysql", "forbidden", "you may not create jobs"),
        ("mysql-1.mysql", "", "the pods run an earlier release of Kingbus"),
        ("127.0.0.1:1", "", "a pod cannot reach 127.0.0.1:1"),
    ],
)
def test_long_command_runs_locally_if_it_cannot_be_a_job(kubectl: Kubectl, words: str, file: str, reason: str) -> None:
    pod = {"containers": [{"name": "kingbus", "image": "kingbus"}]}
    (kubectl.directory / "statefulset").write_text(json.dumps({"spec": {"template": {"spec": pod}}}))
    (kubectl.directory / (file or "allowed")).touch()
    (login := kubectl.directory / "my.cnf").write_text("[client]\nuser=dba\n")
    done = kubectl.run("replicas", "verify", *words.split(), f"--defaults-file={login}")
    notes = [line for line in done.stderr.splitlines() if line.startswith("Running")]
    assert notes == [f"Running on this machine, because {reason}."]
    assert done.returncode == 3, done.stderr  # the command's own code: this node has no source to compare with
    assert not [call for call in kubectl.calls() if call.startswith("create")]


def test_status_check_exits_with_the_code_of_the_health(kubectl: Kubectl) -> None:
    (wrong := kubectl.directory / "wrong").write_text("another token")
    assert kubectl.run("status", "--check", f"--token-file={wrong}").returncode == 3


def test_backup_list_runs_in_a_pod(kubectl: Kubectl) -> None:
    assert kubectl.run("backup", "list", "-ojson").returncode == 0
    command = "env KINGBUS_PLUGIN_OPTIONS= kingbus backup list -ojson --config=/etc/kingbus/config/kingbus.yaml"
    assert kubectl.calls()[-1] == f"exec statefulset/orders --container=kingbus -- {command}"


def test_hook_is_printed_before_there_is_a_cluster(kubectl: Kubectl) -> None:
    done = kubectl.run("source", "drain", "--print=kubernetes")
    assert (done.returncode, "preStop" in done.stdout, kubectl.calls()) == (0, True, [])


def test_missing_kubectl_is_reported(kubectl: Kubectl) -> None:
    (kubectl.directory / "kubectl").unlink()
    assert "expected kubectl in PATH" in kubectl.run("status").stderr


def test_kubectl_completes_commands(kubectl: Kubectl) -> None:
    def offered(*words: str) -> list[str]:
        lines = kubectl.run(*words, program="kubectl_complete-kingbus").stdout.splitlines()
        assert lines.pop() == ":4"
        return [line.partition("\t")[0] for line in lines]

    assert offered("-n", "shop", "l") == ["leader", "logs"]
    assert offered("leader", "t") == ["transfer"]


def test_failover_alias_runs_where_the_source_command_does(kubectl: Kubectl) -> None:
    def outcome(group: str) -> tuple[int, str, str]:
        done = kubectl.run(group, "-n", "shop", "rejoin", "db1:3307", "--rewind", "--save-dir=.", "--manifest")
        return done.returncode, done.stdout, done.stderr

    expected = outcome("source")
    assert "--save-dir" in expected[2], "the plugin has tried to make it a Job"
    assert outcome("failover") == expected


def commands(command: click.Command, path: str = "") -> Iterator[tuple[str, click.Command]]:
    yield path.strip(), command
    context = click.Context(command)
    for name in command.list_commands(context) if isinstance(command, click.Group) else ():
        yield from commands(command.get_command(context, name), f"{path} {name}")


def test_plugin_options_and_unsupported_list_match_the_cli() -> None:
    there = dict(commands(main))
    assert UNSUPPORTED.keys() <= there.keys()
    ours = {name for action in parser()._actions for name in action.option_strings}
    for path, command in there.items():
        if path not in UNSUPPORTED:
            assert ours.isdisjoint(name for one in command.params for name in one.opts), path


def test_port_forward_ends_with_a_killed_plugin(tmp_path: Path) -> None:
    os.mkfifo(held := tmp_path / "held")
    script = "import sys, time; from kingbus_node.cli.kubectl.port_forward import start_forward as start; "
    script += "forward = start(['sh', '-c', 'exec sleep 600 >\"$0\"', sys.argv[1]]); time.sleep(600)"
    with subprocess.Popen([sys.executable, "-c", script, held]) as plugin, held.open() as pipe:
        plugin.kill()
        assert select.select([pipe], [], [], 60)[0], "the forward still runs"
