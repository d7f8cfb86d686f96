"""The operator's client and the node's real admin API: with the certificates that the operator makes."""

from __future__ import annotations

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
from unit.admin.fakes import STATUS, FakeNode, FakeOrders

from kingbus_node.admin.metrics import Metrics
from kingbus_node.admin.server import AdminServer
from kingbus_node.admin.views import Member
from kingbus_node.config.schema import AdminSettings, AdminTls
from kingbus_node.util.addresses import Address
from kingbus_operator.api.types import FromArchive
from kingbus_operator.build.certificates import host_names, renew
from kingbus_operator.build.common import Names
from kingbus_operator.kube import nodes as module
from kingbus_operator.kube.nodes import HttpNodes, NodeError, Target, node_view

NAMES = Names("orders", "shop")
OTHER = renew(None, "x", ("x",), datetime.now(UTC))
MADE = renew(None, "orders.shop", host_names(NAMES, "cluster.local"), datetime.now(UTC))


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """A look has as much time as an order: nobody is silent because the machine stood still for a moment."""
    monkeypatch.setattr(module, "_POLL_TIMEOUT", module._COMMAND_TIMEOUT)


@pytest.fixture
def orders() -> FakeOrders:
    return FakeOrders()


@pytest.fixture
def node() -> FakeNode:
    return FakeNode()


@pytest.fixture
def target(tmp_path: Path, orders: FakeOrders, node: FakeNode) -> Iterator[Target]:
    """A node that leads, as it runs in a pod."""
    for name, text in MADE.tls_secret.items():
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
    told: Any = orders
    server = AdminServer(settings, "orders-0", node, told, metrics)
    server.start()
    try:
        yield Target("127.0.0.1", NAMES.host("orders-0"), MADE.tls_secret["ca.crt"], "secret", server.address.port)
    finally:
        server.stop()


def run(work: Callable[[HttpNodes], Awaitable[None]]) -> None:
    async def main() -> None:
        async with HttpNodes() as nodes:
            await work(nodes)

    asyncio.run(main())


def test_a_leader_is_seen_with_its_members_by_the_names_of_their_pods(target: Target) -> None:
    async def story(nodes: HttpNodes) -> None:
        view = await nodes.poll(target)
        assert (view.role, view.term, view.quorum) == ("leader", 3, True)
        assert [(member.name, member.connected) for member in view.members] == [("orders-0", True), ("orders-1", False)]
        assert view.source.state == "connected"
        assert view.source.configured is not None

    run(story)


@pytest.mark.parametrize("lie", ["bomb", "endless", "nested", "many", "no object", "no member"])
def test_a_node_that_lies_costs_the_operator_nothing(lie: str, tmp_path: Path) -> None:
    """Who may create a BinlogCluster chooses its image. Unpacked, the bomb has 256 MiB."""
    answer = {
        "bomb": gzip.compress(bytes(256 << 20)) if lie == "bomb" else b"",
        "endless": b" " * (8 << 20),
        "nested": b"[" * (1 << 20),
        "many": b'{"replicas": [%s[]]}' % (b"[]," * 600_000),
        "no object": b"[1]",
        "no member": b'{"members": [1]}',
    }[lie]
    for name, text in MADE.tls_secret.items():
        (tmp_path / name).write_text(text)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(tmp_path / "tls.crt", tmp_path / "tls.key")

    async def lies(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        encoding = b"Content-Encoding: gzip\r\n" if lie == "bomb" else b""
        writer.write(b"HTTP/1.1 200 OK\r\nConnection: close\r\n%s\r\n%s" % (encoding, answer))
        with contextlib.suppress(ConnectionError):
            await writer.drain()
        writer.close()

    async def story(nodes: HttpNodes) -> None:
        async with await asyncio.start_server(lies, "127.0.0.1", 0, ssl=context) as server:
            port = server.sockets[0].getsockname()[1]
            tracemalloc.start()
            try:
                with pytest.raises(NodeError, match=r"does not respond|returned an invalid status"):
                    await nodes.poll(
                        Target("127.0.0.1", NAMES.host("orders-0"), MADE.tls_secret["ca.crt"], "secret", port)
                    )
                assert tracemalloc.get_traced_memory()[1] < 32 << 20
            finally:
                tracemalloc.stop()

    run(story)


def test_a_node_tells_which_disk_it_has_and_to_whom_it_belongs(target: Target, node: FakeNode) -> None:
    async def story(nodes: HttpNodes) -> None:
        node.now = replace(node.now, cluster_id="a-cluster", disk="4711", awaited_voters=3)
        view = await nodes.poll(target)
        assert (view.cluster, view.incarnation, view.empty, view.awaited_voters) == ("a-cluster", "4711", False, 3)
        node.now = replace(STATUS, cluster_id="", members=[], last_index=0)
        assert (await nodes.poll(target)).empty
        node.now = replace(node.now, last_index=7)
        assert not (await nodes.poll(target)).empty, "it has a log, whosever it is"

    run(story)
    assert not node_view({"role": "follower", "members": []}, {}).empty, "release 0.1.0 does not say"


def test_no_cluster_has_begun_while_the_archive_is_read(target: Target, node: FakeNode) -> None:
    async def story(nodes: HttpNodes) -> None:
        order = target, "a-cluster", "7", 3, FromArchive(name="old")
        with pytest.raises(NodeError, match="still reading the archive") as caught:
            await nodes.init(*order)
        assert not caught.value.refused
        assert await nodes.init(*order) == ["the archive reaches up to noon"]

    run(story)
    assert {(one.cluster_id, one.disk, one.voters, one.archive) for one in node.births} == {
        ("a-cluster", "7", 3, "old")
    }


def test_orders_reach_the_node(target: Target, orders: FakeOrders) -> None:
    async def story(nodes: HttpNodes) -> None:
        await nodes.init(target, "a-cluster", "4711", 3)
        await nodes.add_member(target, "orders-3", NAMES.address("orders-3"))
        await nodes.remove_member(target, NAMES.address("orders-1"))
        await nodes.transfer(target, NAMES.address("orders-1"))
        await nodes.set_source(target, {"semi_sync": False, "tls": {"mode": "required"}})
        await nodes.switch_source(target, ("other:3306",))

    run(story)
    assert [order for order in orders.told if order != ("source",)] == [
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
        (lambda it: replace(it, ca=OTHER.tls_secret["ca.crt"]), "does not respond"),
        (lambda it: replace(it, token="wrong"), "token"),
    ],
)
def test_a_pod_that_cannot_prove_itself_or_refuses_us_is_an_error(
    target: Target, change: Callable[[Target], Target], words: str
) -> None:
    async def story(nodes: HttpNodes) -> None:
        with pytest.raises(NodeError, match=words) as caught:
            await nodes.poll(change(target))
        assert "wrong" not in str(caught.value)

    run(story)


def test_a_pod_that_is_not_there_is_an_error(target: Target) -> None:
    async def story(nodes: HttpNodes) -> None:
        with pytest.raises(NodeError, match="does not respond"):
            await nodes.poll(replace(target, port=1))

    run(story)
    assert "secret" not in repr(target)


def test_the_verdict_is_the_summary_or_the_text_of_an_older_node():
    verdict = {"state": "degraded", "text": "long"}
    assert node_view({"verdict": verdict}, {}).health == ("degraded", "long")
    assert node_view({"verdict": verdict | {"summary": "short"}}, {}).health == ("degraded", "short")
