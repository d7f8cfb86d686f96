"""``kingbus users``: adds, lists and removes the users that replicas and CDC tools log in with."""

import re
from collections.abc import Sequence
from pathlib import Path
lazy from dataclasses import asdict

import click

from kingbus_node.binlog.table_names import with_database
from kingbus_node.cli.client import with_client
from kingbus_node.cli.job import JobOptions, with_job
from kingbus_node.cli.options import FILE, defaults_file_option, directory_option
from kingbus_node.cli.output import Format, Report, output_option, print_result, printable, show, text
lazy from kingbus_node.binlog.filtering.tables import TableFilter
lazy from kingbus_node.jobs.changes.users import changes
lazy from kingbus_node.jobs.changes.users.entries import ClusterUsers, NamedOptions, privilege_names
lazy from kingbus_node.serve.sql.privileges import Privilege, privileges_of
lazy from kingbus_node.serve.users import User

_dry_run_option = click.option("--dry-run", is_flag=True, help="Print the SQL, and change no server and no file.")


def _name(value: str) -> str:
    if not re.fullmatch(r"\w[\w.-]{0,31}", value, re.ASCII):
        raise ValueError("expected up to 32 letters, digits, dots, dashes or underscores, and no dot or dash first")
    return value


@click.group()
def users() -> None:
    """Add, list and remove the users with which replicas and CDC tools log in to the nodes."""


@users.command("add")
@click.argument("name", type=_name)
@click.option(
    "--include", metavar="PATTERN", multiple=True,
    help="Send this user only the changes to these tables: shop.orders, 'shop.*', or orders in any database. "
    "Repeatable.",
)  # fmt: skip
@click.option(
    "--exclude",
    metavar="PATTERN",
    multiple=True,
    help="Do not send this user the changes to these tables, even if --include matches them. Repeatable.",
)
@click.option(
    "--views-and-triggers/--no-views-and-triggers",
    default=None,
    help="Whether this user's filter passes the DDL for views and triggers. By default, it does.",
)
@click.option(
    "--widen",
    is_flag=True,
    help="With --replace, let the filter allow more than before. With --include, it then excludes only what --exclude "
    "names.",
)
@click.option(
    "--no-filter",
    is_flag=True,
    help="Send this user the whole binlog, with the passwords and hashes in account statements. That is the default "
    "for a new user without --query-as.",
)
@click.option(
    "--query-as", metavar="ACCOUNT", type=_name,
    help="Forward the user's SQL queries, such as a CDC tool's initial snapshot, to the source, and run them there as "
    "ACCOUNT. The command creates that account, with the privileges needed for a snapshot of the user's tables. "
    "A new user without other patterns gets the filter '*.*', which hides accounts.",
)  # fmt: skip
@click.option(
    "--query-as-password-file", metavar="FILE", type=FILE,
    help="A file with the password of the --query-as account. If that account already exists on the source, Kingbus "
    "only checks it, and never changes or drops it.",
)  # fmt: skip
@click.option(
    "--privilege", "privileges", metavar="NAME", multiple=True,
    help="A privilege that the user has on the Kingbus nodes. Repeatable. The list replaces the default, which is "
    "REPLICATION SLAVE and REPLICATION CLIENT.",
)  # fmt: skip
@click.option(
    "--require-tls/--no-require-tls",
    default=None,
    help="Whether to refuse the user's logins without TLS. A new user needs TLS if source.tls.mode requires it.",
)
@click.option(
    "--uncompress-events/--no-uncompress-events",
    default=None,
    help="Decompress compressed binlog events also for this user's replicas and mysqlbinlog, as for all CDC tools.",
)
@click.option(
    "--keep-table-ids/--no-keep-table-ids", default=None,
    help="Send the source's own table ids, even after a change of source. Only for programs that copy binlog files "
    "byte for byte: a reader that caches table ids can report rows under the wrong table.",
)  # fmt: skip
@click.option(
    "--password-file",
    metavar="FILE",
    type=FILE,
    help="A file with the user's password. By default, a random password is generated.",
)
@click.option(
    "--replace",
    is_flag=True,
    help="If the user already exists, change the options that this command line names. The others stay.",
)
@click.option("--force", is_flag=True, help="Do not check that each --exclude matches a table on the source.")
@directory_option
@defaults_file_option
@_dry_run_option
@output_option
@with_client
@with_job
def add_user(
    job: JobOptions,
    name: str,
    include: Sequence[str],
    exclude: Sequence[str],
    views_and_triggers: bool | None,
    widen: bool,
    no_filter: bool,
    query_as: str | None,
    query_as_password_file: Path | None,
    privileges: Sequence[str],
    require_tls: bool | None,
    uncompress_events: bool | None,
    keep_table_ids: bool | None,
    password_file: Path | None,
    replace: bool,
    force: bool,
    form: Format,
) -> None:
    """Add a user with which a replica or CDC tool logs in to the Kingbus nodes.

    The command tests the login on each node, and prints where the password is stored. With --query-as, it also creates
    an account on the source. That and --exclude need an administrator's login there. Run it again to finish after an
    interruption, or to extend that account's privileges to new tables.
    """
    if query_as_password_file and not query_as:
        raise click.UsageError("--query-as-password-file needs --query-as, the account's name")
    try:
        granted = privileges_of(privileges) or None
    except ValueError as unknown:
        problem = f"unknown privilege {str(unknown)!r}: expected {', '.join(Privilege)} or ALL"
        raise click.BadParameter(problem, param_hint="--privilege") from None
    if no_filter and (include or exclude or views_and_triggers is not None):
        raise click.UsageError("--no-filter excludes --include, --exclude and the options for views and triggers")
    include, exclude = _patterns(include, exclude)
    options = NamedOptions(
        privileges=granted,
        require_tls=require_tls,
        uncompress_events=uncompress_events,
        query_as=query_as,
        keep_table_ids=keep_table_ids,
        include=include,
        exclude=exclude,
        views_and_triggers=views_and_triggers,
        widens=widen,
        has_no_filter=no_filter,
    )
    request = changes.AddUserRequest(name, options, password_file, query_as_password_file, replace, force)
    with job.running("the source") as context:
        place = changes.add_user(context, request)
    if not job.dry_run:
        message = f"The nodes have the user {name}. Its password is in {place.name}"
        message += f":\n  {place.command}" if place.command else "."
        where = {"password_command": place.command} if place.command else {"password_file": place.name}
        print_result({"user": name, **where, "query_as": query_as}, form, printable(message, lines=True))


def _patterns(include: Sequence[str], exclude: Sequence[str]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Check the patterns, and return them as a filter has them."""
    try:
        "".join((*include, *exclude)).encode()
        # --exclude hr must stay an error: as *.hr, it would give the database hr away.
        included = [with_database(pattern) for pattern in include]
        TableFilter.parse({"include": included or ["*.*"], "exclude": [*exclude]})
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--include or --exclude") from None
    return tuple(included), tuple(exclude)


@users.command("remove")
@click.argument("name")
@click.option(
    "--force",
    is_flag=True,
    help="Remove the user even if replicas or failover candidates log in with it. Their replication will stop.",
)
@directory_option
@defaults_file_option
@_dry_run_option
@output_option
@with_client
@with_job
def remove_user(job: JobOptions, name: str, force: bool, form: Format) -> None:
    """Remove a user from all nodes, and end its connections.

    The user's --query-as account on the source is dropped too, if `kingbus users add` created it and no other user
    shares it.
    """
    with job.running("the source") as context:
        account = changes.remove_user(context, changes.RemoveUserRequest(name, force))
    if not job.dry_run:
        print_result({"user": name, "dropped_account": account}, form, printable(f"Removed the user {name}."))


@users.command("list")
@directory_option
@output_option
@with_job
def list_users(job: JobOptions, form: Format) -> None:
    """List the cluster's users, with their filters and their accounts on the source."""
    with job.running() as context, context.cluster.settings() as files:
        listed = ClusterUsers(files).users.values()
    columns = ("name", "include", "exclude", "query as", "privileges", "options")
    show([_describe(user) for user in listed], form, Report().table(columns, [_row(user) for user in listed]))


def _describe(user: User) -> dict[str, object]:
    tables = user.tables and {
        key: list(value) if isinstance(value, tuple) else value for key, value in asdict(user.tables).items()
    }
    return {
        "user": user.user,
        "privileges": privilege_names(user.privileges),
        "require_tls": user.require_tls,
        "uncompress_events": user.uncompress_events,
        "keep_table_ids": user.keep_table_ids,
        "tables": tables,
        "query_as": user.query_as and user.query_as.user,
    }


def _row(user: User) -> list[str]:
    tables = user.tables
    options = {
        "require_tls": user.require_tls,
        "uncompress_events": user.uncompress_events,
        "keep_table_ids": user.keep_table_ids,
        "trust_statements": tables and tables.trust_statements,
        "skip_gtids": tables and tables.skip_gtids,
        "no views and triggers": tables and not tables.views_and_triggers,
    }
    return [
        text(user.user),
        text(", ".join(tables.include)) if tables else "(no filter)",
        text(tables and ", ".join(tables.exclude)),
        text(user.query_as and user.query_as.user),
        text(", ".join(privilege_names(user.privileges))),
        text(", ".join(name for name, is_set in options.items() if is_set)),
    ]
