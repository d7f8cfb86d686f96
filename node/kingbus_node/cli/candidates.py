"""``kingbus candidates``: adds a failover candidate to a cluster, tunes or retires one, or compares them all."""

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import click

from kingbus_node.cli.client import with_client
from kingbus_node.cli.fill_options import discard_unlogged_option, fill_options, gtid_position_option
from kingbus_node.cli.job import WORK_LEFT, JobOptions, with_job
from kingbus_node.cli.options import Duration, ServerAddress, defaults_file_option, directory_option
from kingbus_node.cli.output import Format, output_option, print_outcome, print_result, printable
from kingbus_node.cli.prepare import failover_option, ignore_replica_option, rejoin_option, replica_option
from kingbus_node.cli.replicas import account_options
from kingbus_node.cli.source_rejoin import exit_if_refused
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Text
lazy from kingbus_node.cli.candidates_verify import compare_candidates
lazy from kingbus_node.jobs.changes.candidates import add, retire, tune
lazy from kingbus_node.jobs.changes.candidates.add import AddCandidateResult
lazy from kingbus_node.jobs.changes.candidates.preferences import Preferences

_dry_run_option: Final = click.option(
    "--dry-run", is_flag=True, help="Print the steps and the SQL, but change nothing."
)


@click.group()
def candidates() -> None:
    """Add, tune, verify and retire failover candidates: the replicas that can replace the source.

    To list them, run `kingbus source primary`.
    """


@candidates.command("add")
@click.argument("server", metavar="HOST:PORT", type=ServerAddress())
@click.option(
    "--replace",
    is_flag=True,
    help="If the server has data but is not a replica, delete that data and copy the source's in its place. Use it, "
    "for example, if an init script has created tables. The command lists the data and asks before deleting it.",
)
@click.option("--yes", is_flag=True, help="With --replace, delete the server's data without asking for confirmation.")
@click.option(
    "--reads-only",
    is_flag=True,
    help="Add the server as a read replica: Kingbus routes read traffic to it, but never promotes it.",
)
@click.option("--zone", metavar="ZONE", help="The server's zone. A failover prefers a candidate in the source's zone.")
@click.option(
    "--priority",
    metavar="N",
    type=click.IntRange(-1000, 1000),
    help="Of the candidates that are equally up to date, the one with the highest priority is promoted, whatever its "
    "zone. A new candidate has 0.",
)
@click.option(
    "--manual-only/--no-manual-only",
    default=None,
    help="Promote the server only when `kingbus source promote` names it: never by an automatic failover or a drain.",
)
@discard_unlogged_option
@failover_option
@rejoin_option
@replica_option
@ignore_replica_option
@directory_option
@defaults_file_option
@account_options
@gtid_position_option
@fill_options
@_dry_run_option
@output_option
@with_client
@with_job
def add_candidate(
    job: JobOptions,
    server: Address,
    mode: str | None,
    rejoin: str | None,
    replicas: tuple[Address, ...],
    ignored_replicas: tuple[str, ...],
    user: str | None,
    password_file: Path | None,
    node_ca: str,
    fill: FillOptions,
    form: Format,
    zone: str | None,
    priority: int | None,
    *,
    replace: bool,
    reads_only: bool,
    manual_only: bool | None,
) -> None:
    """Make an empty server or a replica a failover candidate, and wait until it can be promoted.

    The command creates accounts and changes settings on the server, as `kingbus source prepare` does. It loads an empty
    server from the newest usable backup, or else copies the source.

    Adding the first candidate turns GTIDs and failover on. From then on, every commit on the source waits for Kingbus's
    semi-sync acknowledgement.

    To change a candidate's zone or priority, or whether it is manual-only, run the command again with that option.
    That also works for the source.

    If the command is interrupted, run it again. If manual steps remain, such as editing my.cnf, it lists them and exits
    with 3.
    """
    if fill.discard_unlogged and not replace:
        raise click.UsageError("--discard-unlogged needs --replace")
    if zone is not None and (not zone.strip() or "=" in zone or "," in zone):
        raise click.UsageError("--zone needs only the name of a zone, such as --zone west")
    request = add.AddCandidateRequest(
        server,
        fill,
        mode,
        rejoin,
        replicas,
        ignored_replicas,
        user,
        password_file,
        node_ca,
        replace,
        reads_only,
        Preferences(zone, priority, manual_only),
    )
    with job.running(server) as context:
        result = add.add_candidate(context, request)
        fields = {
            "server": str(server),
            "promotable": result.is_ready,
            "protected": result.protected_source is not None,
            "work_left": [str(line) for line in result.work_left],
        }
        print_outcome(fields, _describe_addition(server, result), form, dry_run=job.dry_run)
    if result.rejoin is not None:
        exit_if_refused(result.rejoin)
    if result.work_left:
        sys.exit(WORK_LEFT)


def _describe_addition(server: Address, result: AddCandidateResult) -> Iterator[Text]:
    if result.rejoin is not None and result.rejoin.refusal is None:
        yield result.rejoin.describe(server)
    if result.is_ready:
        protected = f", and {result.protected_source} is protected" if result.protected_source else ""
        yield f"{server} can be promoted{protected}."
    if result.takes_reads:
        yield f"{server} takes reads, and is never promoted."
    yield from result.work_left


@candidates.command("tune")
@click.argument("server", metavar="HOST:PORT", type=ServerAddress())
@defaults_file_option
@_dry_run_option
@output_option
@with_client
@with_job
def tune_candidate(job: JobOptions, server: Address, form: Format) -> None:
    """Set up parallel apply on a candidate or read replica, so that it keeps pace with a busy source.

    Use it when status says that a server has too few workers. If it applies transactions one at a time, or with up to
    four workers on MySQL, it gets more, even if you chose that number. They commit in the source's order. A running
    applier is restarted, and the server is not. The source is set up too, as far as it has the default settings.

    On MariaDB, the source must log rows and not statements. Add the printed lines to my.cnf.
    `kingbus failover off` restores the earlier values.
    """
    with job.running(server) as context:
        changed = tune.tune_candidate(context, tune.TuneRequest(server)).changed
        settings = ", ".join(f"{name} = {value}" for name, value in changed.items())
        line = f"{server} now has {settings}." if changed else f"{server} needs no change for parallel apply."
        fields = {"server": str(server), "action": "tuned" if changed else "unchanged", "settings": dict(changed)}
        print_outcome(fields, [] if job.dry_run else [line], form, dry_run=job.dry_run)


@candidates.command("verify")
@defaults_file_option
@click.option(
    "--timeout", type=Duration(), metavar="DURATION", default="60s", show_default=True,
    help="How long to wait for a server to catch up, and how long to retry each table that is too busy with writes to "
    "be compared.",
)  # fmt: skip
@output_option
@with_client
@with_job
def verify_candidates(job: JobOptions, form: Format, timeout: float) -> None:
    """Compare the data of every failover candidate with the source's.

    This runs `kingbus replicas verify --clear-mark` on each candidate; use that command for a single replica. A
    candidate that differs is marked, and cannot be promoted until it matches again. To compare the candidates
    regularly, use `kingbus backup scheduled --verify-candidates`.

    The command exits with 0 if all candidates match, with 1 if one differs, and otherwise with 3 if it could not
    compare everything.

    It checks no stored binlogs or backups. For those, use `kingbus verify` (a node's disk), `kingbus archive verify`
    (object storage) or `kingbus backup verify` (a test restore).
    """
    sys.exit(compare_candidates(job, form, timeout))


@candidates.command("retire")
@click.argument("server", metavar="HOST:PORT", type=ServerAddress())
@directory_option
@defaults_file_option
@_dry_run_option
@output_option
@with_client
@with_job
def retire_candidate(job: JobOptions, server: Address, form: Format) -> None:
    """Remove a candidate or a former source from failover, whether it is running or not.

    If the server is a replica, it keeps replicating. A former source that is not a replica stays fenced (closed to
    applications). If the server is gone, the cluster stops keeping binlogs for it. If the command is interrupted, run
    it again.
    """
    with job.running(server) as context:
        result = retire.retire_candidate(context, retire.RetireCandidateRequest(server))
        if result.work_left:
            fields = {"server": str(server), "action": "pending", "work_left": list(result.work_left)}
            print_outcome(fields, result.work_left, form, dry_run=job.dry_run)
    if result.work_left:
        sys.exit(WORK_LEFT)
    if not job.dry_run:
        names = [str(one) for one in result.candidates]
        action = "retired" if result.was_listed else "unchanged"
        done = f"Retired {server}" if result.was_listed else f"{server} is no candidate"
        replica = " It remains a replica." if result.is_replica else ""
        print_result(
            {"server": str(server), "action": action, "replica": result.is_replica, "candidates": names},
            form,
            printable(f"{done}.{replica} Candidates: {', '.join(names) or 'none'}."),
        )
