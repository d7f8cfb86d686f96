"""``kingbus source take-over`` and ``source hand-over``, and the rows of status about a standby."""

import sys
from collections.abc import Sequence

import click

from kingbus_node.api.client import AdminClient
from kingbus_node.api.failover import Step
from kingbus_node.api.standby import HandOverResult, Standby, Takeover, TakeoverResult
from kingbus_node.cli.client import with_client
from kingbus_node.cli.output import Format, Report, numbered, output_option, show, text, utc
from kingbus_node.util.problems import Text


@click.command("take-over")
@click.argument("server", required=False, metavar="[HOST:PORT]")
@click.option("--dry-run", is_flag=True, help="Show what would block the takeover, and exit with 1 if anything would.")
@click.option(
    "--application-stopped",
    is_flag=True,
    help="You have stopped every client of the old source, so it need not be read-only.",
)
@click.option(
    "--accept-loss",
    is_flag=True,
    help="Take over even if the old source cannot be reached, or the server may lack rows.",
)
@output_option
@with_client
def take_over(
    client: AdminClient, form: Format, server: str | None, dry_run: bool, application_stopped: bool, accept_loss: bool
) -> None:
    """End a standby: make the server at HOST:PORT, or the best one, the source.

    First make the old source read-only, or let its Kingbus cluster hand over. Kingbus confirms that its writes have
    ended, waits for the last one, promotes the server, and turns failover on (docs/tasks/move-a-database.md).

    The command is safe to retry.
    """
    result = client.take_over(server, application_stopped=application_stopped, accept_loss=accept_loss, dry_run=dry_run)
    show(client.last_json, form, _takeover_report(result, dry_run=dry_run))
    if result.already_done:
        click.echo("Nothing was changed: the cluster has already taken over.", err=True)
    elif dry_run:
        click.echo("This was a dry run: nothing was changed.", err=True)
    if result.obstacles:
        sys.exit(1)


def _steps_report(steps: Sequence[Step]) -> Report:
    rows = [[step.text, "-" if step.seconds is None else f"{step.seconds:.3f}"] for step in steps]
    return Report().table(("step", "seconds"), rows) if rows else Report()


def _takeover_report(result: TakeoverResult, *, dry_run: bool) -> Report:
    report = _steps_report(result.steps)
    is_plan = dry_run and not result.already_done
    events = {"Events to start" if is_plan else "Events started": ", ".join(result.events)} if result.events else {}
    return report.pairs(
        {
            "Next source" if is_plan else "Source": f"{text(result.to)}, in place of {text(result.former)}",
            **({"Can take over": "no" if result.obstacles else "yes"} if is_plan else {}),
            **numbered("Obstacle", result.obstacles),
            **events,
            **numbered("Warning", result.warnings),
            **numbered("Next", result.next_steps),
        }
    )


@click.command("hand-over")
@click.option("--dry-run", is_flag=True, help="Only check that the other cluster is a standby of this one.")
@click.option(
    "--accept-loss",
    is_flag=True,
    help="If the other cluster has already taken over without some transactions, give those up. This resets the log.",
)
@output_option
@with_client
def hand_over(client: AdminClient, form: Format, dry_run: bool, accept_loss: bool) -> None:
    """Fence the source, and make this cluster a standby of the one in source.standby.

    No server takes writes until `kingbus source take-over` has run in the other cluster. To go back before that, run it
    in this one (docs/tasks/replicate-to-another-region.md).

    If the other cluster has taken over while this one was lost, the source is fenced too. The exit code is 1 if this
    cluster then has transactions that the other one lacks, until you add --accept-loss.

    The command is safe to retry.
    """
    result = client.hand_over(dry_run=dry_run, accept_loss=accept_loss)
    show(client.last_json, form, _hand_over_report(result, dry_run=dry_run))
    if result.already_done:
        click.echo("Nothing was changed: the cluster is already a standby.", err=True)
    elif dry_run:
        click.echo("This was a dry run: nothing was changed.", err=True)
    if result.obstacles:
        sys.exit(1)


def _hand_over_report(result: HandOverResult, *, dry_run: bool) -> Report:
    fenced = {} if result.already_done else {"To be fenced" if dry_run else "Fenced": text(result.former)}
    return _steps_report(result.steps).pairs(
        {
            **fenced,
            "Standby of": text(result.to),
            "Log ends at": text(result.log_end),
            **({"Errant": text(result.errant_gtids)} if result.errant_gtids else {}),
            **numbered("Obstacle", result.obstacles),
            **numbered("Warning", result.warnings),
            **numbered("Next", result.next_steps),
        }
    )


def standby_rows(standby: Standby | None) -> dict[str, Text]:
    if standby is None:
        return {}
    behind = "lag unknown" if standby.lag_seconds is None else f"{standby.lag_seconds:.0f} s behind"
    rows: dict[str, Text] = {"Standby": f"of {text(standby.source)} ({standby.source_state}), {behind}"}
    if not standby.ready:
        rows |= {"Can take over": "no", **numbered("Obstacle", standby.obstacles)}
    elif standby.waiting_for:
        rows["Can take over"] = f"yes, with {text(standby.next_source)}, once the writes there have ended"
    else:
        rows["Can take over"] = f"yes, with {text(standby.next_source)}"
    if standby.take_over_requested and standby.waiting_for:
        rows["Takeover waits"] = standby.waiting_for
    return rows | numbered("Account differs", standby.uncopied_accounts)


def takeover_rows(takeover: Takeover | None) -> dict[str, str]:
    if takeover is None:
        return {}
    loss = "" if takeover.confirmed else f" (possible loss accepted after {text(takeover.log_end)})"
    return {"Took over": f"{utc(takeover.time)} from {text(takeover.former)}{loss}"}
