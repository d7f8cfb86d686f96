"""Exercises a cluster, and searches its output and files for the secrets that it was given."""

import contextlib
import socket
import ssl
from pathlib import Path

import pymysql
import pytest
import requests
import yaml
from support.clusters.certificates import Authority
from support.nodes.processes import TOKEN, ClusterProcess, NodeProcess
from support.nodes.usage import children
from support.testbeds.chain import SOURCE
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.cluster.transport.certificates import CERTIFICATE, KEY, create_certificates
from kingbus_node.demo.servers.instance import Server, connect
from kingbus_node.demo.servers.replication import Upstream, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.raft.errors import RaftError
from security.canaries import Canaries, key_forms
from security.rogue_peer import RoguePeer, tls_context

HOST = "127.0.0.1"
USER = "canary"
STATEMENTS = (
    "SHOW PROCESSLIST",
    "SHOW GLOBAL VARIABLES",
    "SHOW GLOBAL STATUS",
    "SHOW BINARY LOGS",
    "SHOW BINLOG EVENTS",
    "SHOW SLAVE HOSTS",
    "SHOW SLAVE STATUS",
    "SHOW GRANTS",
    "SHOW WARNINGS",
    "SELECT CURRENT_USER(), USER(), @@hostname",
)


def source_state(node: NodeProcess) -> object:
    source = node.status()["source"]
    return (source["state"], source["endpoint"]) if isinstance(source, dict) else None


def wait_source(cluster: ClusterProcess, state: str, source: Server) -> None:
    """Wait until the cluster reports `state` for `source`."""
    node = cluster.nodes[0]
    wanted = state, f"{HOST}:{source.port}"
    wait_until(lambda: source_state(node) == wanted, 90, f"the source to be {state}", found=node.log_tail)


def log_in(node: NodeProcess, password: str, *, tls: bool) -> None:
    """Attempt a login, and with `tls` a second one over TLS. Ignores failures, since the password may be wrong."""
    with contextlib.suppress(pymysql.MySQLError), connect(node.port, user=USER, password=password) as connection:
        connection.ping()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if tls:
        with contextlib.suppress(pymysql.MySQLError):
            pymysql.connect(host=HOST, port=node.port, user=USER, password=password, ssl=context).close()


def scan_node(canaries: Canaries, node: NodeProcess, password: str) -> None:
    """Scan the node's responses, command lines, environments and files, except the files that it was given."""
    for pid in (node.pid, *children(node.pid)):
        for name in ("cmdline", "environ"):
            canaries.scan(f"{name} of {node.name}", Path(f"/proc/{pid}/{name}").read_bytes())
    url = f"http://{HOST}:{node.admin_port}"
    names = [file["name"] for file in requests.get(f"{url}/v1/binlogs", headers=_auth_headers(), timeout=60).json()]
    for path, operations in requests.get(f"{url}/openapi.json", timeout=60).json()["paths"].items():
        if "get" in operations:
            for headers in ({}, _auth_headers()):
                place = path.format(name=names[-1], server=f"{HOST}:{node.port}", id="5f0c3a9e41b7")
                answer = requests.get(url + place, headers=headers, timeout=60)
                canaries.scan(f"{path} of {node.name}", answer.content + repr(answer.headers).encode())
    with connect(node.port, user=USER, password=password) as connection, connection.cursor() as cursor:
        for statement in STATEMENTS:
            cursor.execute(statement)
            canaries.scan(f"{statement} at {node.name}", repr(cursor.fetchall()).encode())
    for file in node.directory.rglob("*"):
        if file.is_file() and file.name != "token":
            canaries.scan_file(file)


def _auth_headers() -> dict[str, str]:
    return {"Authorization": f"Bearer {TOKEN}"}


def exercise_and_scan(pool: Pool, flavor: Flavor, tmp_path: Path) -> None:
    """Run a debug-level cluster through good and bad logins, a source switch and a restart, then scan for secrets."""
    canaries = Canaries()
    mine, wrong = canaries.password("replica"), canaries.password("wrong replica")
    of_source, not_of_source = canaries.password("source"), canaries.password("wrong source")
    canaries.secrets["token"] = {"itself": TOKEN.encode()}
    wrong_token = canaries.password("wrong token")
    certificates, authority = tmp_path / "raft", Authority(tmp_path / "serve")
    create_certificates(certificates, [HOST])
    served = authority.issue("node", [HOST])
    canaries.secrets["Raft key"] = key_forms(certificates / HOST / KEY)
    canaries.secrets["serve key"] = key_forms(served.key)

    source, next_source = pool.server(SOURCE[flavor]), pool.server(SOURCE[flavor])
    for server in (source, next_source):
        server.sql(
            "SET sql_log_bin = 0",  # otherwise the binlog would contain the account's password hash
            f"CREATE USER {USER}@'%' IDENTIFIED BY '{of_source}'",
            f"GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO {USER}@'%'",
        )
    replicate(next_source, Upstream(source.port))
    source.sql("CREATE DATABASE d", "CREATE TABLE d.t (a int primary key)", "INSERT INTO d.t VALUES (1)")
    wait_caught_up(source, next_source, 90)

    password_file, users_file = tmp_path / "password", tmp_path / "users.yaml"
    password_file.write_text(of_source)
    users_file.write_text(yaml.safe_dump([{"user": USER, "password": mine}]))
    raft = {"ca": "ca.crt", "cert": CERTIFICATE, "key": KEY}
    cluster = pool.cluster(
        source,
        settings={
            "log": {"level": "debug"},
            "source": {"user": USER, "password_file": str(password_file)},
            "serve": {"users_file": str(users_file), "tls": {"cert": str(served.cert), "key": str(served.key)}},
            "raft": {"tls": {name: str(certificates / HOST / file) for name, file in raft.items()}},
            "admin": {"token_file": "token"},
        },
    )
    first = cluster.nodes[0]
    wait_source(cluster, "connected", source)

    password_file.write_text(not_of_source)
    first.command("POST", "/v1/source/stop")
    first.command("POST", "/v1/source/start")
    wait_source(cluster, "refused", source)
    password_file.write_text(of_source)
    wait_source(cluster, "connected", source)
    for node in cluster.nodes:
        for password in (mine, wrong):
            log_in(node, password, tls=True)
        url = f"http://{HOST}:{node.admin_port}/v1/status"
        assert requests.get(url, headers={"Authorization": f"Bearer {wrong_token}"}, timeout=60).status_code == 401
        with pytest.raises((OSError, RaftError)):
            RoguePeer(node.raft_address, f"{HOST}:1", tls_context(None))
        with socket.create_connection((HOST, node.port)) as cut:
            cut.recv(10)
    first.command("POST", "/v1/source/switch", {"endpoints": [f"{HOST}:{next_source.port}"]})
    wait_source(cluster, "connected", next_source)
    for node in cluster.nodes:
        node.stop()
        node.start()
    wait_source(cluster, "connected", next_source)

    for node in cluster.nodes:
        scan_node(canaries, node, mine)
    assert not canaries.found
    assert canaries.scanned_bytes > 100_000
    canaries.scan_file(users_file)
    canaries.scan_file(password_file)
    assert len(canaries.found) == 2, "so this test can fail"
