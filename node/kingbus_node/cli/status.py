"""``kingbus status``: shows the cluster's health and state, once or repeatedly."""

from __future__ import annotations

import contextlib
import sys
import time
from collections.abc import Sequence
from typing import NoReturn

import click
from rich.console import Console, RenderableType
from rich.live import Live
from rich.text import Text

from kingbus_node.api.client import AdminClient
from kingbus_node.api.connection import AdminError, NoResponseError
from kingbus_node.api.replicas import Replica
from kingbus_node.cli.archive import backup_line, format_recoverable
from kingbus_node.cli.client import with_client
from kingbus_node.cli.cluster import MEMBER_COLUMNS, member_row
from kingbus_node.cli.health import Health, break_first_line
from kingbus_node.cli.output import (
    Format,
    Report,
    as_json,
    field,
    items,
    output_option,
    print_result,
    seconds,
    show,
    size,
    text,
    utc,
)
from kingbus_node.cli.replicas import add_connected
from kingbus_node.util.typed_json import decode
from kingbus_node.util.units import parse_duration


def _interval(given: str) -> float:
    interval = parse_duration(given)
    if interval < 0.1:
        raise ValueError("expected 100ms or more")
    return interval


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
    type=_interval,
    metavar="DURATION",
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
            show(client.get(_path(form)), form, report)
    except (click.ClickException, AdminError) as error:
        raise click.ClickException(break_first_line(str(error))) from error


def _path(form: Format) -> str:
    """Return the request path. Only the table includes disconnected replicas; JSON and YAML keep the API's default."""
    return "/v1/status?all=true" if form == "table" else "/v1/status"


def _check(client: AdminClient, form: Format) -> NoReturn:
    """Run ``status --check``: print the health and exit with its code. The cluster is down if no node responds, and at
    best degraded if one is skipped. A client-side failure, such as a wrong token, leaves the health unknown.
    """
    try:
        response = client.get("/v1/status")
    except (click.ClickException, AdminError) as error:
        state, code = ("down", 2) if isinstance(error, NoResponseError) else ("unknown", 3)
        print_result(
            {"state": state, "text": str(error)}, form, f"{state.capitalize()}: {break_first_line(str(error))}"
        )
        sys.exit(code)
    health = Health(field(response, "verdict"), skipped=client.skipped)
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
        response = client.get(_path(form))
        if form == "json":
            click.echo(as_json(response))  # one object per line, for line-based readers
        else:
            show(response, form, report)
            click.echo("---")
        time.sleep(interval)


def _view(client: AdminClient) -> RenderableType:
    """Return one screen of --watch: the status, or the error, so that watching continues while a node restarts."""
    try:
        return report(client.get(_path("table"))).renderable
    except (click.ClickException, AdminError) as error:
        return Text(break_first_line(str(error)), style="bold red")


def report(response: object) -> Report:
    """Format the response of ``GET /v1/status``."""
    result = Report()
    source, storage, suspended, copying, waiting = (
        field(response, name) for name in ("source", "storage", "suspended", "copying", "waiting_for")
    )
    overruled = "; ".join(text(sentence) for sentence in items(field(response, "overruled")))
    health, segments = Health(field(response, "verdict")), field(storage, "segments")
    result.pairs(
        {
            "Cluster": health.headline,
            **{f"Problem {number}": line for number, line in enumerate(health.details, 1)},
            "Node": "{}, {} in term {}".format(*(text(field(response, name)) for name in ("node", "role", "term"))),
            "Leader": text(field(response, "leader")),
            "Ready": _format_ready(response, health),
            **_unprinted_row("Waiting", waiting, health),
            **_unprinted_row("Cannot lead", suspended, health),
            **({"Copying": _format_copying(copying)} if copying else {}),
            "Log": "{} of {} entries committed, last entry from term {}".format(
                *(text(field(response, name)) for name in ("commit_index", "last_index", "last_term"))
            ),
            "Source": _format_source(source),
            **acknowledger_rows(source),
            **(_unprinted_row("Error", error, health) if (error := field(source, "error")) else {"Error": "-"}),
            **missing_rows(source),
            **{f"Warning {number}": text(item) for number, item in enumerate(items(field(source, "warnings")), 1)},
            **retention_rows(source),
            **_protection_rows(field(response, "protected"), health),
            **_promotion_rows(field(response, "last_failover"), field(response, "later_promotion")),
            **_saved_errant_rows(items(field(response, "saved_errant"))),
            **({"Archive": format_recoverable(archived)} if (archived := field(response, "archive")) else {}),
            **backup_line(archived),
            **_passthrough_rows(field(response, "query_connections")),
            **({"Not in effect": overruled} if overruled else {}),
            **_restart_rows(items(field(response, "members"))),
            "Received": f"{field(source, 'file')}:{text(field(source, 'position'))}" if field(source, "file") else "-",
            **_gtid_rows(field(response, "gtid")),
            "Storage": f"{size(field(storage, 'bytes'))} in {text(segments)} segment{'' if segments == 1 else 's'}, "
            f"oldest {_age(field(storage, 'oldest'))}, {size(field(storage, 'free_bytes'))} free"
            + (f", {text(field(storage, 'damaged'))} CORRUPT" if field(storage, "damaged") else ""),
        }
    )
    members = items(field(response, "members"))
    result.table((*MEMBER_COLUMNS, "version"), [[*member_row(item), text(field(item, "version"))] for item in members])
    replicas = items(field(response, "replicas"))
    connected = [replica for replica in replicas if field(replica, "connected") is not False]
    add_connected(result, [decode(Replica, replica) for replica in connected])
    unreachable = [text(name) for name in items(field(response, "silent"))]
    no_response = (
        {"No response": f"{', '.join(unreachable)}: replicas connected there are not shown"} if unreachable else {}
    )
    if (
        missing := _disconnected_rows([replica for replica in replicas if field(replica, "connected") is False])
        | no_response
    ):
        result.pairs(missing)
    return result


def _unprinted_row(name: str, reason: object, health: Health) -> dict[str, str]:
    return {name: new} if reason and (new := health.join_unprinted([reason])) else {}


def _restart_rows(members: Sequence[object]) -> dict[str, str]:
    """Name the nodes whose files have changes that wait for a restart, and those keys."""
    waiting: dict[str, list[str]] = {}
    for member in members:
        if keys := items(field(field(member, "config"), "needs_restart")):
            waiting.setdefault(", ".join(map(text, keys)), []).append(text(field(member, "name")))
    lines = [f"{', '.join(sorted(names))}: to apply {keys}" for keys, names in waiting.items()]
    return {"Needs restart": "; ".join(lines)} if lines else {}


def acknowledger_rows(source: object) -> dict[str, str]:
    """Say that Kingbus leaves semi-sync acknowledgements to other replicas, if it does, and how to end that."""
    if not (others := field(source, "other_acknowledgers")):
        return {}
    return {
        "Acknowledging": f"no, since the source has had other semi-sync replicas ({text(others)} seen). To go back, "
        "see docs/reference/sources.md#other-semi-sync-replicas"
    }


def retention_rows(source: object) -> dict[str, str]:
    """Say how long the cluster may be away. If that is too short, the cluster's health gives the remedy."""
    if not (retention := field(source, "retention")):
        return {}
    remedy = "" if field(retention, "too_short") else field(retention, "remedy")
    return {"May be away": text(field(retention, "text")) + (f". {remedy}" if remedy else "")}


def missing_rows(source: object) -> dict[str, str]:
    """List the log's transactions that the source lacks, and each way to continue with its command below it."""
    if not (missing := field(source, "missing_transactions")):
        return {}
    count, reused = field(missing, "count"), field(missing, "reused")
    rows = {
        "Missing": f"{text(count)} transaction{'' if count == 1 else 's'} on {text(field(missing, 'endpoint'))}: "
        + text(field(missing, "gtids")),
        **({"Reused": f"for other transactions there: {text(reused)}"} if reused else {}),
        "Save them": text(field(missing, "save")),
    }
    for number, way in enumerate(items(field(missing, "ways")), 1):
        rows |= {f"Option {number}": text(field(way, "text")), f"Command {number}": text(field(way, "command"))}
    return rows


def _protection_rows(protected: object, health: Health) -> dict[str, str]:
    state = field(protected, "state")
    if state in (None, "off"):
        return {}
    reasons = health.join_unprinted(items(field(protected, "reasons")))
    return {"Protected": "yes" if state == "protected" else f"no: {reasons}" if reasons else "no"}


def _promotion_rows(failover: object, promotion: object) -> dict[str, str]:
    rows = {}
    if failover:
        how = "automatic" if field(failover, "automatic") else "by command"
        loss = "" if field(failover, "protected") else ", possible loss accepted"
        reason = text(field(failover, "reason"))
        rows["Last failover"] = f"{_format_promotion(failover)} ({how}{loss}): {reason}"
    if promotion:
        rows["Last promotion"] = _format_promotion(promotion)
    return rows


def _saved_errant_rows(saved: Sequence[object]) -> dict[str, str]:
    """Name the newest file of errant transactions that has not been dismissed."""
    if not (waiting := [one for one in saved if not field(one, "dismissed")]):
        return {}
    count, server, file_id = (text(field(waiting[-1], name)) for name in ("transactions", "server", "id"))
    more = f". For {len(waiting) - 1} more, run `kingbus source errant list`" if len(waiting) > 1 else ""
    return {
        "Undone": f"{count} errant transaction{'' if count == '1' else 's'} of {server}, saved "
        f"{saved_where(waiting[-1])}: `kingbus source errant fetch {file_id}`{more}"
    }


def saved_where(saved: object) -> str:
    archive = field(saved, "archive")
    return f"in {text(archive)}" if archive else f"on {', '.join(map(text, items(field(saved, 'nodes'))))}"


def _format_promotion(promotion: object) -> str:
    former, to = (text(field(promotion, name)) for name in ("former", "to"))
    return f"{utc(field(promotion, 'time'))} from {former} to {to}"


def _gtid_rows(gtid: object) -> dict[str, str]:
    if position := field(gtid, "position"):
        return {"Position": f"{text(position)} (the source has no GTIDs)"}
    return {"Executed": text(field(gtid, "executed")), "Purged": text(field(gtid, "purged"))}


def _passthrough_rows(connections: object) -> dict[str, str]:
    count, limit = field(connections, "open"), field(connections, "limit")
    return {"Pass-through": f"{count} of {limit} connections from this node to the source"} if count else {}


def _disconnected_rows(replicas: Sequence[object]) -> dict[str, str]:
    """Summarize the disconnected replicas. A refused one stays stopped until an administrator restarts it."""
    if not replicas:
        return {}
    refused = [text(field(replica, "id")) for replica in replicas if field(replica, "error")]
    remedy = "fix the error, then restart replication there. For one that is gone, run `kingbus replicas forget`"
    errors = {"Refused": f"{', '.join(refused)}: {remedy}"} if refused else {}
    count = f"{len(replicas)} replica{'s' if len(replicas) > 1 else ''}"
    return {"Disconnected": f"{count}: see `kingbus replicas list --all`", **errors}


def _format_ready(response: object, health: Health) -> str:
    reasons = health.join_unprinted(items(field(response, "reasons")))
    return text(field(response, "ready")) + (f" ({reasons})" if reasons else "")


def _format_copying(copying: object) -> str:
    done, total = field(copying, "done_bytes"), field(copying, "total_bytes")
    share = f" ({100 * done // total} %)" if isinstance(done, int) and isinstance(total, int) and total else ""
    return f"{size(done)} of {size(total)}{share} of the log from {text(field(copying, 'peer'))}"


def _format_source(source: object) -> str:
    version, state, lag = (field(source, name) for name in ("version", "state", "lag_seconds"))
    parts = [text(field(source, "endpoint")) + (f" ({version})" if version else ""), text(state)]
    if state == "connected" and field(source, "other_acknowledgers"):
        parts.append("semi-sync left to other replicas")
    elif state == "connected":  # otherwise "semi-sync off" would suggest that the source's commits do not wait
        ignored = " (the source does not wait)" if field(source, "waits") is False else ""
        parts.append(f"semi-sync {'on' if field(source, 'semi_sync') else 'off'}{ignored}")
    if lag is not None:
        parts.append(f"lag {seconds(lag)}")
    return ", ".join(parts)


def _age(value: object) -> str:
    return f"{seconds(max(0.0, time.time() - value))} ago" if isinstance(value, int | float) and value else "-"
