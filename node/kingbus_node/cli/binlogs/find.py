"""``kingbus binlogs find``: finds a binlog position by time or GTID, and prints the command that reads from there."""

import datetime
import math
from urllib.parse import urlsplit

import click

from kingbus_node.api.binlogs import BinlogPosition
from kingbus_node.api.client import AdminClient
from kingbus_node.cli.client import with_client
from kingbus_node.cli.output import Format, Report, exact_utc, output_option, printable, show, text
from kingbus_node.cli.times import parse_range
from kingbus_node.util.suggestions import shell_words

_FIELDS = ("file", "position", "gtid", "time", "microseconds")


@click.command()
@click.option(
    "--time", "when", metavar="TIME",
    help="Find the first transaction at or after TIME: 2026-12-22T14:03, 14:03, 'Tuesday 14:03', 'yesterday 14:03', "
    "or an age such as 2h.",
)  # fmt: skip
@click.option(
    "--until", metavar="TIME",
    help="Together with --time, find the range of transactions that ends before TIME, as in --time 'Tuesday 14:00' "
    "--until 14:05 (the same day).",
)  # fmt: skip
@click.option("--gtid", metavar="GTID", help="Find the transaction with this GTID.")
@output_option
@with_client
def find(client: AdminClient, form: Format, when: str | None, until: str | None, gtid: str | None) -> None:
    """Find a transaction's binlog file and position, and print the mysqlbinlog command that shows its rows.

    Times are those of the application's commits, as for kingbus restore --until.
    A time without a zone is in this machine's time zone. The output shows all times in UTC.
    """
    if (when is None) == (gtid is None):
        raise click.UsageError("give one of --time and --gtid")
    if until is not None and when is None:
        raise click.UsageError("--until requires --time")
    since, end = parse_range(when, until)
    found = client.find_gtid(gtid or "") if since is None else client.find_time(since)
    committed = found.time + found.microseconds / 1e6
    if end is not None and committed >= end:
        next_one = f"the next one is {text(found.gtid or f'{found.file}:{found.position}')}, at {exact_utc(committed)}"
        raise click.ClickException(
            f"there is no transaction from {exact_utc(since)} until {exact_utc(end)}: {next_one}"
        )
    rows = {
        "Asked for": text(gtid) if since is None else exact_utc(since),
        **({} if end is None else {"Until": exact_utc(end)}),
        "File": found.file,
        "Position": str(found.position),
        "GTID": text(found.gtid),
        "Time": exact_utc(committed),
    }
    show({name: getattr(found, name) for name in _FIELDS}, form, Report().pairs(rows))
    if form == "table":
        click.echo(f"\n{printable(_mysqlbinlog_command(found, urlsplit(client.url).hostname or '', end))}")


def _mysqlbinlog_command(found: BinlogPosition, host: str, end: float | None) -> str:
    """Return the shell command that prints the rows from the found position on."""
    # The tool takes whole seconds, in this machine's zone.
    stop = [] if end is None else [f"--stop-datetime={datetime.datetime.fromtimestamp(math.ceil(end))}"]
    words = [
        "mariadb-binlog" if found.mariadb else "mysqlbinlog",
        "--read-from-remote-server",
        f"--host={'127.0.0.1' if host == 'localhost' else host}",  # with localhost, the client would use a Unix socket
        f"--port={found.port}",
        f"--user={found.user or 'USER'}",
        "--password",
        *([] if found.tls or found.mariadb else ["--get-server-public-key"]),
        f"--start-position={found.position}",
        *stop,
        "--to-last-log",
        "--base64-output=decode-rows",
        "-v",
        found.file,
    ]
    return shell_words(*words)
