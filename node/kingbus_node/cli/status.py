"""``kingbus status``: shows the cluster's health and state, once or repeatedly."""

import contextlib
import sys
import time
from collections.abc import Sequence
from typing import NoReturn

import click
from rich.console import Console, RenderableType
from rich.live import Live
from rich.text import Text

from kingbus_node.api.binlogs import Storage
from kingbus_node.api.client import AdminClient
from kingbus_node.api.cluster import CopyProgress, Gtid, Member, QueryConnections, Status
from kingbus_node.api.connection import AdminError, NoResponseError
from kingbus_node.api.failover import LastFailover, LastPromotion, Protection, SavedErrant, ServerHealth
from kingbus_node.api.placement import Placement
from kingbus_node.api.replicas import Replica
from kingbus_node.api.source import Source
from kingbus_node.cli.archive import backup_rows, format_recoverable
from kingbus_node.cli.client import with_client
from kingbus_node.cli.cluster import MEMBER_COLUMNS, member_row
from kingbus_node.cli.health import HealthLines, break_first_line
from kingbus_node.cli.options import Duration
from kingbus_node.cli.output import (
    Format,
    Report,
    ago,
    as_json,
    numbered,
    output_option,
    print_result,
    seconds,
    show,
    size,
    text,
    utc,
)
from kingbus_node.cli.replicas import add_connected
from kingbus_node.cli.standby import standby_rows, takeover_rows
from kingbus_node.cli.typed import spelling
from kingbus_node.util import problems
from kingbus_node.util.listing import counted
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import Suggestion, suggest


@click.command()
@output_option
@click.option("--watch", is_flag=True, help="Refresh the status until Ctrl-C.")
@click.option(
    "--check",
    is_flag=True,
    help="Print only the health, and exit with 0 (healthy), 1 (degraded), 2 (down) or 3 (unknown, such as with a wrong "
    "token).",
)
@click.option(
    "--interval",
    type=Duration(minimum=0.1),
    default="1s",
    show_default=True,
    help="The time between refreshes with --watch.",
)
@with_client
def status(client: AdminClient, form: Format, watch: bool, check: bool, interval: float) -> None:
    """Show the cluster's health, members, source, GTID sets and connected replicas."""
    if check:
        _check(client, form)
    try:
        if watch:
            with contextlib.suppress(KeyboardInterrupt):
                _watch(client, form, interval)
        else:
            _show(client, form)
    except AdminError as error:
        raise click.ClickException(break_first_line(error)) from error


def _show(client: AdminClient, form: Format) -> None:
    current = client.status(disconnected=form == "table")  # JSON and YAML keep the API's default
    show(client.last_json, form, report(current))


def _check(client: AdminClient, form: Format) -> NoReturn:
    """Run ``status --check``: print the health and exit with its code. The cluster is down if no node responds, and at
    best degraded if one is skipped. A client-side failure, such as a wrong token, leaves the health unknown.
    """
    try:
        verdict = client.status().verdict
    except AdminError as error:
        state, code = ("down", 2) if isinstance(error, NoResponseError) else ("unknown", 3)
        print_result({"state": state, "text": str(error)}, form, f"{state.capitalize()}: {break_first_line(error)}")
        sys.exit(code)
    health = HealthLines(verdict, skipped=client.skipped)
    lines = [health.headline, *(f"- {line}" for line in health.details)]
    print_result({"state": health.state, "text": health.text}, form, "\n".join(lines))
    sys.exit({"healthy": 0, "degraded": 1}.get(health.state, 2))


def _watch(client: AdminClient, form: Format, interval: float) -> None:
    console = Console(highlight=False)
    if form == "table" and console.is_terminal:
        with Live(console=console, auto_refresh=False, screen=True) as live:
            while True:
                live.update(_view(client), refresh=True)
                time.sleep(interval)
    while True:
        if form == "json":
            client.status()
            click.echo(as_json(client.last_json))  # one object per line, for line-based readers
        else:
            _show(client, form)
            click.echo("---")
        time.sleep(interval)


def _view(client: AdminClient) -> RenderableType:
    """Return one screen of --watch: the status, or the error, so that watching continues while a node restarts."""
    try:
        return report(client.status(disconnected=True)).renderable
    except AdminError as error:
        return Text(break_first_line(error), style="bold red")


def report(status: Status) -> Report:
    source = status.source
    archive = status.archive
    health = HealthLines(status.verdict)
    result = Report().pairs(
        {
            "Cluster": health.headline,
            **numbered("Problem", health.details),
            "Node": f"{text(status.node)}, {status.role} in term {status.term}",
            "Leader": text(status.leader),
            "Ready": _format_ready(status, health),
            **_unprinted_row("Waiting", status.waiting_for, health),
            **_unprinted_row("Cannot lead", status.suspended, health),
            **({"Copying": _format_copying(status.copying)} if status.copying else {}),
            "Log": f"{status.commit_index} of {status.last_index} entries committed, "
            f"last entry from term {status.last_term}",
            "Source": _format_source(source),
            **acknowledger_rows(source),
            **(_unprinted_row("Error", source.error, health) if source.error else {"Error": "-"}),
            **missing_rows(source),
            **numbered("Warning", source.warnings),
            **retention_rows(source),
            **standby_rows(status.standby),
            **_protection_rows(status.protected, health),
            **_placement_rows(status.placement),
            **_hook_rows(status.servers),
            **_tuning_rows(status.servers),
            **_read_rows(status.servers),
            **_comparison_rows(status.servers),
            **takeover_rows(status.takeover),
            **_promotion_rows(status.last_failover, status.later_promotion),
            **_saved_errant_rows(status.saved_errant),
            **({"Archive": format_recoverable(archive), **backup_rows(archive)} if archive else {}),
            **_passthrough_rows(status.query_connections),
            **({"Not in effect": Message.join("; ", status.overruled)} if status.overruled else {}),
            **_restart_rows(status.members),
            "Received": format_received(source),
            **_gtid_rows(status.gtid),
            "Storage": _format_storage(status.storage),
        }
    )
    result.table((*MEMBER_COLUMNS, "version"), [[*member_row(one), text(one.version)] for one in status.members])
    _add_places(result, status.placement)
    add_connected(result, [replica for replica in status.replicas if replica.connected])
    missing = _disconnected_rows([replica for replica in status.replicas if not replica.connected])
    if status.silent:
        missing["No response"] = Message(", ".join(status.silent), ": replicas connected there are not shown")
    return result.pairs(missing) if missing else result


def _unprinted_row(name: str, reason: problems.Text | None, health: HealthLines) -> dict[str, str]:
    return {name: new} if reason and (new := health.join_unprinted([reason])) else {}


def _restart_rows(members: Sequence[Member]) -> dict[str, str]:
    """Name the nodes whose files have changes that wait for a restart, and those keys."""
    waiting: dict[str, list[str]] = {}
    for member in members:
        if member.config and member.config.needs_restart:
            waiting.setdefault(", ".join(member.config.needs_restart), []).append(member.name)
    lines = [f"{', '.join(sorted(names))}: to apply {keys}" for keys, names in waiting.items()]
    return {"Needs restart": "; ".join(lines)} if lines else {}


def acknowledger_rows(source: Source) -> dict[str, str]:
    """Say that Kingbus leaves semi-sync acknowledgements to other replicas, if it does, and how to end that."""
    if not (others := source.other_acknowledgers):
        return {}
    return {
        "Acknowledging": f"no, since the source has had other semi-sync replicas ({others} seen). To go back, "
        "see docs/reference/sources.md#other-semi-sync-replicas"
    }


def retention_rows(source: Source) -> dict[str, str]:
    """Say how long the cluster may be away. If that is too short, the cluster's health gives the remedy."""
    if not (retention := source.retention):
        return {}
    remedy = "" if retention.too_short else retention.remedy
    return {"May be away": text(retention.text) + (f". {remedy}" if remedy else "")}


def missing_rows(source: Source) -> dict[str, str]:
    """List the log's transactions that the source lacks, and each way to continue with its command below it."""
    if not (missing := source.missing_transactions):
        return {}
    rows = {
        "Missing": f"{counted(missing.count, 'transaction')} on {missing.endpoint}: {text(missing.gtids)}",
        **({"Reused": f"for other transactions there: {missing.reused}"} if missing.reused else {}),
        "Save them": _format_command(missing.typed_save),
    }
    for number, way in enumerate(missing.ways, 1):
        rows |= {f"Option {number}": text(way.text), f"Command {number}": _format_command(way.typed_command)}
    return rows


def _protection_rows(protected: Protection | None, health: HealthLines) -> dict[str, str]:
    if protected is None or protected.state == "off":
        return {}
    reasons = health.join_unprinted(protected.reasons)
    if protected.state == "protected":
        answer = "yes"
    else:
        answer = f"no: {reasons}" if reasons else "no"
    return {"Protected": answer, **failover_time_rows(protected)}


def failover_time_rows(protected: Protection) -> dict[str, str]:
    """Say how long a failover would take now, if the leader knows."""
    if protected.failover_seconds is None:
        return {}
    return {"Failover": f"would pause writes for about {seconds(protected.failover_seconds)}"}


def _placement_rows(placement: Placement | None) -> dict[str, str]:
    if placement is None:
        return {}
    rows = {"Placement": text(". ".join(filter(None, (placement.summary, placement.advice))))}
    if placement.unmatched:
        rows["Unmatched"] = text(placement.describe_unmatched())
    return rows


def _add_places(report: Report, placement: Placement | None) -> None:
    """Add a table of the nodes' and servers' places, unless all have the same."""
    members = () if placement is None else placement.members
    if len({(one.host, one.zone) for one in members}) > 1:
        rows = [[text(one.name), one.kind, text(one.host or "unknown"), text(one.zone or None)] for one in members]
        report.table(("name", "kind", "host", "zone"), rows)


def _hook_rows(servers: Sequence[ServerHealth]) -> dict[str, problems.Text]:
    """Name the servers without the shutdown hook. A pod's hook runs only at its end, and so cannot announce itself."""
    if spelling().is_plugin or not (names := [one.server for one in servers if one.lacks_hook]):
        return {}
    why = f"{', '.join(names)}: a source that stops without it is not replaced. Run "
    return {"No shutdown hook": Message(why, suggest("source install-hook", *names))}


def _tuning_rows(servers: Sequence[ServerHealth]) -> dict[str, problems.Text]:
    """Say which replicas lack the fastest settings, and what would change that."""
    lines = []
    for one in servers:
        if one.few_workers:
            tune = suggest("candidates tune", one.server)
            lines.append(Message(f"{one.server} has few applier threads. For fast failovers under load, run ", tune))
        elif one.tuning_obstacle:
            lines.append(Message(one.server, " ", one.tuning_obstacle))
    return numbered("Slow apply", list(map(text, lines)))


def _read_rows(servers: Sequence[ServerHealth]) -> dict[str, problems.Text]:
    """Say which servers take reads, and why the others do not."""
    readers = [_describe_reader(one) for one in servers if one.takes_reads]
    others = [text(Message(one.server, " ", one.read_obstacle)) for one in servers if one.read_obstacle]
    return {"Reads": ", ".join(readers) or "no server", **numbered("No reads", others)} if readers or others else {}


def _describe_reader(server: ServerHealth) -> str:
    detail = "the source" if server.role == "source" else _describe_lag(server.applied_lag_seconds)
    if server.full:
        detail += ", near max_connections"
    return f"{text(server.server)} ({detail})"


def _describe_lag(seconds: float | None) -> str:
    return "lag unknown" if seconds is None else f"{seconds:.0f} s behind"


def _comparison_rows(servers: Sequence[ServerHealth]) -> dict[str, str]:
    """Say when each candidate was last compared with the source, once any managed server has been."""
    times = [
        f"{text(one.server)} {ago(one.compared_at) if one.compared_at else 'never'}"
        + (" (comparing now)" if one.comparing else "")
        for one in servers
        if one.role != "source"
    ]
    has_begun = any(one.compared_at or one.comparing for one in servers)
    return {"Last compared": ", ".join(times)} if times and has_begun else {}


def _promotion_rows(failover: LastFailover | None, promotion: LastPromotion | None) -> dict[str, str]:
    rows = {}
    if failover:
        how = "automatic" if failover.automatic else "by command"
        loss = "" if failover.protected else ", possible loss accepted"
        rows["Last failover"] = f"{_format_promotion(failover)} ({how}{loss}): {text(failover.reason)}"
    if promotion:
        rows["Last promotion"] = _format_promotion(promotion)
    return rows


def _saved_errant_rows(saved: Sequence[SavedErrant]) -> dict[str, Message]:
    """Name the newest file of errant transactions that has not been dismissed."""
    if not (waiting := [one for one in saved if not one.dismissed]):
        return {}
    *others, newest = waiting
    undone = f"{counted(newest.transactions, 'errant transaction')} of {newest.server}, saved {saved_where(newest)}: "
    more = Message(f". For {len(others)} more, run ", suggest("source errant list")) if others else ""
    return {"Undone": Message(undone, suggest("source errant fetch", newest.id), more)}


def saved_where(saved: SavedErrant) -> str:
    if saved.archive:
        return f"in {saved.archive}"
    return f"on {', '.join(saved.nodes)}" if saved.nodes else "only in the file of the command that undid them"


def _format_promotion(promotion: LastFailover | LastPromotion) -> str:
    return f"{utc(promotion.time)} from {text(promotion.former)} to {promotion.to}"


def _gtid_rows(gtid: Gtid) -> dict[str, str]:
    if gtid.position:
        return {"Position": f"{gtid.position} (the source has no GTIDs)"}
    return {"Executed": text(gtid.executed), "Purged": text(gtid.purged)}


def _passthrough_rows(connections: QueryConnections | None) -> dict[str, str]:
    if connections is None or not connections.open:
        return {}
    return {"Pass-through": f"{connections.open} of {connections.limit} connections from this node to the source"}


def _disconnected_rows(replicas: Sequence[Replica]) -> dict[str, Message]:
    """Summarize the disconnected replicas. A refused one stays stopped until an administrator restarts it."""
    if not replicas:
        return {}
    rows = {"Disconnected": Message(f"{counted(len(replicas), 'replica')}: see ", suggest("replicas list", "--all"))}
    if refused := [replica.id for replica in replicas if replica.error]:
        remedy = "fix the error, then restart replication there. For one that is gone, run "
        rows["Refused"] = Message(
            ", ".join(refused), ": ", remedy, suggest("replicas forget", refused[0] if len(refused) == 1 else "ID")
        )
    return rows


def _format_ready(status: Status, health: HealthLines) -> str:
    reasons = health.join_unprinted(status.typed_reasons())
    return text(status.ready) + (f" ({reasons})" if reasons else "")


def _format_copying(copying: CopyProgress) -> str:
    done = copying.done_bytes
    total = copying.total_bytes
    share = f" ({100 * done // total} %)" if total else ""
    return f"{size(done)} of {size(total)}{share} of the log from {text(copying.peer)}"


def _format_source(source: Source) -> str:
    parts = [format_endpoint(source), source.state]
    if source.state == "connected" and source.other_acknowledgers:
        parts.append("semi-sync left to other replicas")
    elif source.state == "connected":  # otherwise "semi-sync off" would suggest that the source's commits do not wait
        ignored = "" if source.waits else " (the source does not wait)"
        parts.append(f"semi-sync {'on' if source.semi_sync else 'off'}{ignored}")
    if source.lag_seconds is not None:
        parts.append(f"lag {seconds(source.lag_seconds)}")
    return ", ".join(parts)


def format_endpoint(source: Source) -> str:
    return text(source.endpoint) + (f" ({source.version})" if source.version else "")


def format_received(source: Source) -> str:
    return f"{source.file}:{text(source.position)}" if source.file else "-"


def _format_storage(storage: Storage) -> str:
    return (
        f"{size(storage.bytes)} in {counted(storage.segments, 'segment')}, "
        f"oldest {ago(storage.oldest) if storage.oldest else '-'}, {size(storage.free_bytes)} free"
        + (f", {storage.damaged} CORRUPT" if storage.damaged else "")
    )


def _format_command(command: Suggestion | str) -> str:
    return text(spelling().command(command) if isinstance(command, Suggestion) else command)
