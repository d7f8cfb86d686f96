"""``kingbus backup``: stores, lists, verifies, fetches and deletes backups."""

import click

from kingbus_node.cli.backup.create import create
from kingbus_node.cli.backup.delete import delete
from kingbus_node.cli.backup.fetch import fetch
from kingbus_node.cli.backup.listing import list_
from kingbus_node.cli.backup.prune import prune
from kingbus_node.cli.backup.scheduled import scheduled
from kingbus_node.cli.backup.verify import verify


@click.group(commands=[create, delete, fetch, list_, prune, scheduled, verify])
def backup() -> None:
    """Take, list, verify and delete database backups in the archive, for point-in-time recovery."""
