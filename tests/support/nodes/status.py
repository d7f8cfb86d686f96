"""Reads and waits for the status of a node's source."""

import re

from kingbus_node.demo.waiting import wait_until
from support.commands import kingbus
from support.nodes.processes import NodeProcess


def source_status(node: NodeProcess) -> dict[str, object]:
    """Return the `source` part of the node's status."""
    source = node.status()["source"]
    assert isinstance(source, dict)
    return source


def status_rows(node: NodeProcess) -> dict[str, str]:
    """Return the rows that `kingbus status` prints, by their names."""
    return dict(re.findall(r"^(\S.*?)  +(.*)$", kingbus(node, "status").stdout, re.MULTILINE))


def wait_source_status(node: NodeProcess, **wanted: object) -> dict[str, object]:
    """Wait until the node's source status has the `wanted` values, and return it."""
    wait_until(
        lambda: all(source_status(node)[key] == value for key, value in wanted.items()),
        90,
        f"the source to be {wanted}",
        found=lambda: str(source_status(node)),
    )
    return source_status(node)


def wait_source_refused(node: NodeProcess, reason: str) -> None:
    """Wait until the node's source is in the state `refused`, with an error that contains `reason`."""

    def is_refused() -> bool:
        source = source_status(node)
        return source["state"] == "refused" and reason in str(source["error"])

    wait_until(is_refused, 90, f"a refusal with {reason!r}", found=lambda: str(source_status(node)))
