"""``kingbus source``: replication settings, source switches and promotions."""

from __future__ import annotations

import copy
import functools
from collections.abc import Callable
from typing import Any, ParamSpec, TypeVar

import click

from kingbus_node.api.client import COMMAND_TIMEOUT, AdminClient
from kingbus_node.cli.client import with_client
from kingbus_node.cli.drain.command import drain_server
from kingbus_node.cli.output import Format, Report, field, items, output_option, seconds, show, text
from kingbus_node.cli.prepare import prepare_source
from kingbus_node.cli.source_errant import errant
from kingbus_node.cli.source_rejoin import rejoin_source
from kingbus_node.cli.status import acknowledger_rows, missing_rows, retention_rows

_P = ParamSpec("_P")
_R = TypeVar("_R")

TLS_MODES = ("disabled", "preferred", "required", "verify-ca", "verify-identity")


def _settings_options(command: Callable[_P, _R]) -> Callable[..., _R]:
    """Add the options that ``set`` and ``switch`` share. The command receives the given ones as ``changes``."""
    options = [
        click.option("--user", help="The replication user. Its password is in each node's source.password_file."),
        click.option("--flavor", type=click.Choice(["auto", "mysql", "mariadb"]), help="The required server type."),
        click.option("--server-id", type=click.IntRange(1, 2**32 - 1), help="Kingbus's server ID toward the source."),
        click.option(
            "--semi-sync/--no-semi-sync", default=None, help="Acknowledge transactions once a quorum has them on disk."
        ),
        click.option(
            "--compression", metavar="LIST", help="Allowed compression, in order of preference: zstd,zlib,uncompressed."
        ),
        click.option(
            "--tls-mode",
            type=click.Choice(TLS_MODES),
            help="As MySQL's --ssl-mode. It may not be weaker than source.tls.mode in the nodes' configuration.",
        ),
        click.option("--start", help="Where an empty log starts: earliest, current, a GTID set or FILE:POSITION."),
        click.option("--retry-initial", metavar="DURATION", help="The first delay before reconnecting, such as 100ms."),
        click.option("--retry-max", metavar="DURATION", help="The longest delay before reconnecting, such as 10s."),
    ]

    @functools.wraps(command)
    def wrapped(*arguments: object, **others: Any) -> _R:  # noqa: ANN401
        given = {name: others.pop(name) for name in ("user", "flavor", "server_id", "semi_sync", "start")}
        compression, tls_mode = others.pop("compression"), others.pop("tls_mode")
        retry = {name: others.pop(f"retry_{name}") for name in ("initial", "max")}
        given |= {
            "compression": None if compression is None else [item.strip() for item in compression.split(",")],
            "tls": None if tls_mode is None else {"mode": tls_mode},
            "retry": {name: value for name, value in retry.items() if value is not None} or None,
        }
        changes = {name: value for name, value in given.items() if value is not None}
        return command(*arguments, changes=changes, **others)  # type: ignore[arg-type]

    result: Callable[..., _R] = wrapped
    for option in reversed(options):
        result = option(result)
    return result


@click.group()
def source() -> None:
    """Manage replication from the source, switchover and failover."""


source.add_command(prepare_source)


@source.command("show")
@output_option
@with_client
def show_source(client: AdminClient, form: Format) -> None:
    """Show the source's settings and replication status."""
    show(client.get("/v1/source"), form, report)


@source.command("set")
@click.option(
    "--endpoint", "endpoints", multiple=True, metavar="HOST:PORT", help="The source's address. Repeat it for fallbacks."
)
@click.option(
    "--forget-other-replicas",
    is_flag=True,
    help="Forget the other semi-sync replicas, and acknowledge again. Refused while enough are connected.",
)
@_settings_options
@output_option
@with_client
def set_source(
    client: AdminClient,
    form: Format,
    endpoints: tuple[str, ...],
    forget_other_replicas: bool,
    changes: dict[str, object],
) -> None:
    """Change source settings for the whole cluster. Omitted settings stay as they are.

    To replicate from another server, use `kingbus source switch`, which checks the server first.
    """
    body = changes | ({"endpoints": list(endpoints)} if endpoints else {})
    if forget_other_replicas:
        body["forget_other_replicas"] = True
    if not body:
        raise click.UsageError("give at least one setting to change")
    show(client.send("PUT", "/v1/source", body, COMMAND_TIMEOUT), form, report)


@source.command("switch")
@click.argument("endpoints", nargs=-1, required=True, metavar="HOST:PORT...")
@click.option("--force", is_flag=True, help="Switch even if the server lacks transactions that the cluster has.")
@click.option(
    "--accept-purged",
    is_flag=True,
    help="Switch even if the server has purged transactions that the cluster lacks. They then count as executed and "
    "purged, and replicas that lack them get error 1236.",
)
@click.option(
    "--reset-log",
    is_flag=True,
    help="Discard all of the cluster's binlogs, and start as a new cluster would. Use it after the source was reset "
    "or restored, or to undo a switch to the wrong server. Replicas must be rebuilt, unless they go by GTID and have "
    "nothing that the new source lacks.",
)
@click.option("--begin-anew", is_flag=True, hidden=True)  # the former name of --reset-log
@_settings_options
@output_option
@with_client
def switch_source(
    client: AdminClient,
    form: Format,
    endpoints: tuple[str, ...],
    force: bool,
    accept_purged: bool,
    reset_log: bool,
    begin_anew: bool,
    changes: dict[str, object],
) -> None:
    """Replicate from another server, and wait until it is connected. Of several addresses, the first that responds is
    used.

    Nothing changes unless the server has every transaction that the cluster has, and has purged none that the cluster
    needs. Only GTIDs are compared, so it may also be the old source after a restore or rebuild. With source.failover
    on, use `kingbus source promote` to change the server.
    """
    body = changes | {"endpoints": list(endpoints), "force": force, "accept_purged": accept_purged}
    body |= {"begin_anew": reset_log or begin_anew}
    show(client.send("POST", "/v1/source/switch", body, COMMAND_TIMEOUT), form, report)
    if body["begin_anew"]:
        click.echo("The log was reset. Take a new backup: earlier ones restore only to before the reset.", err=True)


@source.command("stop")
@with_client
def stop_source(client: AdminClient) -> None:
    """Stop replication from the source until `kingbus source start`.

    It stays stopped across restarts and elections. Replicas are still served.
    """
    before = field(client.get("/v1/status"), "source")
    client.send("POST", "/v1/source/stop", seconds=COMMAND_TIMEOUT)
    if field(before, "semi_sync") and field(before, "waits"):
        click.echo("Warning: the source uses semi-sync, so its commits may wait until `kingbus source start`", err=True)


@source.command("start")
@with_client
def start_source(client: AdminClient) -> None:
    """Resume replication from the source after `kingbus source stop`."""
    client.send("POST", "/v1/source/start", seconds=COMMAND_TIMEOUT)


@source.command("primary")
@output_option
@with_client
def show_primary(client: AdminClient, form: Format) -> None:
    """Show the server that takes writes, whether it is protected, and the candidates for promotion."""
    show(client.get("/v1/source/primary"), form, report_primary)


@source.command("promote")
@click.argument("server", required=False, metavar="[HOST:PORT]")
@click.option("--dry-run", is_flag=True, help="Show the steps and their estimated durations without promoting.")
@click.option("--print-sql", is_flag=True, help="Print the SQL for a manual promotion without running it.")
@click.option(
    "--accept-loss",
    is_flag=True,
    help="Promote even if the source failed while unprotected. Commits that clients saw succeed may be lost.",
)
@output_option
@with_client
def promote_source(
    client: AdminClient, form: Format, server: str | None, dry_run: bool, print_sql: bool, accept_loss: bool
) -> None:
    """Promote the server at HOST:PORT, or the best candidate, to be the source.

    This is a switchover if the source is running, and a failover if not. No commit that a client saw succeed is lost
    (docs/explanations/failover.md). The command is safe to retry: for 10 minutes after a promotion it changes a
    working source only if you name another server.
    """
    body = {"to": server, "accept_loss": accept_loss, "dry_run": dry_run or print_sql}
    response = client.send("POST", "/v1/source/promote", body, COMMAND_TIMEOUT)
    if field(response, "already_done"):
        if not print_sql:
            show(response, form, report_promotion)
        new, old = text(field(response, "to")), text(field(response, "former"))
        advice = "To promote again, name a server." if server is None else "It is the source."
        click.echo(f"Nothing was changed: {new} has already replaced {old}. {advice}", err=True)
        return
    if print_sql:
        for step in items(field(response, "steps")):
            click.echo(f"-- {text(field(step, 'text'))}")
            for statement in items(field(step, "statements")):
                click.echo(f"{text(statement)};  -- at {text(field(step, 'server'))}")
        return
    show(response, form, report_promotion)
    if dry_run:
        click.echo("This was a dry run: nothing was changed.", err=True)


source.add_command(drain_server)
source.add_command(rejoin_source)
source.add_command(errant)
_readmit = copy.copy(rejoin_source)  # the former name of the command
_readmit.hidden = True
source.add_command(_readmit, "readmit")


_PROTECTED = {"protected": "yes", "unprotected": "no", "off": "no: source.failover.mode is off"}
_ACCESS = {"closed": "fenced", "readable": "read-only", "open": "writable"}


def report_primary(response: object) -> Report:
    """Format the response of ``GET /v1/source/primary``."""
    result = Report()
    reasons = [text(reason) for reason in items(field(response, "protected", "reasons"))]
    writable = field(response, "open")
    access = "state unknown" if writable is None else "writable" if writable else "not writable"
    state = text(field(response, "protected", "state"))
    result.pairs(
        {
            "Source": f"{text(field(response, 'server'))}, {access}",
            "Protected": _PROTECTED.get(state, state),
            **{f"Reason {number}": reason for number, reason in enumerate(reasons, 1)},
            **({"Promotion": text(field(response, "promotion"))} if field(response, "promotion") else {}),
            **{f"Warning {number}": text(item) for number, item in enumerate(items(field(response, "warnings")), 1)},
        }
    )
    result.table(
        ("candidate", "promotable", "access", "reason"),
        [
            [
                text(field(item, "server")),
                "yes" if field(item, "able") else "no",
                _ACCESS.get(mode := text(field(item, "door")), mode),
                "; ".join(text(reason) for reason in items(field(item, "reasons"))) or "-",
            ]
            for item in items(field(response, "candidates"))
        ],
    )
    return result


def report_promotion(response: object) -> Report:
    """Format the response of ``POST /v1/source/promote``."""
    result = Report()
    result.table(
        ("step", "seconds"),
        [
            [text(field(step, "text")), "-" if took is None else f"{took:.3f}"]
            for step in items(field(response, "steps"))
            for took in [field(step, "seconds")]
        ],
    )
    paused = field(response, "closed_seconds")
    result.pairs(
        {
            "Source": f"{text(field(response, 'to'))}, previously {text(field(response, 'former'))}",
            **({"Writes paused": f"for {paused:.3f} s"} if isinstance(paused, float) else {}),
            **{f"Warning {number}": text(item) for number, item in enumerate(items(field(response, "warnings")), 1)},
        }
    )
    return result


def report(response: object) -> Report:
    """Format the response of ``GET /v1/source``."""
    result = Report()
    settings, status = field(response, "settings"), field(response, "status")
    version = field(status, "version")
    semi_sync = "allowed" if field(settings, "semi_sync") else "disabled"
    allowed = ", ".join(text(item) for item in items(field(settings, "compression")))
    result.pairs(
        {
            "Endpoints": ", ".join(text(endpoint) for endpoint in items(field(settings, "endpoints"))),
            "State": text(field(status, "state")),
            "Error": text(field(status, "error")),
            "Missing GTIDs": text(field(response, "missing")),
            **missing_rows(status),
            "Reading from": text(field(status, "endpoint")) + (f" ({version})" if version else ""),
            "Identity": text(field(response, "identity")),
            "Received": f"{field(status, 'file')}:{text(field(status, 'position'))}" if field(status, "file") else "-",
            "Lag": seconds(field(status, "lag_seconds")),
            **retention_rows(status),
            "User": text(field(settings, "user")),
            "Server id": text(field(settings, "server_id")),
            "Semi-sync": f"{semi_sync} (now {'on' if field(status, 'semi_sync') else 'off'})",
            **acknowledger_rows(status),
            "TLS": f"{text(field(settings, 'tls', 'mode'))} (now {text(field(response, 'tls'))})",
            "Compression": f"{allowed} (now {field(response, 'compression') or 'uncompressed'})",
            "Flavor": text(field(settings, "flavor")),
            "Start": text(field(settings, "start")),
            "Retry": f"{seconds(field(settings, 'retry', 'initial'))} to {seconds(field(settings, 'retry', 'max'))}",
            "Abandoned GTIDs": text(field(settings, "accept_missing")),
        }
    )
    for warning in items(field(response, "warnings")):
        result.pairs({"Warning": text(warning)})
    return result
