"""``kingbus binlogs find``: finds a binlog position by time or GTID, and prints the command that reads from there."""

from __future__ import annotations

import datetime
import math
import shlex
from urllib.parse import quote, urlsplit

import click

from kingbus_node.api.client import COMMAND_TIMEOUT, AdminClient
from kingbus_node.cli.client import with_client
from kingbus_node.cli.output import Format, Report, exact_utc, field, output_option, printable, show, text
from kingbus_node.cli.times import parse_range

_FIELDS = ("file", "position", "gtid", "time", "microseconds")


@click.command()
@click.option(
    "--time", "when", metavar="TIME",
    help="Find the first transaction at or after TIME: 2026-12-22T14:03, 14:03, 'Tuesday 14:03', 'yesterday 14:03', "
    "or an age such as 2h.",
)  # fmt: skip
@click.option(
    "--until", metavar="TIME",
    help="End the range of --time before TIME, as in --time 'Tuesday 14:00' --until 14:05 (the same day).",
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
    query = f"gtid={quote(gtid or '', safe='')}" if since is None else _time_query(since)
    response = client.get(f"/v1/binlogs/find?{query}", COMMAND_TIMEOUT)
    first = _commit_time(response)
    if end is not None and first is not None and first >= end:
        name = field(response, "gtid") or f"{text(field(response, 'file'))}:{text(field(response, 'position'))}"
        next_one = f"the next one is {text(name)}, at {exact_utc(first)}"
        raise click.ClickException(
            f"there is no transaction from {exact_utc(since)} until {exact_utc(end)}: {next_one}"
        )

    def report(found: object) -> Report:
        return Report().pairs(
            {
                "Asked for": text(gtid) if since is None else exact_utc(since),
                **({} if end is None else {"Until": exact_utc(end)}),
                "File": text(field(found, "file")),
                "Position": text(field(found, "position")),
                "GTID": text(field(found, "gtid")),
                "Time": exact_utc(_commit_time(found)),
            }
        )

    show({name: field(response, name) for name in _FIELDS}, form, report)
    if form == "table":
        click.echo(f"\n{printable(_mysqlbinlog_command(response, urlsplit(client.url).hostname or '', end))}")


def _time_query(since: float) -> str:
    seconds, microseconds = divmod(round(since * 1_000_000), 1_000_000)
    return f"time={seconds}&microseconds={microseconds}"


def _commit_time(found: object) -> float | None:
    seconds, microseconds = field(found, "time"), field(found, "microseconds")
    if not isinstance(seconds, int):
        return None
    return seconds + (microseconds / 1e6 if isinstance(microseconds, int) else 0)


def _mysqlbinlog_command(found: object, host: str, end: float | None) -> str:
    """Return the shell command that prints the rows from the found position on."""
    mariadb, plain = field(found, "mariadb") is True, field(found, "tls") is not True
    # The tool takes whole seconds, in this machine's zone.
    stop = [] if end is None else [f"--stop-datetime={datetime.datetime.fromtimestamp(math.ceil(end))}"]
    words = [
        "mariadb-binlog" if mariadb else "mysqlbinlog",
        "--read-from-remote-server",
        f"--host={'127.0.0.1' if host == 'localhost' else host}",  # with localhost, the client would use a Unix socket
        f"--port={field(found, 'port')}",
        f"--user={field(found, 'user') or 'USER'}",
        "--password",
        *(["--get-server-public-key"] if plain and not mariadb else []),
        f"--start-position={field(found, 'position')}",
        *stop,
        "--to-last-log",
        "--base64-output=decode-rows",
        "-v",
        str(field(found, "file")),
    ]
    return shlex.join(words)
