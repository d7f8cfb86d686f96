"""The operator's node client against the real admin API, with certificates that the operator issues."""

import asyncio
import contextlib
import gzip
import ssl
import tracemalloc
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from unit.admin.fakes import STATUS, FakeCommands, FakeNode

from kingbus_node.admin.metrics import Metrics
from kingbus_node.admin.server import AdminServer
from kingbus_node.api.cluster import Member
from kingbus_node.config.schema import AdminSettings, AdminTls
from kingbus_node.util.addresses import Address
from kingbus_operator.api.types import FromArchive
from kingbus_operator.build.certificates import host_names, renew
from kingbus_operator.build.common import Names
from kingbus_operator.kube import nodes as module
from kingbus_operator.kube.node_status import node_view
from kingbus_operator.kube.nodes import HttpNodes, NodeError, Target

NAMES = Names("orders", "shop")
OTHER_CERTIFICATES = renew(None, "x", ("x",), datetime.now(UTC))
CERTIFICATES = renew(None, "orders.shop", host_names(NAMES, "cluster.local"), datetime.now(UTC))


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give polls the longer command timeout, so that a pause on a busy machine does not fail them."""
    monkeypatch.setattr(module, "_POLL_TIMEOUT", module._COMMAND_TIMEOUT)


@pytest.fixture
def orders() -> FakeCommands:
    return FakeCommands()


@pytest.fixture
def node() -> FakeNode:
    return FakeNode()


@pytest.fixture
def target(tmp_path: Path, orders: FakeCommands, node: FakeNode) -> Iterator[Target]:
    """Serve the admin API of a leader, configured as in a pod."""
    for name, text in CERTIFICATES.tls_secret.items():
        (tmp_path / name).write_text(text)
    (tmp_path / "token").write_text("secret")
    members = [
        Member("orders-0", NAMES.address("orders-0"), "leader", 42, True),
        Member(NAMES.address("orders-1"), NAMES.address("orders-1"), "follower", None, False),
    ]
    node.now = replace(STATUS, node="orders-0", leader="orders-0", members=members)
    metrics = Metrics("1")
    metrics.attach(node)
    settings = AdminSettings(
        listen=Address("127.0.0.1", 0),
        token_file=tmp_path / "token",
        tls=AdminTls(cert=tmp_path / "tls.crt", key=tmp_path / "tls.key", ca=tmp_path / "ca.crt"),
    )
    commands: Any = orders
    server = AdminServer(settings, "orders-0", node, commands, metrics)
    server.start()
    try:
        yield Target(
            "127.0.0.1", NAMES.host("orders-0"), CERTIFICATES.tls_secret["ca.crt"], "secret", server.address.port
        )
    finally:
        server.stop()


def run(work: Callable[[HttpNodes], Awaitable[None]]) -> None:
    async def main() -> None:
        async with HttpNodes() as nodes:
            await work(nodes)

    asyncio.run(main())


def test_poll_reports_leader_and_members_by_pod_name(target: Target) -> None:
    async def scenario(nodes: HttpNodes) -> None:
        view = await nodes.poll(target)
        assert (view.role, view.term, view.quorum) == ("leader", 3, True)
        assert [(member.name, member.connected) for member in view.members] == [("orders-0", True), ("orders-1", False)]
        assert view.source.state == "connected"
        assert view.source.configured is not None

    run(scenario)


@pytest.mark.parametrize("lie", ["bomb", "endless", "nested", "many", "no object", "no member"])
def test_malicious_status_response_is_rejected_with_bounded_memory(lie: str, tmp_path: Path) -> None:
    """A tenant chooses the image, so responses are untrusted. The gzip bomb expands to 256 MiB."""
    answer = {
        "bomb": gzip.compress(bytes(256 << 20)) if lie == "bomb" else b"",
        "endless": b" " * (8 << 20),
        "nested": b"[" * (1 << 20),
        "many": b'{"replicas": [%s[]]}' % (b"[]," * 600_000),
        "no object": b"[1]",
        "no member": b'{"members": [1]}',
    }[lie]
    for name, text in CERTIFICATES.tls_secret.items():
        (tmp_path / name).write_text(text)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(tmp_path / "tls.crt", tmp_path / "tls.key")

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        encoding = b"Content-Encoding: gzip\r\n" if lie == "bomb" else b""
        writer.write(b"HTTP/1.1 200 OK\r\nConnection: close\r\n%s\r\n%s" % (encoding, answer))
        with contextlib.suppress(ConnectionError):
            await writer.drain()
        writer.close()

    async def scenario(nodes: HttpNodes) -> None:
        async with await asyncio.start_server(respond, "127.0.0.1", 0, ssl=context) as server:
            port = server.sockets[0].getsockname()[1]
            tracemalloc.start()
            try:
                with pytest.raises(NodeError, match=r"does not respond|returned an invalid status"):
                    await nodes.poll(
                        Target("127.0.0.1", NAMES.host("orders-0"), CERTIFICATES.tls_secret["ca.crt"], "secret", port)
                    )
                assert tracemalloc.get_traced_memory()[1] < 32 << 20
            finally:
                tracemalloc.stop()

    run(scenario)


def test_poll_reports_cluster_id_incarnation_and_empty_log(target: Target, node: FakeNode) -> None:
    async def scenario(nodes: HttpNodes) -> None:
        node.now = replace(node.now, cluster_id="a-cluster", disk="4711", awaited_voters=3)
        view = await nodes.poll(target)
        assert (view.cluster, view.incarnation, view.empty, view.awaited_voters) == ("a-cluster", "4711", False, 3)
        node.now = replace(STATUS, cluster_id="", members=[], last_index=0)
        assert (await nodes.poll(target)).empty
        node.now = replace(node.now, last_index=7)
        assert not (await nodes.poll(target)).empty, "it has a log, whosever it is"

    run(scenario)
    assert not node_view({"role": "follower", "members": []}, {}).empty


def test_init_is_retryable_while_archive_is_being_read(target: Target, node: FakeNode) -> None:
    async def scenario(nodes: HttpNodes) -> None:
        command = target, "a-cluster", "7", 3, FromArchive(name="old")
        with pytest.raises(NodeError, match="still reading the archive") as caught:
            await nodes.init(*command)
        assert not caught.value.refused
        assert await nodes.init(*command) == ["the archive reaches up to noon"]

    run(scenario)
    assert {(one.cluster_id, one.disk, one.voters, one.archive) for one in node.bootstraps} == {
        ("a-cluster", "7", 3, "old")
    }


def test_commands_reach_the_node(target: Target, orders: FakeCommands) -> None:
    async def scenario(nodes: HttpNodes) -> None:
        await nodes.init(target, "a-cluster", "4711", 3)
        await nodes.add_member(target, "orders-3", NAMES.address("orders-3"))
        await nodes.remove_member(target, NAMES.address("orders-1"))
        await nodes.transfer(target, NAMES.address("orders-1"))
        await nodes.set_source(target, {"semi_sync": False, "tls": {"mode": "required"}})
        await nodes.switch_source(target, ("other:3306",))

    run(scenario)
    assert [command for command in orders.calls if command != ("source",)] == [
        ("found", "a-cluster", "4711", 3),
        ("add", "orders-3", NAMES.address("orders-3"), "voter", 0),
        ("remove", NAMES.address("orders-1")),
        ("transfer", NAMES.address("orders-1")),
        ("set", {"semi_sync": False, "tls": {"mode": "required"}}),
        ("switch", {"endpoints": ["other:3306"]}, False, False, False),
    ]


@pytest.mark.parametrize(
    ("change", "words"),
    [
        (lambda it: replace(it, host=NAMES.host("orders-0").replace("shop", "other")), "does not respond"),
        (lambda it: replace(it, ca=OTHER_CERTIFICATES.tls_secret["ca.crt"]), "does not respond"),
        (lambda it: replace(it, token="wrong"), "token"),
    ],
)
def test_wrong_host_name_ca_or_token_raises_node_error(
    target: Target, change: Callable[[Target], Target], words: str
) -> None:
    async def scenario(nodes: HttpNodes) -> None:
        with pytest.raises(NodeError, match=words) as caught:
            await nodes.poll(change(target))
        assert "wrong" not in str(caught.value)

    run(scenario)


def test_unreachable_pod_raises_node_error(target: Target) -> None:
    async def scenario(nodes: HttpNodes) -> None:
        with pytest.raises(NodeError, match="does not respond"):
            await nodes.poll(replace(target, port=1))

    run(scenario)
    assert "secret" not in repr(target)


def test_health_is_the_summary():
    verdict = {"state": "degraded", "text": "long"}
    assert node_view({"verdict": verdict | {"summary": "short"}}, {}).health == ("degraded", "short")
