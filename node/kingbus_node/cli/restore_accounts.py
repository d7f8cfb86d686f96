"""``kingbus source restore-accounts``."""

import sys
from pathlib import Path

import click

from kingbus_node.cli.client import with_client
from kingbus_node.cli.job import WORK_LEFT, JobOptions, with_job
from kingbus_node.cli.options import FILE, defaults_file_option, directory_option
from kingbus_node.cli.output import Format, output_option, print_outcome
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest
lazy from kingbus_node.jobs.changes import restore_accounts as accounts


@click.command("restore-accounts")
@defaults_file_option
@click.option(
    "--fallback-defaults-file",
    "fallback_file",
    metavar="FILE",
    type=FILE,
    help="A MySQL option file with the login for servers that refuse --defaults-file, such as an administrator from "
    "the dump. There, the account of --defaults-file gets this one's global privileges.",
)
@click.option("--login-host", "login_hosts", multiple=True, hidden=True)  # for the plugin, which knows the chart's
@directory_option
@click.option("--yes", is_flag=True, help="Do not ask before other accounts stop working.")
@click.option("--dry-run", is_flag=True, help="Print the SQL, but change nothing.")
@output_option
@with_client
@with_job
def restore_accounts(job: JobOptions, form: Format, fallback_file: Path | None, login_hosts: tuple[str, ...]) -> None:
    """Restore Kingbus's accounts on the source and the candidates, for example after loading a dump of all databases.

    The account of --defaults-file gets its password back too. All other accounts become as the grant tables have them,
    as with FLUSH PRIVILEGES. The command needs no running node, works on fenced servers, and writes nothing to a
    binlog. If it cannot log in to some servers, it repairs the others and exits with 3.
    """
    with job.running() as context:
        result = accounts.restore_accounts(context, accounts.RestoreAccountsRequest(fallback_file, login_hosts))
        names = [str(server) for server in result.servers]
        done = Message(
            f"Kingbus's accounts are in place on {', '.join(names)}. Next, ",
            suggest("status"),
            " shows what is left to do, such as the rebuild of a candidate.",
        )
        lines: list[Text] = [*([] if job.dry_run else [done]), *result.work_left]
        fields = {"servers": names, "work_left": [str(line) for line in result.work_left]}
        print_outcome(fields, lines, form, dry_run=job.dry_run)
    if result.work_left:
        sys.exit(WORK_LEFT)
