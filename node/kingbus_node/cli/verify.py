"""``kingbus verify``: checks a node's log for corruption."""

import click

from kingbus_node.api import verification
from kingbus_node.api.client import AdminClient
from kingbus_node.cli.client import with_client
from kingbus_node.cli.output import Format, Report, output_option, show, size, text
from kingbus_node.cli.spinner import byte_progress

_LINE_SECONDS = 600.0  # timeout per progress line, which is sent every 32 MiB


@click.command()
@click.option(
    "--repair",
    is_flag=True,
    help="Replace corrupt storage files (segments) on this node with copies from another node, and verify again.",
)
@output_option
@with_client
@click.pass_context
def verify(context: click.Context, client: AdminClient, form: Format, repair: bool) -> None:
    """Check the binlogs on one Kingbus node's disk for corruption, while the node keeps serving.

    It checks every stored checksum, that entries are consecutive, and that no GTID occurs twice. It also reports gaps
    between GTIDs, which the source may have too. It exits with 1 if any corruption remains.

    To check the binlogs and backups in object storage instead, use `kingbus archive verify`. For a test restore, use
    `kingbus backup verify`. To compare a replica's data with the source's, use `kingbus replicas verify`.
    """
    client.use_first_node()
    report = _run_verify(client)
    if repair and report.damages:
        for segment in sorted({corruption.file for corruption in report.damages}):
            repaired = client.repair(segment, _LINE_SECONDS)
            click.echo(f"{text(segment)}: fetched from {text(repaired.source)}", err=True)
        report = _run_verify(client)
    show(client.last_json, form, _report(report))
    if report.damages:
        context.exit(1)


def _run_verify(client: AdminClient) -> verification.Report:
    with byte_progress() as progress:
        task = progress.add_task("", total=None)
        return client.verify_log(_LINE_SECONDS, lambda done, total: progress.update(task, completed=done, total=total))


def _report(found: verification.Report) -> Report:
    report = Report().pairs(
        {
            "Read": f"{size(found.bytes)} in {found.segments} segments",
            "Entries": str(found.entries),
            "Transactions": str(found.transactions),
            "Gaps": text(found.gaps),
            "Corruptions": str(len(found.damages)),
        }
    )
    rows = [[one.file, str(one.offset), str(one.entry), one.problem] for one in found.damages]
    return report.table(("file", "offset", "entry", "problem"), rows) if rows else report
