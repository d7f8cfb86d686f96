"""``kingbus verify``: checks a node's log for corruption."""

from __future__ import annotations

import click

from kingbus_node.api.client import AdminClient
from kingbus_node.cli.client import with_client
from kingbus_node.cli.output import Format, Report, field, items, output_option, show, size, text
from kingbus_node.cli.spinner import byte_progress

_LINE_SECONDS = 600.0  # timeout per progress line, which is sent every 32 MiB


@click.command()
@click.option(
    "--repair", is_flag=True, help="Replace corrupt segments with copies from another node, and verify again."
)
@output_option
@with_client
@click.pass_context
def verify(context: click.Context, client: AdminClient, form: Format, repair: bool) -> None:
    """Check one node's whole log for corruption, while the node keeps serving.

    It checks every stored checksum, that entries are consecutive, and that no GTID occurs twice. It also reports gaps
    between GTIDs, which the source may have too. It exits with 1 if any corruption remains.
    """
    client.use_first_node()
    report = _run_verify(client)
    corrupt = sorted({text(field(corruption, "file")) for corruption in items(field(report, "damages"))})
    if repair and corrupt:
        for segment in corrupt:
            response = client.send("POST", "/v1/verify/mend", {"segment": segment}, _LINE_SECONDS)
            click.echo(f"{segment}: fetched from {text(field(response, 'source'))}", err=True)
        report = _run_verify(client)
    show(report, form, _report)
    if items(field(report, "damages")):
        context.exit(1)


def _run_verify(client: AdminClient) -> object:
    """Run a verification on the node with a progress bar, and return its report."""
    report: object = None
    with byte_progress() as progress:
        task = progress.add_task("", total=None)
        for line in client.lines("POST", "/v1/verify", _LINE_SECONDS):
            checked, total = field(line, "checked"), field(line, "total")
            if isinstance(checked, int) and isinstance(total, int):
                progress.update(task, completed=checked, total=total)
            else:
                report = line
    error = field(report, "error")
    if report is None or error is not None:
        raise click.ClickException(f"{client.url}: {text(error) if error else 'the response was cut short'}")
    return report


def _report(response: object) -> Report:
    result = Report()
    corruptions = items(field(response, "damages"))
    result.pairs(
        {
            "Read": f"{size(field(response, 'bytes'))} in {text(field(response, 'segments'))} segments",
            "Entries": text(field(response, "entries")),
            "Transactions": text(field(response, "transactions")),
            "Gaps": text(field(response, "gaps")),
            "Corruptions": text(len(corruptions)),
        }
    )
    if corruptions:
        names = ("file", "offset", "entry", "problem")
        result.table(names, [[text(field(corruption, name)) for name in names] for corruption in corruptions])
    return result
