"""``kingbus status``: the cluster at a glance, once or again and again."""

from __future__ import annotations

import sys
import time
from collections.abc import Sequence
from typing import NoReturn

import click
from rich.console import Console, RenderableType
from rich.live import Live
from rich.text import Text

from kingbus_node.cli.archive import recoverable
from kingbus_node.cli.client import AdminClient, NoAnswerError, asks_a_node
from kingbus_node.cli.cluster import MEMBER_COLUMNS, member_row
from kingbus_node.cli.output import (
    Format,
    Report,
    as_json,
    field,
    items,
    output_option,
    seconds,
    show,
    size,
    tell,
    text,
    visible,
)
from kingbus_node.cli.replicas import add_connected
from kingbus_node.util.units import parse_duration


def _interval(given: str) -> float:
    interval = parse_duration(given)
    if interval < 0.1:
        raise ValueError("expected 100ms or more")
    return interval


@click.command()
@output_option
@click.option("--watch", is_flag=True, help="Show it again and again until Ctrl-C.")
@click.option(
    "--check",
    is_flag=True,
    help="The verdict alone. Exit code: 0 healthy, 1 degraded, 2 down, 3 unknown (such as without the right token).",
)
@click.option("--interval", type=_interval, metavar="DURATION", default="1s", show_default=True, help="With --watch.")
@asks_a_node
def status(client: AdminClient, form: Format, watch: bool, check: bool, interval: float) -> None:
    """Whether all is well; members, source, GTID sets and connected replicas of the cluster."""
    if check:
        _check(client, form)
    if not watch:
        show(client.get(_path(form)), form, report)
        return
    try:
        _watch(client, form, interval)
    except KeyboardInterrupt:
        return  # the way to leave --watch


def _path(form: Format) -> str:
    """People are told of replicas that are missing; programs ask for them."""
    return "/v1/status?all=true" if form == "table" else "/v1/status"


def _check(client: AdminClient, form: Format) -> NoReturn:
    """Where nobody answers the cluster is down; where some do not it is degraded, whatever the others see. Who can't
    ask knows nothing of it.
    """
    try:
        answer = client.get("/v1/status")
    except click.ClickException as error:
        state, code = ("down", 2) if isinstance(error, NoAnswerError) else ("unknown", 3)
        tell({"state": state, "text": error.message}, form, visible(f"{state.capitalize()}: {error.message}"))
        sys.exit(code)
    state, told = (text(field(answer, "verdict", name)) for name in ("state", "text"))
    if client.silent:
        state, told = ("degraded", client.silent) if state == "healthy" else (state, f"{client.silent}; {told}")
    tell({"state": state, "text": told}, form, visible(f"{state.capitalize()}: {told}"))
    sys.exit({"healthy": 0, "degraded": 1}.get(state, 2))


def _watch(client: AdminClient, form: Format, interval: float) -> None:
    console = Console(highlight=False)
    if form == "table" and console.is_terminal:
        with Live(console=console, auto_refresh=False, screen=True) as live:
            while True:
                live.update(_view(client), refresh=True)
                time.sleep(interval)
    while True:
        answer = client.get(_path(form))
        if form == "json":
            click.echo(as_json(answer))  # one object in a line, so that a reader can split
        else:
            show(answer, form, report)
            click.echo("---")
        time.sleep(interval)


def _view(client: AdminClient) -> RenderableType:
    """The status, or why there is none: who watches a restart wants to see the end of it."""
    try:
        return report(client.get(_path("table"))).renderable
    except click.ClickException as error:
        return Text(visible(error.message, lines=True), style="bold red")


def report(answer: object) -> Report:
    """``GET /v1/status`` for people."""
    made = Report()
    source, storage, suspended, copying, waiting = (
        field(answer, name) for name in ("source", "storage", "suspended", "copying", "waiting_for")
    )
    overruled = "; ".join(text(sentence) for sentence in items(field(answer, "overruled")))
    made.pairs(
        {
            "Cluster": _verdict(answer),
            "Node": "{}, {} of term {}".format(*(text(field(answer, name)) for name in ("node", "role", "term"))),
            "Leader": text(field(answer, "leader")),
            "Ready": _ready(answer),
            **({"Waiting": text(waiting)} if waiting else {}),
            **({"Not leading": text(suspended)} if suspended else {}),
            **({"Copying": _copying(copying)} if copying else {}),
            "Log": "committed {} of {} entries, the last one of term {}".format(
                *(text(field(answer, name)) for name in ("commit_index", "last_index", "last_term"))
            ),
            "Source": _source(source),
            "Error": text(field(source, "error")),
            **_protected(field(answer, "protected")),
            **({"Archive": recoverable(archived)} if (archived := field(answer, "archive")) else {}),
            **({"Not in effect": overruled} if overruled else {}),
            "Received": f"{field(source, 'file')}:{text(field(source, 'position'))}" if field(source, "file") else "-",
            "Executed": text(field(answer, "gtid", "executed")),
            "Purged": text(field(answer, "gtid", "purged")),
            "Storage": f"{text(field(storage, 'segments'))} segments, {size(field(storage, 'bytes'))}, "
            f"oldest {_age(field(storage, 'oldest'))}, {size(field(storage, 'free_bytes'))} free"
            + (f", {text(field(storage, 'damaged'))} DAMAGED" if field(storage, "damaged") else ""),
        }
    )
    members = items(field(answer, "members"))
    made.table((*MEMBER_COLUMNS, "version"), [[*member_row(one), text(field(one, "version"))] for one in members])
    replicas = items(field(answer, "replicas"))
    here = [replica for replica in replicas if field(replica, "connected") is not False]
    add_connected(made, here)
    silent = [text(name) for name in items(field(answer, "silent"))]
    not_heard = {"Not heard": f"{', '.join(silent)}: replicas connected there are not shown"} if silent else {}
    if missing := _missing([replica for replica in replicas if field(replica, "connected") is False]) | not_heard:
        made.pairs(missing)
    return made


def _protected(protected: object) -> dict[str, str]:
    state = field(protected, "state")
    if state in (None, "off"):
        return {}
    reasons = "; ".join(text(reason) for reason in items(field(protected, "reasons")))
    return {"Protected": "yes" if state == "protected" else f"no: {reasons}"}


def _missing(replicas: Sequence[object]) -> dict[str, str]:
    """Those that are not connected: one that was refused stays stopped until somebody comes."""
    if not replicas:
        return {}
    refused = [text(field(replica, "id")) for replica in replicas if field(replica, "error")]
    told = {"Refused": f"{', '.join(refused)}: stopped until somebody mends it"} if refused else {}
    return {"Away": f"{len(replicas)} replicas: kingbus replicas list --all says since when", **told}


def _verdict(answer: object) -> str:
    state, told = (text(field(answer, "verdict", name)) for name in ("state", "text"))
    return f"{state.capitalize()}: {told}"


def _ready(answer: object) -> str:
    reasons = "; ".join(text(reason) for reason in items(field(answer, "reasons")))
    return text(field(answer, "ready")) + (f" ({reasons})" if reasons else "")


def _copying(copying: object) -> str:
    done, total = field(copying, "done_bytes"), field(copying, "total_bytes")
    share = f" ({100 * done // total} %)" if isinstance(done, int) and isinstance(total, int) and total else ""
    return f"{size(done)} of {size(total)}{share} of the log from {text(field(copying, 'peer'))}"


def _source(source: object) -> str:
    version = field(source, "version")
    return ", ".join(
        (
            text(field(source, "endpoint")) + (f" ({version})" if version else ""),
            text(field(source, "state")),
            f"semi-sync {'on' if field(source, 'semi_sync') else 'off'}"
            + (" (the source does not wait)" if field(source, "waits") is False else ""),
            f"lag {seconds(field(source, 'lag_seconds'))}",
        )
    )


def _age(value: object) -> str:
    return f"{seconds(max(0.0, time.time() - value))} ago" if isinstance(value, int | float) and value else "-"
