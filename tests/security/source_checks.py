"""Gives a node a faulty source, and checks that the node reports the fault and recovers."""

import contextlib
import re

from support.nodes.processes import NodeProcess
from support.nodes.usage import peak_memory, reset_peak_memory
from support.servers.semi_sync import OPTIONS
from support.testbeds.chain import SOURCE, Chain
from support.testbeds.fixtures import Pool
from support.workloads.workload import Workload

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.waiting import wait_until
from security.fault_proxy import Fault, FaultProxy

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
