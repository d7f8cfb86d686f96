"""``kingbus wait``: waits for one condition. Unlike ``status --check``, it ignores unrelated problems."""

from __future__ import annotations

import time
from typing import Final

import click

from kingbus_node.api.client import AdminClient
from kingbus_node.api.connection import NoResponseError
from kingbus_node.cli.client import with_client
from kingbus_node.cli.output import field, items, number, text
from kingbus_node.util.units import parse_duration

_INTERVAL: Final = 0.5  # seconds between requests


@click.command()
@click.argument("condition", type=click.Choice(["nodes", "source"]))
@click.option(
    "--timeout", type=parse_duration, metavar="DURATION", default="5m", show_default=True, help="How long to wait."
)
@with_client
def wait(client: AdminClient, condition: str, timeout: float) -> None:
    """Wait until all nodes have caught up, or until the leader replicates from the source.

    `nodes` needs every member to respond, and to have what was committed when the wait began. The next node can then
    be restarted. `source` needs the leader to be connected to the source. Other problems, such as a candidate that is
    down, delay neither. After the timeout it exits with 1, and says what is missing.
    """
    deadline, committed = time.monotonic() + timeout, None
    while True:
        try:
            status = client.get("/v1/status")
        except NoResponseError as error:
            obstacle = str(error)
        else:
            if not (obstacle := leader_obstacle(status)):
                # A fixed target, because under load the followers always trail the newest commit.
                committed = number(field(status, "commit_index")) if committed is None else committed
                lagging = ", ".join(node_obstacles(status, committed).values())
                obstacle = lagging if condition == "nodes" else _source_obstacle(status)
        if not obstacle:
            return
        if time.monotonic() >= deadline:
            raise click.ClickException(f"timed out: {obstacle}")
        time.sleep(_INTERVAL)


def leader_obstacle(status: object) -> str:
    """Return why `status` lacks the leader's view of the members and the source, or ""."""
    leader = field(status, "leader")
    if leader is None or not field(status, "quorum"):
        return "the cluster has no leader with a quorum"
    return f"the leader {text(leader)} is not responding" if leader in items(field(status, "silent")) else ""


def node_obstacles(status: object, committed: int) -> dict[str, str]:
    """Return a phrase for each member that is unreachable or lacks entries up to the index `committed`, by name."""
    obstacles = {}
    for member in items(field(status, "members")):
        name = field(member, "name")
        # A node whose admin API listens on loopback has no URL, and is always among the silent ones.
        silent = field(member, "admin") is not None and name in items(field(status, "silent"))
        if silent or not field(member, "connected"):
            obstacles[str(name)] = f"{text(name)} is unreachable"
        elif field(member, "joining") or number(field(member, "match_index")) < committed:
            obstacles[str(name)] = f"{text(name)} is catching up"
    return obstacles


def _source_obstacle(status: object) -> str:
    state, error = field(status, "source", "state"), field(status, "source", "error")
    return "" if state == "connected" else f"not replicating from the source: {text(error or state)}"
