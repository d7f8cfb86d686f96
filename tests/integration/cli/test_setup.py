"""The files and commands that `kingbus setup` produces create a working cluster when followed literally.

Also runs the manual's configurations of Prometheus and of HAProxy, which lets a replica survive the loss of its node.
"""

import json
import re
import socket
from dataclasses import replace
from ipaddress import IPv4Address
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner, Result
from support.manual.documents import blocks
from support.manual.scraping import assert_prometheus_scrapes
from support.manual.shell import MACHINES, Shell
from support.testbeds.fixtures import Pool
from support.tools import haproxy

from kingbus_node.binlog.constants import Flavor
from kingbus_node.cli import main
from kingbus_node.demo.servers.replication import Upstream, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.cluster_files.files import known_hosts
from kingbus_node.jobs.cluster_files.setup.hosts import SharedSettings, write

COMMON = SharedSettings(
    3306,
    {
        "raft": {"insecure": True},
        "serve": {},
        "admin": {"token_file": "token"},
        "source": {"endpoints": ["db:3306"], "user": "kingbus"},
    },
    {},
)


@pytest.mark.exec_nodes  # it pauses a node by the process id that the shell knows
def test_setup_creates_cluster_and_haproxy_replica_survives_node_loss(shell: Shell, pool: Pool) -> None:
    hosts = [f"{shell.network}{number}" for number in (1, 2, 3)]
    zones = f"--zone east={hosts[0]},{hosts[1]} --zone west={hosts[2]}"
    output = shell.run(f"kingbus setup {' '.join(hosts)} {zones} {shell.create_account()}")
    started = shell.run(MACHINES + output.partition("start the nodes:\n\n")[2])
    assert re.findall(r"^Cluster +(\w+):", started, re.MULTILINE) == ["Healthy"]
    first = shell.directory / "cluster" / hosts[0]
    shell.use_files(f"{first}/token", f"{first}/peer/ca.crt")
    shell.wait_voters(3)
    assert shell.status()["placement"]["critical_zones"] == ["east"]
    shell.run(f"kingbus setup {' '.join(hosts)} --zone north={hosts[1]}")
    shell.run(MACHINES + "kingbus config apply --to cluster")
    assert shell.status()["placement"]["survives"] == "zone"
    script = (shell.directory / "cluster/install.sh").read_text()
    assert (shell.directory / "machines" / hosts[0] / "etc/kingbus/source.password").stat().st_mode & 0o777 == 0o640
    assert_prometheus_scrapes(shell)

    (text,) = blocks("docs/tasks/keep-replicas-connected.md", "### HAProxy", "haproxy")
    text = re.sub(r"node-(\d)\.example", rf"{shell.network}\1", text).replace("127.0.0.1", f"{shell.network}9")
    (shell.directory / "haproxy.cfg").write_text(text.replace("/etc/haproxy/kingbus.crt", f"{first}/peer/ca.crt"))
    replica = pool.server("mysql-8.4")
    password = (first / "repl.password").read_text()
    assert re.search(rf"{password}|reads-the-source", output + script) is None
    with haproxy.running(shell.directory / "haproxy.cfg"):
        replicate(replica, Upstream(3307, password=password, host=f"{shell.network}9"), options=", SOURCE_SSL = 1")
        shell.source.sql("CREATE DATABASE w", "CREATE TABLE w.t (a INT PRIMARY KEY)", "INSERT INTO w.t VALUES (1)")
        wait_caught_up(shell.source, replica)
        lost = wait_until(lambda: reads_from(shell), 120, "the cluster to know where the replica is")
        # Freeze the node, as in a power loss: its connections stay open, and the replica alone would wait for a minute.
        shell.run(f"pid=$(cat machines/{lost}/pid); kill -STOP $pid $(pgrep -P $pid)")
        shell.source.sql("INSERT INTO w.t VALUES (2)")
        wait_caught_up(shell.source, replica, 50)


def test_commands_for_one_machine_end_on_a_healthy_cluster(shell: Shell) -> None:
    hosts = [f"{shell.network}{number}" for number in (1, 2, 3)]
    source = shell.create_account()
    printed = shell.run(f"kingbus setup {' '.join(hosts)} --to 'my cluster' {source}")
    output = shell.run(printed.partition("To try the cluster here, run:\n\n")[2].partition("\n\n")[0])
    assert re.findall(r"^Cluster +(\w+):", output, re.MULTILINE) == ["Healthy"]
    directory = shell.directory / "my cluster"
    assert sorted(directory.glob("*/*/log")) == [directory / host / "data/log" for host in hosts]

    shell.run(f"kingbus setup {shell.network}4 --to 'my cluster'")
    assert (directory / f"{shell.network}4/token").is_file()
    assert not (directory / f"{shell.network}4/data").exists()


def reads_from(shell: Shell) -> str:
    """Return the name of the node that serves the replica."""
    replicas = shell.status().get("replicas")
    return str(replicas[0]["node"]) if isinstance(replicas, list) and replicas else ""


def test_ipv6_only_host_listens_on_ipv6(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    found = [(socket.AF_INET6, socket.SOCK_STREAM, 6, "", ("fd00::9", 0, 0, 0))]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)
    write(tmp_path, ["six.example"], COMMON)
    written = yaml.safe_load((tmp_path / "six.example/kingbus.yaml").read_text())
    listens = [written[section]["listen"] for section in ("raft", "serve", "admin")]
    assert listens == ["[::]:7401", "[::]:3306", "[::]:8080"]


def test_setup_can_be_rerun_after_write_failure(tmp_path: Path) -> None:
    """A file in the place of a directory stands in for failures such as a full disk."""
    with pytest.raises((FileExistsError, NotADirectoryError)):
        write(tmp_path, ["127.0.0.1", "127.0.0.2"], replace(COMMON, files={"a": b"", "a/b": b""}))
    write(tmp_path, ["127.0.0.1", "127.0.0.2"], COMMON)
    assert known_hosts(tmp_path) == ["127.0.0.1", "127.0.0.2"]


@pytest.mark.long(but="mysql")
def test_setup_rejects_bad_input_and_extends_existing_cluster(pool: Pool, flavor: Flavor, tmp_path: Path) -> None:
    source = pool.server({Flavor.MYSQL: "mysql-8.4", Flavor.MARIADB: "mariadb-10.11"}[flavor])
    source.sql("CREATE USER kingbus IDENTIFIED BY 'secret'", "GRANT REPLICATION SLAVE ON *.* TO kingbus")
    directory = tmp_path / "cluster"

    def setup(*hosts: str, password: str = "secret", more: str = "") -> Result:
        arguments = ["setup", *hosts, "--to", str(directory), "--source", f"127.0.0.1:{source.port}", *more.split()]
        return CliRunner().invoke(main, arguments, input=f"kingbus\n{password}\n")

    network = f"127.{source.port >> 8}.{source.port & 255}."
    refusals = {
        "Run on the source: GRANT REPLICATION SLAVE, REPLICATION CLIENT": setup(f"{network}1"),
        "Access denied for user 'kingbus'": setup(f"{network}1", password="wrong"),
        "expected one host or three": setup("a", "b"),
        "for IPv6, use a host name": setup("fd00::9"),
        "are the same machine": setup(f"{network}1", str(int(IPv4Address(f"{network}1"))), "a"),
        f"{network}1 is a loopback address": setup(f"{network}1", "203.0.113.77", "203.0.113.78"),
        f"its port {source.port} is already in use": setup(socket.gethostname(), more=f"--port {source.port}"),
    }
    for why, refused in refusals.items():
        assert refused.exit_code == 1
        assert why in refused.output
    assert not directory.exists()

    source.sql("GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO kingbus")
    denied = setup(f"{network}1", password="wrong\n\nwrong\n\nwrong\n\nsecret")
    assert denied.output.count("Access denied for user 'kingbus'") == 3
    assert not directory.exists()
    done = setup(f"{network}1", password="wrong\n\nsecret")  # the empty answer keeps the user name
    assert done.exit_code == 0, done.output
    shared = directory / "kingbus.yaml"
    changed = shared.read_text().replace("token_file: ", "token_file: /etc/kingbus/")  # a path that does not exist here
    shared.write_text(changed + "storage:\n  retention: {max_age: 90d}\n")
    again = setup(str(int(IPv4Address(f"{network}1"))))
    assert f"{network}1 and" in again.output
    assert "are the same machine" in again.output
    no_host = CliRunner().invoke(main, ["setup", "--to", str(directory)], input=",\n")
    assert "expected the hosts to add or to reinstall" in no_host.output
    later = setup(f"{network}2", f"{network}3")  # extends the same cluster, without prompts
    script = directory / "update.sh"
    assert f"\n{script}\n" in later.output
    assert f"kingbus members add {network}2:7401 {network}3:7401" in script.read_text()
    assert "kingbus init" not in script.read_text()
    admin = ",".join(f"https://{network}{number}:8080" for number in (1, 2, 3))
    assert f"export KINGBUS_ADMIN={admin}\n" in (directory / "env").read_text()
    before = (directory / f"{network}2/kingbus.yaml").read_bytes()
    assert setup(f"{network}2").exit_code == 0  # a replacement machine with the same name
    assert f"--start {network}2 --overwrite " in script.read_text()
    assert "kingbus members add" not in script.read_text()
    assert "kingbus init" in (directory / "install.sh").read_text()
    assert (directory / f"{network}2/kingbus.yaml").read_bytes() == before
    assert "kingbus source switch HOST:PORT" in setup("192.0.2.1").output  # the source is at 127.0.0.1
    texts = [(directory / f"{network}{number}/kingbus.yaml").read_text() for number in (1, 2)]
    assert texts[0].replace(f"{network}1", f"{network}2") == texts[1]
    assert yaml.safe_load(shared.read_text())["source"].get("public_key_file") == (
        "source.pem" if flavor is Flavor.MYSQL else None
    )
    assert {path.read_text() for path in directory.glob("*/token")} == {(directory / "token").read_text()}
    assert {path.stat().st_mode & 0o777 for path in directory.glob("*/**/*") if path.is_file()} == {0o600}
    assert (directory / ".gitignore").read_text() == "*\n"
    assert "secret" not in done.output + later.output

    assert setup(f"{network}2").exit_code == 0
    result = json.loads(setup(f"{network}4", more="-o json").stdout)
    assert (result["hosts"], result["added"], result["script"]) == ([f"{network}4"], True, str(script))
    assert not any(path.is_symlink() for path in directory.rglob("*"))
    assert ["90d" in path.read_text() for path in directory.glob("*/kingbus.yaml")] == [True] * 4
