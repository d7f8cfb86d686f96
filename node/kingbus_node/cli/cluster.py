"""``kingbus init``, ``members`` and ``leader``: how a cluster begins, who belongs to it, and who leads it."""

from __future__ import annotations

import time
from collections.abc import Sequence
from urllib.parse import quote

import click

from kingbus_node.cli.client import ORDER_SECONDS, AdminClient, asks_a_node
from kingbus_node.cli.output import Format, Report, field, items, output_option, show, tell, text
from kingbus_node.util.addresses import RAFT_PORT, with_port

MEMBER_COLUMNS = ("member", "address", "role", "durable up to", "connected", "priority", "admin")


def member_row(member: object) -> list[str]:
    """One member of ``GET /v1/status`` under ``MEMBER_COLUMNS``."""
    names = ("name", "address", "role", "match_index", "connected", "priority", "admin")
    row = [text(field(member, name)) for name in names]
    row[3] = text(field(member, "match_index") or None)  # 0: a leader has not heard of that disk, whatever is there
    if field(member, "joining") is True:
        row[2] += ", joining"
    return row


@click.command()
@click.option("--voters", type=click.IntRange(1, 99), help="So many nodes shall vote before the source is read.")
@click.option("--from-this-log", is_flag=True, help="Go on with this node's log alone: the majority is gone for good.")
@click.option("--from-archive", is_flag=True, help="Begin with the log that the archive has: all disks are lost.")
@click.option("--archive", metavar="NAME", help="Which one, where several clusters have stored theirs there.")
@output_option
@asks_a_node
def init(
    client: AdminClient,
    form: Format,
    voters: int | None,
    archive: str | None,
    *,
    from_this_log: bool,
    from_archive: bool,
) -> None:
    """Begin a new cluster on the node that is asked. It is alone at first: `kingbus members add` adds the others.

    With --from-this-log a node whose cluster has lost more than half of its disks for good goes on with what it holds.
    What only the lost ones held is given up, and nodes of the old cluster that come back are not let in again.

    With --from-archive a node with an empty disk goes on where the archive ends, with the same files, positions and
    GTIDs. That may take minutes. What the archive lacks comes from the source, and replicas need no change.
    """
    if from_this_log and (voters is not None or from_archive):
        other = "--from-archive" if from_archive else "--voters"
        raise click.UsageError(f"--from-this-log goes on with a cluster: {other} is for a new one")
    if archive is not None and not from_archive:
        raise click.UsageError("--archive is for --from-archive")
    body: dict[str, object] = {"from_this_log": True} if from_this_log else {"voters": voters or 1}
    if from_archive:
        body |= {"from_archive": True, "archive": archive}
    client.refuse_if_others_lead()
    client.ask_only_the_first()
    path, shown = "/v1/init" + "?progress=true" * from_archive, ""
    while field(answer := client.send("POST", path, body, ORDER_SECONDS), "fetching"):
        if not shown:
            click.echo("The node is reading the archive. It continues if you interrupt this command.", err=True)
        step = text(field(answer, "progress") or "still reading the archive")
        if step != shown:
            click.echo(f"{time.strftime('%H:%M:%S')} {step}", err=True)
        shown = step
    show(answer, form, _founded)


def _founded(answer: object) -> Report:
    made = Report()
    made.pairs({"Cluster": text(field(answer, "cluster_id")), "Disk": text(field(answer, "disk"))})
    for warning in items(field(answer, "warnings")):
        made.pairs({"Warning": text(warning)})
    return made


@click.group()
def members() -> None:
    """The nodes that make up the cluster."""


@members.command("list")
@output_option
@asks_a_node
def list_members(client: AdminClient, form: Format) -> None:
    """Show the members, as the leader sees them."""
    show(client.get("/v1/members"), form, _members)


def _members(answer: object) -> Report:
    made = Report()
    made.table(MEMBER_COLUMNS, [member_row(member) for member in items(answer)])
    return made


@members.command("add")
@click.argument("addresses", metavar="ADDRESS...", nargs=-1, required=True)
@click.option("--name", default="", help="The node's name. It tells it itself when it is left out.")
@click.option(
    "--role",
    type=click.Choice(["voter", "learner", "witness"]),
    default="voter",
    show_default=True,
    help="A learner has the log and no vote; a witness votes and is never preferred as leader.",
)
@click.option("--priority", type=int, default=0, show_default=True, help="Leadership drifts to the highest.")
@output_option
@asks_a_node
def add_members(
    client: AdminClient, form: Format, addresses: Sequence[str], name: str, role: str, priority: int
) -> None:
    """Take in the nodes at these addresses (their raft.advertise, host:port), which have been started.

    They receive the log first, and vote when they have caught up. A second voter waits for a third: with two, the loss
    of either would stop the cluster.
    """
    if name and len(addresses) > 1:
        raise click.UsageError("--name is for one node")
    addresses = [with_port(address, RAFT_PORT) for address in addresses]
    answer: object = client.get("/v1/members") if len(addresses) > 1 else None
    known = {field(member, "address") for member in items(answer)}  # the same order again, when not all were started
    if known.issuperset(addresses):
        status = client.get("/v1/status?local=true")
        if field(status, "leader") is None:
            why = text(field(status, "verdict", "text"))
            raise click.ClickException(f"these are members already, and there is no leader that could add any: {why}")
    for address in addresses:
        if address in known:
            click.echo(f"{address} is a member already", err=True)
            continue
        body: dict[str, object] = {"address": address, "name": name, "role": role, "priority": priority}
        answer = client.send("POST", "/v1/members", body, ORDER_SECONDS)
    show(answer, form, _members)


@members.command("remove")
@click.argument("name")
@asks_a_node
def remove_member(client: AdminClient, name: str) -> None:
    """Remove the member NAME (or the one at that address). The leader hands over before it goes."""
    client.send("DELETE", f"/v1/members/{quote(name, safe='')}", seconds=ORDER_SECONDS)


@click.group()
def leader() -> None:
    """The node that reads from the source."""


@leader.command("show")
@output_option
@asks_a_node
def show_leader(client: AdminClient, form: Format) -> None:
    """Show who leads, and since which term."""
    status = client.get("/v1/status?local=true")
    found = next((one for one in items(field(status, "members")) if field(one, "role") == "leader"), None)
    names = ("leader", "term")
    answer = {name: field(status, name) for name in names} | {name: field(found, name) for name in ("address", "admin")}
    if answer["leader"] is None:
        raise click.ClickException("there is no leader now")
    show(answer, form, _leader)


def _leader(answer: object) -> Report:
    made = Report()
    made.pairs(
        {
            "Leader": text(field(answer, "leader")),
            "Term": text(field(answer, "term")),
            "Address": text(field(answer, "address")),
            "Admin": text(field(answer, "admin")),
        }
    )
    return made


@leader.command("transfer")
@click.argument("node", required=False)
@output_option
@asks_a_node
def transfer(client: AdminClient, form: Format, node: str | None) -> None:
    """Hand the leadership to NODE, or to the follower that is best placed. Replicas notice nothing."""
    answer = client.send("POST", "/v1/leader/transfer", {"to": node}, ORDER_SECONDS)
    leads = text(field(answer, "leader"))
    tell(answer, form, f"{leads} leads")
    priorities = {text(field(one, "name")): field(one, "priority") for one in items(client.get("/v1/members"))}
    higher = [name for name, priority in priorities.items() if _number(priority) > _number(priorities.get(leads))]
    if higher:
        click.echo(f"{', '.join(higher)} takes the lead back soon: it has a higher raft.priority", err=True)


def _number(value: object) -> int:
    return value if isinstance(value, int) else 0
