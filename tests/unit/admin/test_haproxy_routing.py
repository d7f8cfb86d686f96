"""Real HAProxy with the file of `kingbus setup`, between admin APIs whose answers the tests choose and echo servers."""

import os
import re
import socket
import socketserver
import threading
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from support.tools import SUITE, haproxy
from unit.admin.fakes import FakeNode
from unit.admin.servers import serving

from kingbus_node.cluster.transport.certificates import create_certificates
from kingbus_node.config.schema import AdminTls
from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.cluster_files.setup.haproxy import configuration, update
from kingbus_node.util.addresses import Address


class Echo(socketserver.ThreadingTCPServer):
    """Greets with its address, and repeats that for each byte."""

    allow_reuse_address = daemon_threads = True

    def __init__(self, address):
        super().__init__((address.host, address.port), socketserver.BaseRequestHandler)
        self.name, self.connections = str(address), 0
        threading.Thread(target=self.serve_forever, args=[0.02], daemon=True).start()

    def finish_request(self, request, _client):
        self.connections += 1
        with suppress(OSError):
            while request.send(self.name.encode()) and request.recv(1):
                pass

    def server_close(self):
        self.shutdown()
        super().server_close()


class Rig:
    def __init__(self, stack, directory, suite, tls):
        self.directory, self.suite = directory, suite
        self.stack, self.ports = stack, (ReservedPort(), ReservedPort())
        self.addresses = [Address("127.0.0.1", port.number) for port in self.ports]
        self.source, self.other = (stack.enter_context(Echo(address)) for address in self.addresses)
        self.nodes = [FakeNode(primary=self.source.name) for _ in range(3)]
        create_certificates(directory / "certs", ["127.0.0.1"])
        files = AdminTls(cert=directory / "certs/127.0.0.1/server.crt", key=directory / "certs/127.0.0.1/server.key")
        self.apis = [stack.enter_context(serving(node, tls=files if tls else None)) for node in self.nodes]
        self.admins = [api.address for api in self.apis]
        self.use(configuration(self.addresses[::-1], self.admins, tls=tls))

    def use(self, text):
        text = text.replace("/etc/haproxy/kingbus.crt", f"{self.directory}/certs/ca.crt")
        self.proxy = haproxy.SourceProxy(text, self.directory)
        self.port = self.proxy.port

    def start(self, *options, environment=None):
        running = haproxy.running(self.proxy.file, *options, suite=self.suite, environment=environment)
        return self.stack.enter_context(running)

    def reached(self):
        """Return the server that a new connection reaches, "" if HAProxy closes it, or None if nothing listens."""
        with suppress(OSError), socket.create_connection(("127.0.0.1", self.port), 10) as client:
            return client.recv(100).decode()
        return None

    def wait_for(self, name):
        log = self.proxy.file.with_suffix(".log")
        wait_until(lambda: self.reached() == name, 30, f"the route to be {name!r}", found=log.read_text)

    def stays_at(self, name):
        for _ in range(20):  # five polls
            assert self.reached() == name
            time.sleep(0.05)

    def session(self, server=None):
        name = (server or self.source).name
        self.wait_for(name)
        client = self.stack.enter_context(socket.create_connection(("127.0.0.1", self.port), 30))
        assert client.recv(100).decode() == name
        return client

    def tell(self, **answers):
        for node in self.nodes:
            vars(node).update(answers)

    def lose_quorum(self):
        self.tell(stale="no quorum")


def is_open(session):
    with suppress(ConnectionError):
        return bool(session.send(b"?") and session.recv(100))
    return False


def user_of(pid):
    return int(re.search(r"Uid:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1])


OLDEST, NEWEST = (pytest.param(suite, marks=pytest.mark.long) for suite in (haproxy.OLDEST, haproxy.NEWEST))


@pytest.fixture(params=[OLDEST, SUITE, NEWEST])
def suite(request):
    return request.param


@pytest.fixture
def tls():
    return False


@pytest.fixture
def rig(tmp_path, suite, tls):
    with ExitStack() as stack:
        yield Rig(stack, tmp_path, suite, tls)


@pytest.mark.parametrize("suite", [haproxy.OLDEST, SUITE, NEWEST])
@pytest.mark.parametrize("file", ["new", "repaired"])
@pytest.mark.parametrize("tls", [False, pytest.param(True, marks=pytest.mark.long)], ids=["plain", "tls"])
def test_file_routes_without_root_while_hosts_are_missing_from_dns(rig, file, tls):
    missing = Address("-missing.invalid", 3306)  # glibc finds no name with a leading hyphen, and sends no query
    lists = [missing, *rig.addresses], [missing, *rig.admins]
    released = haproxy.RELEASED_FILE.read_text()
    if not tls:
        released = re.sub(r".* ssl .*\n", "", released)
    rig.use(configuration(*lists, tls=tls) if file == "new" else update(released, *lists))
    pid = rig.start()
    rig.wait_for(rig.source.name)
    assert user_of(pid) != 0

    vars(rig.nodes[0]).update(primary=str(missing), index=43)
    rig.wait_for("")
    assert rig.other.connections == 0


@pytest.mark.parametrize("environment", [{"USER": "dba"}, {"HOME": "/var/lib/haproxy"}], ids=["shell", "container"])
def test_haproxy_that_another_user_starts_keeps_its_account(rig, environment):
    pid = rig.start(environment=environment)
    rig.wait_for(rig.source.name)
    assert user_of(pid) == os.getuid()


@pytest.mark.parametrize(("suite", "tls"), [(haproxy.NEWEST, True)])
@pytest.mark.long
def test_node_with_a_certificate_of_another_authority_is_not_believed(rig):
    """`no-sni-auto` must end only the check of the name."""
    create_certificates(rig.directory / "other", ["127.0.0.1"])
    (rig.directory / "other/ca.crt").replace(rig.directory / "certs/ca.crt")
    rig.start()
    rig.wait_for("")
    rig.proxy.wait_up("nodes", 0)
    assert rig.source.connections == 0


def test_reload_keeps_the_route_and_newest_answer_moves_it(rig):
    first = rig.start()
    old = rig.session()
    second = rig.start("-sf", str(first))
    wait_until(lambda: "stopped" in rig.proxy.file.with_suffix(".log").read_text(), 30, f"{second} to take over")
    new = rig.session()
    rig.stays_at(rig.source.name)
    assert is_open(old)
    assert rig.other.connections == 0

    vars(rig.nodes[1]).update(primary=rig.other.name, index=43)
    rig.wait_for(rig.other.name)
    rig.stays_at(rig.other.name)
    wait_until(lambda: not is_open(new), 30, "the session to end")

    vars(rig.nodes[2]).update(primary="unlisted:3306", index=44)
    rig.wait_for("")
    rig.stays_at("")


def test_start_without_quorum_routes_nowhere_until_told(rig):
    rig.lose_quorum()
    rig.start()
    rig.wait_for("")
    rig.stays_at("")
    assert rig.source.connections == rig.other.connections == 0

    rig.proxy.route_by_hand(rig.other.name)
    rig.wait_for(rig.other.name)
    rig.nodes[0].stale = None
    rig.wait_for(rig.source.name)
    assert "not found" in rig.proxy.ask("get var proc.manual")


def test_source_that_is_cut_off_from_a_quorum_can_be_routed_by_hand_until_a_promotion(rig):
    rig.tell(primary=None, away=rig.source.name)
    rig.start()
    rig.wait_for("")
    rig.proxy.route_by_hand(rig.other.name)
    wait_until(lambda: "not found" in rig.proxy.ask("get var proc.manual"), 30, "another server to be rejected")
    assert rig.source.connections == rig.other.connections == 0

    rig.proxy.route_by_hand(rig.source.name)
    session = rig.session()
    rig.port = rig.proxy.read_port
    rig.stays_at(rig.source.name)
    vars(rig.nodes[0]).update(away=None, index=43)
    rig.wait_for("")
    wait_until(lambda: not is_open(session), 30, "the session to end")


def test_server_that_returns_without_quorum_gets_no_connection(rig):
    rig.start()
    session = rig.session()
    rig.lose_quorum()
    rig.proxy.wait_uninformed()
    assert is_open(session)
    assert rig.reached() == rig.source.name
    time.sleep(2.1)  # idle time must not count as an absence
    assert rig.reached() == rig.source.name

    rig.source.server_close()
    rig.wait_for("")
    time.sleep(2.1)  # the absence that HAProxy must notice
    with Echo(rig.addresses[0]) as returned:
        rig.stays_at("")
        rig.nodes[0].stale = None
        rig.wait_for(returned.name)


def test_without_any_node_sessions_stay_and_new_ones_need_a_person(rig):
    rig.start()
    session = rig.session()
    for api in rig.apis:
        api.stop()
    rig.wait_for("")
    rig.proxy.route_by_hand(rig.source.name)
    rig.wait_for(rig.source.name)
    assert is_open(session)


def test_recovered_cluster_with_a_shorter_log_is_followed(rig):
    rig.start()
    rig.wait_for(rig.source.name)
    for node in rig.nodes:
        vars(node).update(primary=rig.other.name, index=1)
    rig.wait_for(rig.other.name)


@pytest.mark.parametrize("suite", [haproxy.OLDEST, SUITE, NEWEST])
def test_reads_go_to_listed_servers_and_else_to_the_source_if_allowed(rig):
    rig.port = rig.proxy.read_port
    rig.tell(readers=("unlisted:3306", rig.other.name))
    rig.start()
    rig.wait_for(rig.other.name)
    rig.stays_at(rig.other.name)
    session = rig.session(rig.other)

    rig.tell(readers=None)  # an election
    rig.stays_at(rig.other.name)
    assert is_open(session)

    rig.tell(readers=())
    rig.wait_for(rig.source.name)
    wait_until(lambda: not is_open(session), 30, "the session to end")
    rig.tell(reads_from_source=False)
    rig.wait_for("")
    rig.stays_at("")


def test_full_replica_keeps_its_sessions_and_gets_no_new_ones(rig):
    rig.port = rig.proxy.read_port
    rig.tell(readers=(rig.source.name, rig.other.name), full=(rig.source.name,), reads_from_source=False)
    rig.start()
    rig.wait_for(rig.other.name)
    session = rig.session(rig.other)
    rig.stays_at(rig.other.name)  # although it has more connections

    rig.tell(full=(rig.other.name,))
    rig.wait_for(rig.source.name)
    rig.proxy.wait_up("read-replicas", 1)
    assert is_open(session)
    session.close()
    rig.tell(full=())
    rig.wait_for(rig.other.name)

    rig.tell(full=(rig.source.name,))
    rig.proxy.wait_up("read-replicas", 1)
    session = rig.session(rig.other)
    rig.tell(full=(rig.other.name,))
    rig.wait_for(rig.source.name)
    rig.tell(readers=(rig.source.name,), full=())
    wait_until(lambda: not is_open(session), 30, "the session on a full replica that has left to end")


def test_start_sends_no_reads_to_a_server_that_is_not_listed(rig):
    rig.port = rig.proxy.read_port
    rig.tell(readers=None)  # a leader of an earlier release
    rig.start()
    rig.wait_for(rig.source.name)
    rig.tell(readers=())
    rig.stays_at(rig.source.name)
    assert rig.other.connections == 0


@pytest.mark.long
def test_reads_avoid_a_server_that_has_just_returned_and_a_list_that_nobody_confirms(rig):
    rig.port = rig.proxy.read_port
    rig.tell(readers=(rig.source.name, rig.other.name), primary="unlisted:3306")
    rig.start()
    rig.wait_for(rig.source.name)
    rig.wait_for(rig.other.name)

    rig.other.server_close()
    rig.wait_for("")
    with Echo(rig.addresses[1]) as returned:
        rig.stays_at(rig.source.name)
        rig.wait_for(returned.name)
        rig.tell(readers=None)
        rig.wait_for("")
