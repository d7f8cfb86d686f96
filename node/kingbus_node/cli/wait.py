"""``kingbus wait``: waits for one condition. Unlike ``status --check``, it ignores unrelated problems."""

from typing import Final

import click

from kingbus_node.api.client import AdminClient
from kingbus_node.api.connection import NoResponseError
from kingbus_node.api.obstacles import leader_obstacle, node_obstacles
from kingbus_node.api.source import Source
from kingbus_node.cli.client import with_client
from kingbus_node.cli.options import Duration
from kingbus_node.cli.output import printable
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.waiting import polling

_INTERVAL: Final = 0.5  # seconds between requests


@click.command()
@click.argument("condition", type=click.Choice(["nodes", "source"]))
@click.option(
    "--timeout",
    type=Duration(),
    default="5m",
    show_default=True,
    help="How long to wait before giving up with exit code 1.",
)
@with_client
def wait(client: AdminClient, condition: str, timeout: float) -> None:
    """Wait until all nodes have caught up, or until the leader replicates from the source.

    `nodes` waits until every node responds, and has all that was committed when the wait began. Use it between the
    steps of a rolling restart. `source` waits until the leader is connected to the source. Both ignore other problems,
    such as a failover candidate that is down. After the timeout, the command says what is missing and exits with 1.
    """
    committed = None
    obstacle: Text = ""
    for _ in polling(timeout, _INTERVAL):
        try:
            status = client.status()
        except NoResponseError as error:
            obstacle = Message(error)
        else:
            if not (obstacle := leader_obstacle(status)):
                # A fixed target, because under load the followers always trail the newest commit.
                committed = status.commit_index if committed is None else committed
                lagging = ", ".join(node_obstacles(status, committed).values())
                obstacle = lagging if condition == "nodes" else _source_obstacle(status.source)
        if not obstacle:
            return
    raise click.ClickException(f"timed out: {printable(obstacle, lines=True)}")


def _source_obstacle(source: Source) -> Text:
    if source.state == "connected":
        return ""
    return Message("not replicating from the source: ", source.error or source.state)
