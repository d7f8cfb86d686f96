"""The options of ``kingbus users``, and its list."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import click

from kingbus_node.api.client import AdminClient
from kingbus_node.cli.client import with_client
from kingbus_node.cli.extras import needs_node_extra
from kingbus_node.cli.options import FILE, defaults_file_option, directory_option
from kingbus_node.cli.output import Format, Report, field, items, output_option, show, text

if TYPE_CHECKING:
    from kingbus_node.binlog.filtering.tables import TableFilter
    from kingbus_node.serve.users import User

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
    help="Send only the changes of these tables: shop.orders or 'shop.*'. * is the only wildcard. Repeatable.",
)  # fmt: skip
@click.option("--exclude", metavar="PATTERN", multiple=True, help="Hide these tables, even if included. Repeatable.")
@click.option("--no-views-and-triggers", is_flag=True, help="With a filter, withhold all views and triggers.")
@click.option(
    "--query-as", metavar="ACCOUNT", type=_name,
    help="Run the user's queries on the source, under this account. The command creates it, with the grants for a "
    "snapshot of the allowed tables.",
)  # fmt: skip
@click.option(
    "--query-as-password-file", metavar="FILE", type=FILE,
    help="A file with that account's password. If the account exists, it is checked, and never changed or dropped.",
)  # fmt: skip
@click.option(
    "--privilege", "privileges", metavar="NAME", multiple=True,
    help="A privilege at the nodes, instead of REPLICATION SLAVE and REPLICATION CLIENT. Repeatable.",
)  # fmt: skip
@click.option("--require-tls", is_flag=True, help="Refuse the user's logins without TLS.")
@click.option("--uncompress-events", is_flag=True, help="Send compressed events as ordinary ones.")
@click.option("--password-file", metavar="FILE", type=FILE, help="A file with its password, instead of a random one.")
@click.option("--replace", is_flag=True, help="Give an existing user these options in place of its own.")
@directory_option
@defaults_file_option
@_dry_run_option
@with_client
def add_user(
    client: AdminClient,
    name: str,
    include: Sequence[str],
    exclude: Sequence[str],
    no_views_and_triggers: bool,
    query_as: str | None,
    query_as_password_file: Path | None,
    privileges: Sequence[str],
    require_tls: bool,
    uncompress_events: bool,
    password_file: Path | None,
    replace: bool,
    directory: Path,
    defaults_file: Path | None,
    dry_run: bool,
) -> None:
    """Add a user to all nodes, and with --query-as its account to the source.

    The command ends by logging in to each node, and prints where the password is. Run it again to finish it after an
    interruption, or to extend the account's grants to new tables. Only --query-as needs an administrator's login.
    """
    with needs_node_extra():
        from kingbus_node.cli.users import changes
        from kingbus_node.jobs.changes.users.entries import READER_PRIVILEGES, UserOptions
        from kingbus_node.serve.sql.privileges import Privilege, privileges_of
    if query_as_password_file and not query_as:
        raise click.UsageError("--query-as-password-file needs --query-as, the account's name")
    try:
        granted = privileges_of(privileges) or READER_PRIVILEGES
    except ValueError as unknown:
        problem = f"unknown privilege {str(unknown)!r}: expected {', '.join(Privilege)} or ALL"
        raise click.BadParameter(problem, param_hint="--privilege") from None
    tables = _table_filter(include, exclude, views_and_triggers=not no_views_and_triggers)
    options = UserOptions(granted, require_tls, uncompress_events, tables, query_as)
    request = changes.AddRequest(name, options, password_file, query_as_password_file, replace)
    with changes.changing_users(client, directory, defaults_file, dry_run=dry_run) as change:
        change.add(request)


def _table_filter(include: Sequence[str], exclude: Sequence[str], *, views_and_triggers: bool) -> TableFilter | None:
    from kingbus_node.binlog.filtering.tables import TableFilter

    patterns = {key: list(given) for key, given in (("include", include), ("exclude", exclude)) if given}
    if not patterns:
        if not views_and_triggers:
            raise click.UsageError("--no-views-and-triggers needs a filter. For all tables, add --include '*.*'")
        return None
    try:
        "".join((*include, *exclude)).encode()
        return TableFilter.parse({**patterns, "views_and_triggers": views_and_triggers})
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--include or --exclude") from None


@users.command("remove")
@click.argument("name")
@click.option("--force", is_flag=True, help="Remove it although replicas or candidates use it. They will stop.")
@directory_option
@defaults_file_option
@_dry_run_option
@with_client
def remove_user(
    client: AdminClient, name: str, force: bool, directory: Path, defaults_file: Path | None, dry_run: bool
) -> None:
    """Remove a user from all nodes, and end its connections.

    If `kingbus users add` has created its account on the source, and no other user has that account, it is dropped.
    """
    with needs_node_extra():
        from kingbus_node.cli.users import changes
    with changes.changing_users(client, directory, defaults_file, dry_run=dry_run) as change:
        change.remove(name, force=force)


@users.command("list")
@directory_option
@output_option
def list_users(directory: Path, form: Format) -> None:
    """List the users in the cluster's directory, with their filters and their accounts on the source."""
    with needs_node_extra():
        from kingbus_node.cli.job import provisioning
        from kingbus_node.jobs.changes.users.entries import ClusterUsers
        from kingbus_node.jobs.cluster_files.files import ClusterFiles
    with provisioning(directory, dry_run=False):
        listed = [_describe(user) for user in ClusterUsers(ClusterFiles(directory)).users.values()]
    show(listed, form, _report)


def _describe(user: User) -> dict[str, object]:
    from dataclasses import asdict

    from kingbus_node.jobs.changes.users.entries import privilege_names

    tables = user.tables and {
        key: list(value) if isinstance(value, tuple) else value for key, value in asdict(user.tables).items()
    }
    return {
        "user": user.user,
        "privileges": privilege_names(user.privileges),
        "require_tls": user.require_tls,
        "uncompress_events": user.uncompress_events,
        "tables": tables,
        "query_as": user.query_as and user.query_as.user,
    }


def _report(listed: object) -> Report:
    def joined(user: object, *path: str) -> str:
        return text(", ".join(map(str, items(field(user, *path)))))

    def options(user: object) -> str:
        names = [name for name in ("require_tls", "uncompress_events") if field(user, name)]
        names += [name for name in ("trust_statements", "skip_gtids") if field(user, "tables", name)]
        names += ["no views and triggers"] if field(user, "tables", "views_and_triggers") is False else []
        return text(", ".join(names))

    rows = [
        [
            text(field(user, "user")),
            joined(user, "tables", "include") if field(user, "tables") else "(no filter)",
            joined(user, "tables", "exclude"),
            text(field(user, "query_as")),
            joined(user, "privileges"),
            options(user),
        ]
        for user in items(listed)
    ]
    return Report().table(("name", "include", "exclude", "query as", "privileges", "options"), rows)
