"""``kingbus source``: replication settings, source switches and promotions."""

import functools
from collections.abc import Callable
from typing import Any

import click

from kingbus_node.api.client import AdminClient
from kingbus_node.api.failover import Candidate, LastPromotion, Primary, PromotionResult
from kingbus_node.api.source import SourceDetails
from kingbus_node.cli.client import with_client
from kingbus_node.cli.drain.command import drain_server
from kingbus_node.cli.drain.install_hook import install_hook
from kingbus_node.cli.install_plugin import install_plugin
from kingbus_node.cli.options import all_of
from kingbus_node.cli.output import Format, Report, numbered, output_option, printable, seconds, show, text, utc
from kingbus_node.cli.prepare import prepare_source
from kingbus_node.cli.restore_accounts import restore_accounts
from kingbus_node.cli.source_errant import errant
from kingbus_node.cli.source_rejoin import rejoin_source
from kingbus_node.cli.standby import hand_over, take_over
from kingbus_node.cli.status import (
    acknowledger_rows,
    failover_time_rows,
    format_endpoint,
    format_received,
    missing_rows,
    retention_rows,
)
from kingbus_node.cli.typed import spelling
from kingbus_node.jobs.changes.shutdown_hook import HAS_SHUTDOWN_HOOK, shutdown_hook_advice
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

TLS_MODES = ("disabled", "preferred", "required", "verify-ca", "verify-identity")


def _settings_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options that ``set`` and ``switch`` share. The command receives the given ones as ``changes``."""
    options = [
        click.option(
            "--user",
            help="The user with which Kingbus logs in to the source. Each node reads the password from the file that "
            "its source.password_file setting names.",
        ),
        click.option(
            "--flavor",
            type=click.Choice(["auto", "mysql", "mariadb"]),
            help="The type of server that the source must be. Kingbus refuses the other type; `auto` accepts both.",
        ),
        click.option(
            "--server-id",
            type=click.IntRange(1, 2**32 - 1),
            help="The server_id with which Kingbus connects to the source as a replica.",
        ),
        click.option(
            "--semi-sync/--no-semi-sync",
            default=None,
            help="Whether Kingbus acts as a semi-sync replica of the source. It then acknowledges each transaction "
            "once a majority of the nodes has it on disk.",
        ),
        click.option(
            "--compression",
            metavar="LIST",
            help="The compression algorithms allowed on the connection to the source, in order of preference, such as "
            "zstd,zlib,uncompressed.",
        ),
        click.option(
            "--tls-mode",
            type=click.Choice(TLS_MODES),
            help="The TLS mode of the connection to the source, like MySQL's --ssl-mode. It must not be weaker than "
            "source.tls.mode in the nodes' configuration.",
        ),
        click.option(
            "--start",
            help="Where to start reading the source's binlogs if Kingbus has stored none yet: earliest, current, a "
            "GTID set or FILE:POSITION.",
        ),
        click.option(
            "--retry-initial",
            metavar="DURATION",
            help="The delay before the first attempt to reconnect to the source, such as 100ms. It grows up to "
            "--retry-max.",
        ),
        click.option(
            "--retry-max",
            metavar="DURATION",
            help="The longest delay between attempts to reconnect to the source, such as 10s.",
        ),
    ]

    @functools.wraps(command)
    def wrapped(*arguments: object, **others: Any) -> None:  # noqa: ANN401
        given = {name: others.pop(name) for name in ("user", "flavor", "server_id", "semi_sync", "start")}
        compression = others.pop("compression")
        tls_mode = others.pop("tls_mode")
        retry = {name: others.pop(f"retry_{name}") for name in ("initial", "max")}
        given |= {
            "compression": None if compression is None else [item.strip() for item in compression.split(",")],
            "tls": None if tls_mode is None else {"mode": tls_mode},
            "retry": {name: value for name, value in retry.items() if value is not None} or None,
        }
        changes = {name: value for name, value in given.items() if value is not None}
        command(*arguments, changes=changes, **others)

    return all_of(*options)(wrapped)


@click.group()
def source() -> None:
    """Manage replication from the source, switchover and failover."""


source.add_command(prepare_source)


@source.command("show")
@output_option
@with_client
def show_source(client: AdminClient, form: Format) -> None:
    """Show the source's settings and replication status."""
    details = client.source()
    show(client.last_json, form, _report(details))


@source.command("set")
@click.option(
    "--endpoint",
    "endpoints",
    multiple=True,
    metavar="HOST:PORT",
    help="The source's address. Repeat the option to add fallback addresses.",
)
@click.option(
    "--forget-other-replicas",
    is_flag=True,
    help="Make Kingbus send semi-sync acknowledgements again, after it has left them to the source's other semi-sync "
    "replicas. Use it when those replicas are gone permanently. It is refused while enough of them are connected.",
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
    details = client.set_source(body)
    show(client.last_json, form, _report(details))


@source.command("switch")
@click.argument("endpoints", nargs=-1, required=True, metavar="HOST:PORT...")
@click.option(
    "--force",
    is_flag=True,
    help="Switch even if the new source lacks transactions that Kingbus has stored. Replicas that apply those "
    "transactions will differ from the new source.",
)
@click.option(
    "--accept-purged",
    is_flag=True,
    help="Switch even if the new source has purged binlogs that Kingbus has not received. Kingbus adds the missing "
    "transactions to its gtid_purged, and replicas that still need them get error 1236.",
)
@click.option(
    "--reset-log",
    is_flag=True,
    help="Discard all of the cluster's binlogs, and start as a new cluster would. Use it after the source was reset or "
    "restored, or to undo a switch to the wrong server. Replicas must be rebuilt, unless they use GTID "
    "auto-positioning and have no transaction that the new source lacks.",
)
@_settings_options
@output_option
@with_client
def switch_source(
    client: AdminClient, form: Format, endpoints: tuple[str, ...], changes: dict[str, object], **flags: bool
) -> None:
    """Make Kingbus replicate from another server, and wait until it is connected.

    If you give several addresses, the first that responds is used.

    Nothing changes unless the server has every transaction that the cluster has, and has purged none that the cluster
    needs. Only GTIDs are compared, so it may also be the old source after a restore or rebuild. With source.failover
    on, use `kingbus source promote` to change the server.
    """
    body = changes | {"endpoints": list(endpoints), **flags}
    details = client.switch_source(body)
    show(client.last_json, form, _report(details))
    if body["reset_log"]:
        click.echo("The log was reset. Take a new backup: earlier ones restore only to before the reset.", err=True)


@source.command("stop")
@with_client
def stop_source(client: AdminClient) -> None:
    """Stop replication from the source until `kingbus source start`.

    It stays stopped across restarts and elections. Replicas are still served.
    """
    before = client.status().source
    client.stop_source()
    if before.semi_sync and before.waits:
        warning = Message("Warning: the source uses semi-sync, so its commits may wait until ", suggest("source start"))
        click.echo(printable(warning), err=True)


@source.command("start")
@with_client
def start_source(client: AdminClient) -> None:
    """Resume replication from the source after `kingbus source stop`."""
    client.start_source()


@source.command("primary")
@output_option
@with_client
def show_primary(client: AdminClient, form: Format) -> None:
    """Show which server takes writes, whether a failover would be safe, and which candidates can be promoted.

    The source is "protected" if it could fail now without losing a commit that a client saw succeed, and a candidate
    could replace it. If it is not protected, the output gives the reasons. It also estimates for how long writes would
    stop if the source crashed now, and says who asked for the last promotion.
    """
    primary = client.primary()
    show(client.last_json, form, _primary_report(primary))
    if primary.managed and form == "table" and spelling().is_plugin and not HAS_SHUTDOWN_HOOK.get():
        click.echo(f"Note: {printable(shutdown_hook_advice(on_kubernetes=True))}", err=True)


@source.command("promote")
@click.argument("server", required=False, metavar="[HOST:PORT]")
@click.option("--dry-run", is_flag=True, help="Show the steps and their estimated durations without promoting.")
@click.option("--print-sql", is_flag=True, help="Print the SQL for a manual promotion without running it.")
@click.option(
    "--accept-loss",
    is_flag=True,
    help="Promote even if commits that clients saw succeed may be lost. This is needed if the source failed while "
    "semi-sync did not guarantee that Kingbus had every commit, or if the candidate may lack rows.",
)
@output_option
@with_client
def promote_source(
    client: AdminClient, form: Format, server: str | None, dry_run: bool, print_sql: bool, accept_loss: bool
) -> None:
    """Promote the server at HOST:PORT, or the best candidate, to be the source.

    This is a switchover if the source is running, and a failover if not. No commit that a client saw succeed is lost
    (docs/explanations/failover.md).

    The command is safe to retry. For 10 minutes after a promotion, it leaves a working source in place unless you name
    another server.
    """
    result = client.promote(server, accept_loss=accept_loss, dry_run=dry_run or print_sql)
    if not print_sql:
        show(client.last_json, form, _promotion_report(result))
    if result.already_done:
        new = text(result.to)
        old = text(result.former)
        advice = "To promote again, name a server." if server is None else "It is the source."
        click.echo(f"Nothing was changed: {new} has already replaced {old}. {advice}", err=True)
    elif print_sql:
        for step in result.steps:
            click.echo(f"-- {text(step.text)}")
            for statement in step.statements:
                click.echo(f"{text(statement)};  -- at {text(step.server)}")
    elif dry_run:
        click.echo("This was a dry run: nothing was changed.", err=True)


source.add_command(take_over)
source.add_command(hand_over)
source.add_command(drain_server)
source.add_command(rejoin_source)
source.add_command(errant)
source.add_command(install_hook)
source.add_command(install_plugin)
source.add_command(restore_accounts)


_PROTECTED = {"protected": "yes", "unprotected": "no", "off": "no: source.failover.mode is off"}
_ACCESS = {"closed": "fenced", "readable": "read-only", "open": "writable"}


def _primary_report(primary: Primary) -> Report:
    access = "state unknown" if primary.open is None else "writable" if primary.open else "not writable"
    protected = _PROTECTED.get(primary.protected.state, primary.protected.state)
    if primary.is_standby:
        access = "only read by this cluster"
        protected = "no: the cluster is a standby"
    has_priorities = any(one.priority for one in primary.candidates)
    rows = [_candidate_row(one, has_priorities=has_priorities) for one in primary.candidates]
    chosen = [one.server for one in primary.candidates if one.is_next and len(primary.candidates) > 1]
    report = Report().pairs(
        {
            "Source": f"{text(primary.server)}, {access}",
            "Protected": protected,
            **numbered("Reason", primary.protected.reasons),
            **failover_time_rows(primary.protected),
            **({"Next source": text(chosen[0])} if chosen else {}),
            **({"Promotion": primary.promotion} if primary.promotion else {}),
            **_last_promotion_rows(primary.last_promotion),
            **numbered("Warning", primary.warnings),
        }
    )
    return report.table(
        ("candidate", "promotable", *(["priority"] if has_priorities else []), "access", "reason"), rows
    )


def _candidate_row(candidate: Candidate, *, has_priorities: bool) -> list[str]:
    promotable = text(candidate.able) + (", manual only" if candidate.manual_only else "")
    priority = [str(candidate.priority)] if has_priorities else []
    mode = text(candidate.door)
    return [
        candidate.server,
        promotable,
        *priority,
        _ACCESS.get(mode, mode),
        text(Message.join("; ", candidate.reasons)),
    ]


def _last_promotion_rows(last: LastPromotion | None) -> dict[str, str]:
    if last is None:
        return {}
    return {
        "Last promotion": f"{utc(last.time)} from {text(last.former)} to {text(last.to)}",
        "Requested by": text(last.requested_by or "unknown"),
    }


def _promotion_report(result: PromotionResult) -> Report:
    if result.to == result.former and not result.steps and not result.already_done:  # a loss there was accepted
        outcome = f"{text(result.to)} stays the source, and becomes writable"
        return Report().pairs({"Source": outcome, **numbered("Warning", result.warnings)})
    rows = [[step.text, "-" if step.seconds is None else f"{step.seconds:.3f}"] for step in result.steps]
    report = Report().table(("step", "seconds"), rows)
    return report.pairs(
        {
            "Source": f"{text(result.to)}, previously {text(result.former)}",
            **({} if result.closed_seconds is None else {"Writes paused": f"for {result.closed_seconds:.3f} s"}),
            **numbered("Warning", result.warnings),
        }
    )


def _report(details: SourceDetails) -> Report:
    settings = details.settings
    status = details.status
    semi_sync = "allowed" if settings.semi_sync else "disabled"
    report = Report().pairs(
        {
            "Endpoints": ", ".join(settings.endpoints),
            "State": status.state,
            "Error": text(status.error),
            "Missing GTIDs": text(details.missing),
            **missing_rows(status),
            "Reading from": format_endpoint(status),
            "Identity": text(details.identity),
            "Received": format_received(status),
            "Lag": seconds(status.lag_seconds),
            **retention_rows(status),
            "User": text(settings.user),
            "Server id": str(settings.server_id),
            "Semi-sync": f"{semi_sync} (now {'on' if status.semi_sync else 'off'})",
            **acknowledger_rows(status),
            "TLS": f"{text(settings.tls.get('mode'))} (now {text(details.tls)})",
            "Compression": f"{', '.join(settings.compression)} (now {details.compression or 'uncompressed'})",
            "Flavor": text(settings.flavor),
            "Start": text(settings.start),
            "Retry": f"{seconds(settings.retry.get('initial'))} to {seconds(settings.retry.get('max'))}",
            "Abandoned GTIDs": text(settings.accept_missing),
        }
    )
    for warning in details.warnings:
        report.pairs({"Warning": warning})
    return report
