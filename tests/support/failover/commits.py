"""Waiting for the clients of a `Ledger`."""

from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.ledger import Ledger


def wait_commits(ledger: Ledger) -> None:
    """Wait until every client has made several new commits."""
    before = ledger.progress
    wait_until(lambda: ledger.progress > before + 3, 120, "all clients to write", interval=0.05)
