"""``kingbus gtid``: the cluster's GTID sets, and a calculator for such sets."""

import click

from kingbus_node.api.client import AdminClient
from kingbus_node.cli.client import with_client
from kingbus_node.cli.output import Format, output_option, print_result, printable, text
lazy from kingbus_node.cli import gtid_sets


@click.group()
def gtid() -> None:
    """Show the cluster's GTID sets, and compare GTID sets.

    A and B are sets as a server prints them: uuid:1-5,... for MySQL (with or without tags), or 0-1-5,... for MariaDB.
    """


def _print_set(client: AdminClient, form: Format, name: str, gtids: str) -> None:
    if client.stale:
        click.echo(printable(client.stale), err=True)
    print_result({name: gtids}, form, printable(gtids.replace("\n", "")))  # one line, for use in other commands


@gtid.command("executed")
@output_option
@with_client
def executed(client: AdminClient, form: Format) -> None:
    """Print the node's executed GTID set: all transactions in its log, including purged ones."""
    _print_set(client, form, "executed", client.status(local=True).gtid.executed)


@gtid.command("purged")
@output_option
@with_client
def purged(client: AdminClient, form: Format) -> None:
    """Print the node's purged GTID set: executed transactions that are in no binlog file."""
    _print_set(client, form, "purged", client.status(local=True).gtid.purged)


@gtid.command("subtract")
@click.argument("a")
@click.argument("b")
@output_option
def subtract(a: str, b: str, form: Format) -> None:
    """Print the GTIDs that are in set A and not in set B. For MariaDB, print the GTIDs of A that are ahead of B."""
    left = gtid_sets.subtract(a, b)
    print_result({"gtids": left}, form, left)


@gtid.command("contains")
@click.argument("a")
@click.argument("b")
@output_option
@click.pass_context
def contains(context: click.Context, a: str, b: str, form: Format) -> None:
    """Check whether GTID set A contains all of set B. Exit with 0 if it does, and with 1 if not."""
    found = not gtid_sets.subtract(b, a)
    print_result({"contains": found}, form, text(found))
    context.exit(0 if found else 1)
