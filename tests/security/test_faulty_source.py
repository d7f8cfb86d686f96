"""A node survives malformed data from its source, keeps its log intact, reports the error, and then recovers."""

from __future__ import annotations

import contextlib
import re
import socket
import threading
import time
from collections.abc import Sequence

import pytest
from support.nodes.processes import NodeProcess
from support.nodes.usage import peak_memory, reset_peak_memory
from support.servers.semi_sync import OPTIONS
from support.testbeds.chain import SOURCE, Chain
from support.testbeds.compare_files import assert_files_equal
from support.testbeds.fixtures import Pool
from support.workloads.workload import Workload

from kingbus_node.binlog.constants import Flavor
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.errors import Disconnected
from kingbus_node.demo.waiting import wait_until
from kingbus_node.util.addresses import Address
from kingbus_node.util.wakeup import Wakeup
from security.fault_proxy import Fault, FaultProxy
from security.source_faults import FAULTS

pytestmark = pytest.mark.exec_nodes

MAX_MEMORY = 300 << 20
"""The limit on each node process's peak memory under any input, in bytes."""


def start_proxied_chain(pool: Pool, flavor: Flavor) -> tuple[Chain, FaultProxy]:
    """Start a source, and a node that reads from it through a fault-injecting proxy.

    MySQL uses semi-sync with a short timeout. MariaDB does not: while a semi-sync replica kept reconnecting, the node
    once could no longer log in to a 10.11, and the cause is unknown.
    """
    options = {name: 50 if name.endswith("timeout") else value for name, value in OPTIONS[flavor].items()}
    source = pool.server(SOURCE[flavor], options if flavor is Flavor.MYSQL else None)
    work = Workload(source).create()
    proxy = FaultProxy(source.port)
    settings = {"source": {"endpoints": [f"127.0.0.1:{proxy.port}"], "tls": {"mode": "disabled"}}}
    with contextlib.ExitStack() as undo:
        undo.enter_context(proxy)
        chain = Chain(pool, work, pool.node(source, settings))
        undo.pop_all()
    return chain, proxy


def source_of(node: NodeProcess) -> dict[str, object]:
    """Return the source section of the node's status."""
    source = node.status(local=True)["source"]
    assert isinstance(source, dict)
    return source


def inject_fault(chain: Chain, proxy: FaultProxy, fault: Fault) -> None:
    """Inject the fault until the node notices, then remove it. The node catches up only if it stored no bad data."""
    node = chain.node
    chain.wait_node()
    reset_peak_memory(node)
    proxy.set_fault(fault, int(str(source_of(node)["position"])))
    try:
        chain.workload.small(3)
        wait_until(lambda: proxy.injections, 90, "the node to come back", found=node.log_tail)
        if fault.error is None:
            chain.wait_node()
        else:
            pattern = re.compile(fault.error)
            what = f"{fault.error!r} in the status"
            wait_until(lambda: pattern.search(str(source_of(node)["error"])), 90, what, found=node.log_tail)
        assert max(peak_memory(node).values()) < MAX_MEMORY
    finally:
        proxy.set_fault(None)
    chain.wait_node()


@pytest.mark.parametrize(
    ("flavor", "lies"), [(Flavor.MYSQL, FAULTS[::2]), (Flavor.MARIADB, FAULTS[1::2])], ids=list(Flavor)
)
@pytest.mark.long(but="mariadb")
def test_malformed_streams_are_detected_and_not_stored(pool: Pool, flavor: Flavor, lies: Sequence[Fault]) -> None:
    """Each flavour gets half of the faults. `make hostile` runs all of them on both."""
    chain, proxy = start_proxied_chain(pool, flavor)
    with proxy:
        for fault in lies:
            inject_fault(chain, proxy, fault)
        assert_files_equal(chain)


def test_trickled_greeting_times_out() -> None:
    """The timeout covers the whole greeting, however often a byte arrives."""
    settings = SourceSettings.model_validate({"endpoints": ["127.0.0.1:1"], "user": "repl"})
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def trickle() -> None:
            node, _ = listener.accept()
            with node, contextlib.suppress(OSError):
                for byte in b"\xff\0\0\0\x0a" + bytes(255):
                    node.sendall(bytes((byte,)))
                    time.sleep(0.1)

        thread = threading.Thread(target=trickle)
        thread.start()
        with pytest.raises(Disconnected, match="timed out"):
            ServerConnection.open(Address("127.0.0.1", listener.getsockname()[1]), settings, Wakeup(), timeout=0.5)
        thread.join()
