"""Clusters can replicate from each other in a chain. A switch that creates a cycle is refused: it has no source."""

import threading
import urllib.error

import pytest
from support.nodes.processes import NodeProcess
from support.testbeds.chain import Chain

from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.replication import executed_gtids
from kingbus_node.demo.waiting import wait_until


def endpoint(of: NodeProcess | Server) -> str:
    return f"127.0.0.1:{of.port}"


def start_downstream(chain: Chain, node: NodeProcess, server_id: int) -> NodeProcess:
    """Start another cluster that replicates from `node`."""
    settings = {"source": {"endpoints": [endpoint(node)], "server_id": server_id}}
    return chain.pool.node(chain.source, settings)


def switch(node: NodeProcess, to: NodeProcess | Server) -> str:
    """Switch the source, and return the refusal, or '' on success."""
    try:
        node.command("POST", "/v1/source/switch", {"endpoints": [endpoint(to)]})
    except urllib.error.HTTPError as error:
        with error:
            return error.read().decode()
    return ""


def source_status(node: NodeProcess) -> dict[str, object]:
    source = node.status()["source"]
    assert isinstance(source, dict)
    return source


def wait_has_all(node: NodeProcess, source: Server) -> None:
    wanted = executed_gtids(source)
    wait_until(lambda: node.executed_gtids() == wanted, 60, f"{node!r} to have it all", found=node.executed_gtids)


@pytest.mark.long(but="mysql")
def test_cluster_chain_works_and_cycle_is_refused(chain: Chain) -> None:
    first = chain.node
    second = start_downstream(chain, first, 4321)
    third = start_downstream(chain, second, 4322)
    chain.workload.small(3)
    wait_has_all(third, chain.source)

    assert "is this cluster itself" in switch(first, first)
    assert "replicates from this cluster" in switch(first, second)
    assert "replicates from this cluster" in switch(first, third)
    wait_until(
        lambda: source_status(first)["state"] == "connected",
        60,
        "the source to be read on",
        found=lambda: str(source_status(first)),
    )
    assert source_status(first)["endpoint"] == endpoint(chain.source)
    chain.workload.small(3)
    wait_has_all(third, chain.source)


@pytest.mark.long(but="mariadb")
def test_cycle_from_concurrent_switches_is_detected(chain: Chain) -> None:
    first, second = chain.node, chain.pool.node(chain.source, {"source": {"server_id": 4321}})
    chain.workload.small(3)
    for node in (first, second):
        wait_has_all(node, chain.source)
    answers: dict[NodeProcess, str] = {}

    def turn(node: NodeProcess, to: NodeProcess) -> None:
        answers[node] = switch(node, to)

    both = [threading.Thread(target=turn, args=pair) for pair in ((first, second), (second, first))]
    for thread in both:
        thread.start()
    for thread in both:
        thread.join()

    refused = {node for node, answer in answers.items() if answer}
    if not refused:  # neither knew of the other's new source yet
        refused = {
            wait_until(
                lambda: cycle_reporter(first, second), 60, "one to find out", found=lambda: str(source_status(first))
            )
        }
    assert all("replicates from this cluster" in answer for answer in answers.values() if answer), answers
    for node in refused:
        assert switch(node, chain.source) == ""
    chain.workload.small(3)
    for node in (first, second):
        wait_has_all(node, chain.source)


def cycle_reporter(*nodes: NodeProcess) -> NodeProcess | None:
    return next((node for node in nodes if "replicates from this cluster" in str(source_status(node)["error"])), None)
