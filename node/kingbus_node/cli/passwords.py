"""``kingbus passwords``: the options of the commands that change passwords and the token."""

from __future__ import annotations

from pathlib import Path

import click

from kingbus_node.api.client import AdminClient
from kingbus_node.cli.client import with_client
from kingbus_node.cli.extras import needs_node_extra
from kingbus_node.cli.options import FILE, ServerAddress, defaults_file_option, directory_option
from kingbus_node.util.addresses import Address

_names_argument = click.argument("names", metavar="[NAME]...", nargs=-1)
_replica_option = click.option(
    "--replica",
    "replicas",
    metavar="HOST:PORT",
    type=ServerAddress(),
    multiple=True,
    help="Also give this replica the new password, with the DBA's account. Repeat for several.",
)
_dry_run_option = click.option("--dry-run", is_flag=True, help="Print the steps and the SQL, and change nothing.")


@click.group()
def passwords() -> None:
    """Change passwords and the admin token while they are in use."""


@passwords.command()
@_names_argument
@click.option("--all", "everything", is_flag=True, help="Change every password and the token.")
@click.option("--password-file", metavar="FILE", type=FILE, help="Take the new password from this file, for one NAME.")
@_replica_option
@click.option("--keep-old", is_flag=True, help="Leave the old one valid until `kingbus passwords discard`.")
@click.option(
    "--discard-old", is_flag=True, help="End the old one at once, as after a leak, and disconnect replicas that use it."
)
@click.option(
    "--force",
    is_flag=True,
    help="Go on although logins can fail: a server or node is down, or too old to accept two passwords.",
)
@directory_option
@defaults_file_option
@_dry_run_option
@with_client
def rotate(
    client: AdminClient,
    names: tuple[str, ...],
    everything: bool,
    password_file: Path | None,
    replicas: tuple[Address, ...],
    keep_old: bool,
    discard_old: bool,
    force: bool,
    directory: Path,
    defaults_file: Path | None,
    dry_run: bool,
) -> None:
    """Change passwords or the token, with no restart and no failed login.

    NAME is an account on the source (kingbus, kingbus_admin, or one of query_as), a user of the nodes (such as repl),
    or token. If a user and an account have the same name, it means both, unless you write user:NAME or account:NAME.

    The servers and nodes first accept both passwords, and then the clients get the new one. A user's old password stays
    valid if a client may need it that the command cannot change, such as a CDC tool. After an interruption, run the
    same command again.
    """
    _require_names(names, everything=everything)
    if keep_old and discard_old:
        raise click.UsageError("--keep-old and --discard-old exclude each other")
    if password_file is not None and len(names) != 1:
        raise click.UsageError("--password-file needs exactly one NAME")
    with needs_node_extra():
        from kingbus_node.cli.passwords_run import PasswordsCommand
        from kingbus_node.jobs.changes.passwords.rotation import OldSecret
    old = OldSecret.LATER if keep_old else OldSecret.NOW if discard_old else OldSecret.WHEN_UNUSED
    PasswordsCommand(client, directory, defaults_file, replicas, force, dry_run).rotate(names, password_file, old)


@passwords.command()
@_names_argument
@click.option("--all", "everything", is_flag=True, help="Discard every old password that is still valid.")
@_replica_option
@click.option(
    "--force", is_flag=True, help="Disconnect the clients that still use it, and go on if a server or node is down."
)
@directory_option
@defaults_file_option
@_dry_run_option
@with_client
def discard(
    client: AdminClient,
    names: tuple[str, ...],
    everything: bool,
    replicas: tuple[Address, ...],
    force: bool,
    directory: Path,
    defaults_file: Path | None,
    dry_run: bool,
) -> None:
    """End an old password that `kingbus passwords rotate` has left valid.

    It refuses while a replica or CDC tool is connected with that password.
    """
    _require_names(names, everything=everything)
    with needs_node_extra():
        from kingbus_node.cli.passwords_run import PasswordsCommand
    PasswordsCommand(client, directory, defaults_file, replicas, force, dry_run).discard(names)


def _require_names(names: tuple[str, ...], *, everything: bool) -> None:
    if bool(names) == everything:
        raise click.UsageError("expected either a NAME, such as kingbus, repl or token, or --all")
