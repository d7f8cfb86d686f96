"""Guards of the Raft port: malformed input cannot harm a node, non-members get no data, and a peer's certificate must
cover the address that it claims.
"""

import contextlib
import errno
import logging
import os
import random
import socket
import ssl
import struct
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pytest
from support.clusters.certificates import Authority
from support.clusters.lab import TIMEOUT, Lab, Node, new_deadline, notes
from support.retention import retention_controller
from unit.store.samples import Source

from kingbus_node import __version__
from kingbus_node.cluster import rpc
from kingbus_node.cluster.forwarding import LeaderForwarder
from kingbus_node.cluster.options import PeerTlsError, TlsFiles
from kingbus_node.cluster.transport import handshake, hello
from kingbus_node.cluster.transport.frames import encode_frame
from kingbus_node.cluster.transport.hello import Hello, Purpose, Refusal
from kingbus_node.cluster.transport.tls import PeerTls
from kingbus_node.demo.waiting import wait_until
from kingbus_node.raft.errors import ChangeRefusedError
from kingbus_node.raft.messages import TimeoutNow
from kingbus_node.retention.policy import RetentionPolicy

PEER = "10.255.255.1:7401"


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    with Lab(tmp_path) as lab:
        yield lab


def connect_raw(node: Node) -> socket.socket:
    """Connect directly to the node's Raft port."""
    connection = socket.create_connection(("127.0.0.1", node.cluster.listens_at.port))
    connection.settimeout(60)
    return connection


def wait_closed(connection: socket.socket) -> bool:
    """Read until the node closes the connection, and return True. Raise if that times out."""
    try:
        while connection.recv(65536):
            pass
    except ConnectionResetError:
        pass
    return True


def logged_close(caplog: pytest.LogCaptureFixture, why: str) -> bool:
    """Return whether a node has logged that it closed a connection for this reason."""
    messages = [record.getMessage() for record in caplog.records]
    return any("closed a connection from 127.0.0.1" in text and why in text for text in messages)


def hello_for(node: Node, **changes: object) -> Hello:
    """Build the Hello that a peer would send to the node."""
    usual = Hello(Purpose.CONTROL, 1, 2, PEER, node.address, "stranger", info={"version": __version__})
    return replace(usual, **changes)  # type: ignore[arg-type]


def send_hello(node: Node, first: Hello) -> Hello | Refusal:
    with connect_raw(node) as connection:
        connection.sendall(hello.encode(first))
        return handshake.receive(connection, new_deadline())


def test_garbage_bytes_close_only_that_connection(lab: Lab, caplog: pytest.LogCaptureFixture) -> None:
    (node,) = lab.start_cluster(1)
    lab.write("before")
    rng = random.Random(3)
    with caplog.at_level(logging.WARNING):
        for text, reason in (
            (b"GET / HTTP/1.1\r\nHost: a\r\n\r\n", "it speaks HTTP"),
            (b"\x16\x03\x01" + os.urandom(500), "it uses TLS"),
        ):
            with connect_raw(node) as connection:
                connection.sendall(text)
                assert wait_closed(connection)
            # The warning is logged after the close, and only for the first few connections per minute.
            wait_until(
                lambda reason=reason: logged_close(caplog, reason), TIMEOUT, f"{reason!r} in the log", interval=0.005
            )
        for _ in range(60):
            with connect_raw(node) as connection:
                with contextlib.suppress(OSError):  # it may be closed already
                    connection.sendall(rng.randbytes(rng.randint(0, 2000)))
                    connection.shutdown(socket.SHUT_WR)
                assert wait_closed(connection)
    lab.write("after")
    assert node.cluster.failure is None


def test_protocol_violation_closes_only_that_link(lab: Lab, caplog: pytest.LogCaptureFixture) -> None:
    (node,) = lab.start_cluster(1)
    lab.write("before")
    rng = random.Random(5)
    frames = [
        b"".join(bytes(part) for part in encode_frame(TimeoutNow(1)))[:-1] + b"\xff",
        struct.pack("<III", 2**31, 0, 0),
        rng.randbytes(500),
    ]
    for number, frame in enumerate(frames):
        with connect_raw(node) as control, connect_raw(node) as bulk:
            for connection, purpose in ((control, Purpose.CONTROL), (bulk, Purpose.BULK)):
                connection.sendall(hello.encode(hello_for(node, purpose=purpose, link=number + 1)))
                assert isinstance(handshake.receive(connection, new_deadline()), Hello)
            with caplog.at_level(logging.WARNING):
                (control, bulk)[number % 2].sendall(frame)
                assert wait_closed(control)
                assert wait_closed(bulk)
    assert "closed the connection to stranger" in caplog.text
    lab.write("after")
    assert node.cluster.failure is None


@pytest.mark.parametrize(
    ("kind", "question"),
    [
        ("segments", b"[" * 100_000 + b"\n"),
        ("segments", b'{"op": "read", "first": 1, "offset": %d}\n' % 10**40),
        ("echo", b"[" * 16_000 + b"\n"),
        ("order", b'["purge", [null, %d], {}, ""]\n' % 10**400),
        ("order", b'["purge", [], {"self": 1}, ""]\n'),
        ("order", b'["purge", {}, null, 7]\n'),
    ],
)
def test_malformed_peer_request_crashes_no_thread(
    lab: Lab, monkeypatch: pytest.MonkeyPatch, kind: str, question: bytes
) -> None:
    crashed: list[str] = []  # an uncaught exception in a thread would stop a real node
    monkeypatch.setattr(threading, "excepthook", lambda what: crashed.append(repr(what.exc_value)))
    lab.start_cluster(3)
    node, source = lab.leader(), Source()
    member = next(address for address in lab.nodes if address != node.address)
    entries = [source.flavor(), source.file()]
    for _ in range(30):
        entries += [source.transaction((79, 60_000, 31)), source.end_of_file(), source.file()]
    assert node.cluster.leader_term().wait_committed(node.cluster.leader_term().propose(entries), new_deadline())
    rpc.register(node.cluster, "echo", lambda asked: asked)
    retention = retention_controller(node.log, node.cluster, RetentionPolicy())
    LeaderForwarder(node.cluster, "order", 10.0, {"purge": retention.purge}, None)
    with connect_raw(node) as connection:
        first = hello_for(node, purpose=Purpose.STREAM, link=0, info={"stream": kind}, sender=member)
        connection.sendall(hello.encode(first))
        assert isinstance(handshake.receive(connection, new_deadline()), Hello)
        connection.sendall(question)
        connection.shutdown(socket.SHUT_WR)
        assert wait_closed(connection)
    wait_until(
        lambda: not any(one.name.startswith("raft-greet") for one in threading.enumerate()),
        TIMEOUT,
        "the answer",
        interval=0.005,
    )
    assert not crashed


def test_non_member_cannot_copy_log_or_send_commands(lab: Lab) -> None:
    """It may be a removed member that still has its certificate."""
    node = lab.start_cluster(3)[0]
    lab.write("known to all")
    retention = retention_controller(node.log, node.cluster, RetentionPolicy())
    LeaderForwarder(node.cluster, "order", 10.0, {"purge": retention.purge}, None)
    for kind in ("segments", "order"):
        answer = send_hello(node, hello_for(node, purpose=Purpose.STREAM, link=0, info={"stream": kind}))
        assert isinstance(answer, Refusal), kind
        assert f"{PEER} is not a member" in answer.reason


def test_idle_connections_do_not_lock_out_peers(lab: Lab) -> None:
    nodes = lab.start_cluster(3)
    lab.write("before")
    idle = [connect_raw(nodes[0]) for _ in range(80)]
    idle[0].sendall(b"KBRF")
    idle[1].sendall(hello.encode(hello_for(nodes[0])))  # the first half of a link
    for node in nodes:
        lab.network.cut(node.address)
    lab.write("while they wait")
    for connection in idle:
        with connection:
            assert wait_closed(connection)  # every one of them must time out
    lab.write("after")
    lab.check_equal()


@pytest.mark.parametrize(
    ("changes", "told"),
    [
        ({"receiver": "10.0.0.9:1"}, "not 10.0.0.9:1: check DNS and raft.advertise"),
        ({"oldest": 7, "newest": 9}, "upgrade one release at a time"),
        ({"purpose": Purpose.BULK, "link": 99}, "the control connection of this link is closed"),
    ],
)
def test_handshake_refusal_gives_the_reason(lab: Lab, changes: dict[str, object], told: str) -> None:
    (node,) = lab.start_cluster(1)
    answer = send_hello(node, hello_for(node, **changes))
    assert isinstance(answer, Refusal)
    assert told in answer.reason


def test_a_node_that_claims_this_nodes_own_address_is_refused(lab: Lab) -> None:
    (node,) = lab.start_cluster(1)
    answer = send_hello(node, hello_for(node, sender=node.address))
    assert isinstance(answer, Refusal)
    assert "two nodes advertise the address" in answer.reason


# TLS


def test_peers_use_tls_and_reload_renewed_certificate(lab: Lab, tmp_path: Path) -> None:
    authority = Authority(tmp_path / "ca")
    addresses = [lab.network.add_proxy() for _ in range(3)]
    for number, address in enumerate(addresses):
        lab.add(address, addresses, tls=authority.issue(f"node-{number}", ["127.0.0.1"])).start()
    lab.write(*(f"entry {number}" for number in range(50)), size=20_000)
    lab.check_equal()
    first = lab.nodes[addresses[0]]
    with connect_raw(first) as plain:
        plain.sendall(hello.encode(hello_for(first)))
        assert wait_closed(plain)
    before = peer_certificate(first)
    authority.issue("node-0", ["127.0.0.1"])
    assert peer_certificate(first) != before, "the renewed certificate is shown without a restart"
    for address in addresses:
        lab.network.cut(address)
    lab.write("with the renewed one")
    lab.check_equal()


def test_tls_can_be_enabled_by_rolling_restart(lab: Lab, tmp_path: Path) -> None:
    """As in docs/tasks/renew-certificates.md: a node with TLS is isolated until a majority has TLS."""
    authority = Authority(tmp_path / "ca")
    nodes = lab.start_cluster(3)
    lab.write("without")
    for number, node in enumerate(nodes):
        node.stop()
        node.options = replace(node.options, tls=authority.issue(f"node-{number}", ["127.0.0.1"]))
        node.start()
        lab.write(f"{number + 1} nodes have it")
    lab.check_equal()


def test_concurrent_proposals_over_tls_arrive_intact_and_in_order(lab: Lab, tmp_path: Path) -> None:
    """Proposing threads send small entries directly, the Raft loop sends the rest, and responses arrive meanwhile."""
    authority = Authority(tmp_path / "ca")
    addresses = [lab.network.add_proxy() for _ in range(3)]
    for number, address in enumerate(addresses):
        lab.add(address, addresses, tls=authority.issue(f"node-{number}", ["127.0.0.1"])).start()
    lab.write("start")

    def write(writer: int) -> None:
        for number in range(40):
            lab.write(f"{writer}: {number}", size=(0, 20_000, 100_000)[number % 3])

    with ThreadPoolExecutor(5) as pool:
        list(pool.map(write, range(5)))
    lab.check_equal()
    # a write retried after a leader change may appear twice
    found = list(dict.fromkeys(notes(lab.nodes[addresses[0]].log)))
    for writer in range(5):
        assert [text for text in found if text.startswith(f"{writer}:")] == [f"{writer}: {n}" for n in range(40)]


def peer_certificate(node: Node) -> bytes | None:
    """Return the certificate that the node presents."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    with connect_raw(node) as plain, context.wrap_socket(plain) as connection:
        return connection.getpeercert(binary_form=True)


@pytest.mark.parametrize("fault", ["another host", "another CA", "no certificate"])
@pytest.mark.long(but="another host")
def test_a_certificate_that_does_not_cover_the_address_is_refused(
    lab: Lab, tmp_path: Path, fault: str, caplog: pytest.LogCaptureFixture
) -> None:
    ours = Authority(tmp_path / "ca")
    addresses = [lab.network.add_proxy() for _ in range(3)]
    wrong = None
    if fault == "another host":
        wrong = ours.issue("wrong", ["10.9.9.9", "node-3.example"])
    elif fault == "another CA":
        wrong = replace(Authority(tmp_path / "other").issue("wrong", ["127.0.0.1"]), ca=ours.ca)
    right = [ours.issue(f"node-{number}", ["127.0.0.1"]) for number in range(2)]
    members = addresses[:2]
    for address, files in zip(members, right, strict=True):
        lab.add(address, members, tls=files, election_timeout=6.0).start()  # no leader change on a busy machine
    leader = lab.write("the two")
    with caplog.at_level(logging.WARNING):
        untrusted = lab.add(addresses[2], addresses, tls=wrong).start()
        why = (
            "certificate is for 10.9.9.9, node-3.example, expected one for 127.0.0.1" if fault == "another host" else ""
        )
        with pytest.raises(ChangeRefusedError, match=f"cannot add {untrusted.address}: .*{why}"):
            leader.cluster.membership.add(untrusted.name, untrusted.address, role="learner", deadline=new_deadline())
    assert len(leader.cluster.members()) == 2
    assert untrusted.log.last_index == 0
    untrusted.stop()
    lab.write("still the two")
    lab.check_equal(*(lab.nodes[address] for address in members))


def test_certificate_reload_is_retried_after_read_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    authority = Authority(tmp_path)
    tls = PeerTls(authority.issue("node", ["127.0.0.1"]))
    before = tls.server()
    authority.issue("node", ["127.0.0.1"])

    def refused(*_: object, **__: object) -> None:
        raise OSError(errno.EMFILE, "Too many open files")

    with monkeypatch.context() as patch:
        patch.setattr(ssl.SSLContext, "load_verify_locations", refused)
        assert tls.server() is before
        assert tls.client() is not None
    assert caplog.text.count("the certificate for peers, keeping the previous one") == 1
    assert tls.server() is not before


def test_tls_error_names_the_unusable_file(tmp_path: Path) -> None:
    files = Authority(tmp_path).issue("node", ["127.0.0.1"])
    PeerTls(files)
    broken = tmp_path / "broken.pem"
    broken.write_text("no certificate")
    with pytest.raises(PeerTlsError, match=r"raft.tls.ca .*broken.pem"):
        PeerTls(replace(files, ca=broken))
    with pytest.raises(PeerTlsError, match=r"raft.tls.cert .*broken.pem and raft.tls.key"):
        PeerTls(replace(files, cert=broken))
    with pytest.raises(PeerTlsError, match=r"raft\.tls\.key"):
        PeerTls(TlsFiles(files.ca, files.cert, tmp_path / "missing"))
