"""Real nodes run with the configuration, environment, certificates and Secrets that the operator generates.

No Kubernetes is needed: the volumes are written to directories, and local addresses replace the pod names (the
certificates also cover `localhost`). The tests query the nodes with the operator's client, update Secrets and
certificates, and run the preStop hook.
"""

import asyncio
import base64
import json
import os
import ssl
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import ExitStack, closing
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pymysql
import pytest
from pymysql.connections import Connection
from pymysql.cursors import Cursor
from support.commands import run
from support.manifests import Object, containers, find, mapping, mappings, pod_spec
from support.servers.account import credentials
from support.testbeds.fixtures import Pool

from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.replication import Upstream, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_operator.api.types import Cluster
from kingbus_operator.build.certificates import LEAF_LIFE, host_names, renew
from kingbus_operator.build.common import CONFIG_DIR, DATA_DIR, Certificates, Inputs, Names
from kingbus_operator.build.objects import objects
from kingbus_operator.kube.nodes import HttpNodes, NodeError, Target
from kingbus_operator.planning.observed import NodeView

NAMES = Names("orders", "shop")
PODS = [NAMES.pod(ordinal) for ordinal in range(3)]
TOKEN = "token-of-the-test"
CLUSTER = "cluster-of-the-test"


def certificates(present: Certificates | None, now: datetime) -> Certificates:
    return renew(present, "orders", host_names(NAMES, "cluster.local"), now)


@dataclass(slots=True)
class Deployed:
    """Three pods without Kubernetes, each with a directory, an environment and a process."""

    directory: Path
    certificates: Certificates
    source: Server
    mysql: Mapping[str, ReservedPort]
    raft: Mapping[str, ReservedPort]
    admin: Mapping[str, ReservedPort]
    objects: list[Object]
    processes: dict[str, subprocess.Popen[bytes]]
    manual_init: subprocess.CompletedProcess[str] | None = None
    """The result of a manual `kingbus init` in a pod, run before the operator's bootstrap."""

    def mount(self, volume: str, files: Mapping[str, str]) -> None:
        """Replace a volume's files, as the kubelet does when a Secret changes."""
        target = self.directory / volume
        target.mkdir(exist_ok=True)
        for name, text in files.items():
            partial = target / f"..{name}"
            partial.write_text(text)
            partial.replace(target / name)
        for gone in [path for path in target.iterdir() if path.name not in files]:
            gone.unlink()

    def environment(self, pod: str) -> dict[str, str]:
        """Return the container's environment, with local paths and addresses."""
        (container,) = containers(pod_spec(find(self.objects, "StatefulSet", "orders")))
        fields = {"metadata.name": pod, "metadata.namespace": NAMES.namespace}
        result = {name: value for name, value in os.environ.items() if not name.startswith("KINGBUS_")}
        for item in mappings(container["env"]):
            if "value" in item:
                value = str(item["value"]).replace("$(POD_NAME)", pod)
            else:
                value = fields[str(mapping(mapping(mapping(item["valueFrom"])["fieldRef"]))["fieldPath"])]
            result[str(item["name"])] = value.replace(CONFIG_DIR, str(self.directory))
        return result | {
            "KINGBUS_NODE__DATA_DIR": str(self.directory / pod),
            "KINGBUS_RAFT__LISTEN": f"127.0.0.1:{self.raft[pod].number}",
            "KINGBUS_RAFT__ADVERTISE": f"localhost:{self.raft[pod].number}",
            "KINGBUS_SERVE__LISTEN": f"127.0.0.1:{self.mysql[pod].number}",
            "KINGBUS_ADMIN__LISTEN": f"127.0.0.1:{self.admin[pod].number}",
            "KINGBUS_STORAGE__MIN_FREE_BYTES": "0",
            # No leader change except by transfer, even on a busy machine.
            "KINGBUS_RAFT__ELECTION_TIMEOUT": "4s",
            "KINGBUS_ADMIN": f"https://localhost:{self.admin[pod].number}",
        }

    def command(self, *command: str, pod: str) -> subprocess.CompletedProcess[str]:
        """Run a command as `kubectl exec` or a hook would."""
        return run(sys.executable, *command, env=self.environment(pod), check=False)

    def call[T](self, work: Callable[[HttpNodes, Target], Awaitable[T]], pod: str, token: str = TOKEN) -> T:
        """Call the node with the operator's client, which verifies the certificate against the pod's name."""
        ca = self.certificates.tls_secret["ca.crt"]
        target = Target("127.0.0.1", NAMES.host(pod), ca, token, self.admin[pod].number)

        async def main() -> T:
            async with HttpNodes() as nodes:
                return await work(nodes, target)

        return asyncio.run(main())

    def poll(self, pod: str) -> NodeView:
        return self.call(lambda nodes, target: nodes.poll(target), pod)

    def leader(self) -> str | None:
        """Return the pod that reports itself as the leader, if any."""
        for pod in PODS:
            try:
                if self.poll(pod).role == "leader":
                    return pod
            except NodeError:
                continue
        return None

    def wait_leader(self) -> str:
        return wait_until(self.leader, 90, "a leader", interval=0.1, found=self.logs)

    def bootstrap(self) -> None:
        """Bootstrap the cluster on the first pod and add the others, as the operator does."""
        what = "all nodes to have empty disks"
        wait_until(lambda: all(_reports(self, pod, "empty") for pod in PODS), 90, what, interval=0.1, found=self.logs)
        first, *others = PODS
        self.manual_init = self.command("-m", "kingbus_node.cli", "init", pod=others[0])
        incarnation = self.poll(first).incarnation
        for _ in range(2):  # an operator that restarts in between repeats the request
            self.call(lambda nodes, target: nodes.init(target, CLUSTER, incarnation, len(PODS)), first)
        assert self.wait_leader() == first
        for pod in others:
            address = f"localhost:{self.raft[pod].number}"
            self.call(lambda nodes, target, pod=pod, at=address: nodes.add_member(target, pod, at), first)  # type: ignore[misc]
        what = "all pods to be ready"
        wait_until(lambda: all(_reports(self, pod, "ready") for pod in PODS), 180, what, interval=0.1, found=self.logs)

    def log_in(self, pod: str, user: str, password: str) -> Connection[Cursor]:
        """Connect as a replica would: over TLS, trusting only the cluster's CA."""
        return pymysql.connect(
            host="localhost", port=self.mysql[pod].number, user=user, password=password,
            ssl_ca=str(self.directory / "tls" / "ca.crt"), ssl_verify_cert=True, ssl_verify_identity=True,
            connect_timeout=20, read_timeout=20,
        )  # fmt: skip

    def certificate(self, port: ReservedPort) -> str:
        """Return the admin API's current certificate as PEM."""
        return ssl.get_server_certificate(("127.0.0.1", port.number))

    def logs(self) -> str:
        return "\n".join((self.directory / f"{pod}.log").read_text()[-3000:] for pod in PODS)


def _data(secret: Object) -> dict[str, str]:
    return {key: base64.b64decode(str(value)).decode() for key, value in mapping(secret["data"]).items()}


@pytest.fixture(scope="module")
def deployed(module_pool: Pool, module_directory) -> Iterator[Deployed]:
    directory = module_directory("pods")
    source = module_pool.server("mysql-8.4")
    body: Object = {
        "metadata": {"namespace": NAMES.namespace, "name": NAMES.cluster, "uid": "u"},
        "spec": {
            "source": {
                "endpoints": [{"host": "127.0.0.1", "port": source.port}],
                "credentialsSecretRef": {"name": "orders-source"},
            },
            "access": {"usersSecretRef": {"name": "orders-replicas"}},
            "storage": {"size": "10Gi"},
        },
    }
    own = certificates(None, datetime.now(UTC))
    made = objects(Inputs(Cluster.parse(body), "kingbus", 3, own, TOKEN, source_key=True, read_token="reads-only"))
    mysql, raft, admin = ({pod: ReservedPort() for pod in PODS} for _ in range(3))
    deployed = Deployed(directory, own, source, mysql, raft, admin, made, {})
    text = str(mapping(find(made, "ConfigMap", "orders-config")["data"])["kingbus.yaml"])
    assert DATA_DIR in text
    deployed.mount("config", {"kingbus.yaml": text.replace(CONFIG_DIR, str(directory))})
    deployed.mount("tls", _data(find(made, "Secret", "orders-tls")))
    deployed.mount("admin", _data(find(made, "Secret", "orders-admin")))
    deployed.mount("source", credentials(source))
    deployed.mount("users", {"reader": "reading"})
    (container,) = containers(pod_spec(find(made, "StatefulSet", "orders")))
    volumes = {str(mount["mountPath"]) for mount in mappings(container["volumeMounts"])}
    assert volumes == {
        DATA_DIR,
        "/tmp",
        *(f"{CONFIG_DIR}/{name}" for name in ("config", "tls", "admin", "source", "users")),
    }
    arguments = [argument.replace(CONFIG_DIR, str(directory)) for argument in _strings(container["args"])]
    with ExitStack() as stack:
        for pod in PODS:
            log = stack.enter_context((directory / f"{pod}.log").open("wb"))
            process = subprocess.Popen(
                [sys.executable, "-m", "kingbus_node.cli", *arguments],
                env=deployed.environment(pod), stdin=subprocess.DEVNULL, stdout=log, stderr=log,
            )  # fmt: skip
            stack.callback(process.wait)
            stack.callback(process.kill)
            deployed.processes[pod] = process
        deployed.bootstrap()
        yield deployed


def _strings(value: object) -> list[str]:
    assert isinstance(value, list)
    return [str(item) for item in value]


def _or_none[T](ask: Callable[[], T]) -> T | None:
    """Return the node's response, or None if the request fails."""
    try:
        return ask()
    except NodeError:
        return None


def _reports(deployed: Deployed, pod: str, what: str) -> bool:
    """Return whether the node responds and reports the flag `what`: `ready` or `empty`."""
    assert deployed.processes[pod].poll() is None, deployed.logs()
    view = _or_none(lambda: deployed.poll(pod))
    return view is not None and bool(getattr(view, what))


def test_all_nodes_belong_to_the_bootstrapped_cluster(deployed: Deployed) -> None:
    views = [deployed.poll(pod) for pod in PODS]
    assert {view.cluster for view in views} == {CLUSTER}
    assert len({view.incarnation for view in views}) == 3
    assert [view.awaited_voters for view in views] == [0, 0, 0]
    with pytest.raises(NodeError, match="was replaced"):
        deployed.call(lambda nodes, target: nodes.init(target, CLUSTER, "4711", 3), PODS[0])
    with pytest.raises(NodeError, match="already belongs to a running cluster"):
        deployed.call(lambda nodes, target: nodes.init(target, "another", views[0].incarnation, 3), PODS[0])


def test_node_finds_the_read_token_that_no_setting_names(deployed: Deployed) -> None:
    """An earlier image would refuse the setting, and a change of the pod would restart it."""
    assert not any("read_token" in str(one).lower() for one in deployed.objects)
    token = _data(find(deployed.objects, "Secret", "orders-read-token"))["token"]
    assert deployed.call(lambda nodes, target: nodes.poll(target), PODS[0], token).cluster == CLUSTER
    with pytest.raises(NodeError, match="read-only"):
        deployed.call(lambda nodes, target: nodes.remove_member(target, "nobody"), PODS[0], token)


def test_manual_init_in_pod_is_refused(deployed: Deployed) -> None:
    assert deployed.manual_init is not None
    assert deployed.manual_init.returncode == 1
    assert "cannot bootstrap: this node gets its cluster from the operator" in deployed.manual_init.stderr


def test_operator_client_sees_leader_connected_to_source(deployed: Deployed) -> None:
    leader = deployed.wait_leader()
    wanted = set(PODS), "connected", (f"127.0.0.1:{deployed.source.port}",)

    def seen() -> tuple[set[str], str, tuple[str, ...] | None]:
        """Member names are recorded shortly after the nodes connect, and the leader reconnects to the source."""
        view = deployed.poll(leader)
        return {member.name for member in view.members}, view.source.state, view.source.configured

    wait_until(lambda: _or_none(seen) == wanted, 60, f"{leader} to tell {wanted}", found=lambda: str(_or_none(seen)))
    with pytest.raises(NodeError):
        deployed.call(lambda nodes, target: nodes.poll(target), leader, token="another")


def test_cli_in_pod_needs_no_options(deployed: Deployed) -> None:
    done = deployed.command("-m", "kingbus_node.cli", "status", "-o", "json", pod="orders-1")
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout)["node"] == "orders-1"


def test_a_replica_reads_over_tls_with_a_user_of_the_secret(deployed: Deployed, module_pool: Pool) -> None:
    deployed.source.sql(
        "CREATE DATABASE shop", "CREATE TABLE shop.t (id INT PRIMARY KEY)", "INSERT INTO shop.t VALUES (1)"
    )
    replica = module_pool.server("mysql-8.4")
    options = f", SOURCE_SSL = 1, SOURCE_SSL_CA = '{deployed.directory / 'tls' / 'ca.crt'}'"
    replicate(replica, Upstream(deployed.mysql["orders-2"].number, "reader", "reading"), options=options)
    wait_caught_up(deployed.source, replica, 90)
    assert differences(deployed.source, replica) == []


def test_users_secret_is_reloaded_and_keeps_connections(deployed: Deployed) -> None:
    def logs_in(user: str, password: str) -> bool:
        try:
            deployed.log_in("orders-0", user, password).close()
        except pymysql.err.OperationalError:
            return False
        return True

    with closing(deployed.log_in("orders-0", "reader", "reading")) as old:
        deployed.mount("users", {"reader": "changed", "second": "new"})
        # Each serve process reloads the users separately, possibly between two file updates.
        for what, changed in {
            "the new password": lambda: logs_in("reader", "changed"),
            "the new user": lambda: logs_in("second", "new"),
            "the end of the old password": lambda: not logs_in("reader", "reading"),
        }.items():
            wait_until(changed, 60, what, interval=0.1, found=deployed.logs)
        old.ping(reconnect=False)
        deployed.mount("users", {"reader": "reading"})
        wait_until(lambda: logs_in("reader", "reading"), 60, "the old password again", interval=0.1)


def test_renewed_certificate_is_served_without_restart(deployed: Deployed) -> None:
    """After two thirds of its lifetime, the operator issues a new one from the same CA, so trust is unchanged."""
    before = deployed.certificate(deployed.admin["orders-0"])
    later = certificates(deployed.certificates, datetime.now(UTC) + LEAF_LIFE * 3 / 4 - timedelta(days=1))
    assert later.tls_secret["tls.crt"] != deployed.certificates.tls_secret["tls.crt"]
    now = certificates(Certificates(deployed.certificates.ca_secret, {}), datetime.now(UTC))
    deployed.certificates = now
    deployed.mount("tls", now.tls_secret)
    for pod in PODS:
        port = deployed.admin[pod]
        what = f"{pod} to show the new certificate"
        wait_until(lambda port=port: deployed.certificate(port) != before, 60, what, interval=0.1, found=deployed.logs)  # type: ignore[misc]
        what = f"{pod} to be trusted as before, and in touch with the others"
        wait_until(lambda pod=pod: _reports(deployed, pod, "ready"), 60, what, interval=0.1, found=deployed.logs)  # type: ignore[misc]


def test_prestop_transfers_leadership(deployed: Deployed) -> None:
    leader = deployed.wait_leader()
    done = deployed.command("-m", "kingbus_node.kube.prestop", pod=leader)
    assert done.returncode == 0
    successor = deployed.wait_leader()
    assert successor != leader, done.stderr
    follower = next(pod for pod in PODS if pod not in (leader, successor))
    assert deployed.command("-m", "kingbus_node.kube.prestop", pod=follower).returncode == 0
    assert deployed.wait_leader() == successor


def test_nodes_exit_with_code_0_on_sigterm(deployed: Deployed) -> None:
    for process in deployed.processes.values():
        process.terminate()
    assert [process.wait(60) for process in deployed.processes.values()] == [0, 0, 0]
