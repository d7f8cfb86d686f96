"""``kingbus init``, ``members`` and ``leader``: bootstrap, membership and leadership."""

import time
from collections.abc import Sequence
from functools import partial

import click

from kingbus_node.api.client import AdminClient
from kingbus_node.api.cluster import BootstrapResult, Member
from kingbus_node.cli.client import with_client
from kingbus_node.cli.options import archive_option
from kingbus_node.cli.output import Format, Report, output_option, print_result, printable, show, text
from kingbus_node.util.addresses import RAFT_PORT, with_port
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

MEMBER_COLUMNS = ("member", "address", "role", "durable up to", "connected", "priority", "admin")


def member_row(member: Member) -> list[str]:
    """Format a member as a row of ``MEMBER_COLUMNS``."""
    role = member.role + (", joining" if member.joining else "")
    durable = member.match_index or None  # 0 means that the leader has not heard from it yet
    return [*map(text, (member.name, member.address, role, durable, member.connected, member.priority, member.admin))]


@click.command()
@click.option(
    "--voters",
    type=click.IntRange(1, 99),
    help="Start replicating from the source only once the cluster has this many voting nodes.",
)
@click.option(
    "--force-new-cluster",
    is_flag=True,
    help="Create a new cluster from the binlogs on this node, after a majority of the nodes is lost permanently. "
    "Transactions that only the lost nodes had are discarded.",
)
@click.option(
    "--from-archive",
    is_flag=True,
    help="Recreate the cluster from its binlog archive in object storage, after the disks of all nodes are lost.",
)
@click.option(
    "--continue-archive",
    is_flag=True,
    help="Recreate the cluster from the archive in object storage if that holds binlogs. Otherwise, create an empty "
    "cluster. Meant for installation scripts.",
)
@archive_option
@output_option
@with_client
def init(
    client: AdminClient,
    form: Format,
    voters: int | None,
    archive: str | None,
    *,
    force_new_cluster: bool,
    from_archive: bool,
    continue_archive: bool,
) -> None:
    """Bootstrap a new cluster on one node. Then add the other nodes with `kingbus members add`.

    Use --force-new-cluster on a surviving node if a majority of the disks is lost permanently. Transactions that only
    the lost nodes had are discarded, and nodes of the old cluster are refused if they return.

    With --from-archive, an empty node continues where the archive ends, with the same files, positions and GTIDs. This
    can take minutes. The source supplies what the archive lacks, and replicas need no change.

    Use --continue-archive in scripts. If it finds an archive, the cluster routes applications to no server until you
    name the source, so that an empty database cannot take the place of a lost one.
    """
    if force_new_cluster and (voters is not None or from_archive or continue_archive):
        other = "--from-archive" if from_archive else "--continue-archive" if continue_archive else "--voters"
        raise click.UsageError(f"--force-new-cluster cannot be combined with {other}")
    if archive is not None and not from_archive:
        raise click.UsageError("--archive requires --from-archive")
    client.refuse_if_cluster_exists()
    client.use_first_node()
    bootstrap = partial(
        client.bootstrap,
        voters or 1,
        force_new_cluster=force_new_cluster,
        from_archive=from_archive,
        continue_archive=continue_archive,
        archive=archive,
    )
    shown = ""
    while (result := bootstrap()).fetching:
        if not shown:
            click.echo("The node is reading the archive. It continues if you interrupt this command.", err=True)
        step = text(result.progress or "still reading the archive")
        if step != shown:
            click.echo(f"{time.strftime('%H:%M:%S')} {step}", err=True)
        shown = step
    show(client.last_json, form, _bootstrap_report(result))


def _bootstrap_report(result: BootstrapResult) -> Report:
    report = Report().pairs({"Cluster": text(result.cluster_id), "Incarnation": text(result.disk)})
    for warning in result.warnings:
        report.pairs({"Warning": warning})
    return report


@click.group()
def members() -> None:
    """List, add and remove the nodes of the cluster."""


@members.command("list")
@output_option
@with_client
def list_members(client: AdminClient, form: Format) -> None:
    """List the members of the cluster, as the leader sees them."""
    listed = client.members()
    show(client.last_json, form, _members_report(listed))


def _members_report(listed: Sequence[Member]) -> Report:
    return Report().table(MEMBER_COLUMNS, [member_row(member) for member in listed])


@members.command("add")
@click.argument("addresses", metavar="ADDRESS...", nargs=-1, required=True)
@click.option(
    "--name",
    default="",
    help="The name of the new node, as in its node.name setting. By default, the node is asked for its name.",
)
@click.option(
    "--role",
    type=click.Choice(["voter", "learner", "witness"]),
    default="voter",
    show_default=True,
    help="The node's role in leader elections. All roles store the binlogs. A voter votes, and a learner does not. A "
    "witness votes too, but is never preferred as leader.",
)
@click.option(
    "--priority",
    type=int,
    default=0,
    show_default=True,
    help="The node's priority in leader elections. The node with the highest number is preferred as leader.",
)
@output_option
@with_client
def add_members(
    client: AdminClient, form: Format, addresses: Sequence[str], name: str, role: str, priority: int
) -> None:
    """Add running nodes to the cluster. ADDRESS is a node's raft.advertise, as HOST:PORT.

    A new node receives the log first, and votes once it has caught up. A second node gets its vote only together with a
    third, because with two voters the loss of either would stop the cluster.
    """
    if name and len(addresses) > 1:
        raise click.UsageError("--name requires a single ADDRESS")
    addresses = [with_port(address, RAFT_PORT) for address in addresses]
    listed = client.members() if len(addresses) > 1 else ()
    response = client.last_json
    known = {member.address for member in listed}  # skip those that an earlier attempt has added
    if known.issuperset(addresses) and (status := client.status(local=True)).leader is None:
        why = text(status.verdict.text if status.verdict else None)
        raise click.ClickException(f"these nodes are members already, and the cluster has no leader: {why}")
    for address in addresses:
        if address in known:
            click.echo(f"{address} is a member already", err=True)
        else:
            listed = client.add_member(address, name, role, priority)
            response = client.last_json
    show(response, form, _members_report(listed))


@members.command("remove")
@click.argument("name")
@with_client
def remove_member(client: AdminClient, name: str) -> None:
    """Remove a member from the cluster, by NAME or address. A leader transfers leadership first."""
    client.remove_member(name)


@click.group()
def leader() -> None:
    """Show or change the leader, which is the node that replicates from the source."""


@leader.command("show")
@output_option
@with_client
def show_leader(client: AdminClient, form: Format) -> None:
    """Show which node is the leader, and the Raft term, a number that grows with each election."""
    status = client.status(local=True)
    if status.leader is None:
        raise click.ClickException(printable(Message("there is no leader: run ", suggest("status"), " for the reason")))
    address, admin = next(((one.address, one.admin) for one in status.members if one.role == "leader"), (None, None))
    response = {"leader": status.leader, "term": status.term, "address": address, "admin": admin}
    show(response, form, Report().pairs({name.title(): text(value) for name, value in response.items()}))


@leader.command("transfer")
@click.argument("node", required=False)
@output_option
@with_client
def transfer(client: AdminClient, form: Format, node: str | None) -> None:
    """Make NODE the leader of the Kingbus cluster, or by default the best follower. Replicas stay connected."""
    elected = client.transfer_leadership(node)
    print_result(client.last_json, form, f"{text(elected)} is the leader")
    warning = client.last_json.get("warning") if isinstance(client.last_json, dict) else None
    priorities = {member.name: member.priority for member in client.members()}
    higher = [text(name) for name, priority in priorities.items() if priority > priorities.get(elected, 0)]
    if higher:
        click.echo(f"leadership will soon return to {', '.join(higher)}, with a higher raft.priority", err=True)
    elif warning:
        click.echo(text(warning), err=True)
