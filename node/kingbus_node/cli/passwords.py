"""``kingbus passwords``: changes passwords and tokens."""

from collections.abc import Iterator, Sequence
from pathlib import Path

import click

from kingbus_node.cli.client import with_client
from kingbus_node.cli.job import WORK_LEFT, JobOptions, with_job
from kingbus_node.cli.options import FILE, ServerAddress, defaults_file_option, directory_option
from kingbus_node.cli.output import Format, output_option, print_outcome
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest
lazy from kingbus_node.jobs.changes.passwords.changes import RotatedSecret, discard_passwords, rotate_passwords
lazy from kingbus_node.jobs.changes.passwords.nodes import describe_readers
lazy from kingbus_node.jobs.changes.passwords.rotation import OldSecret, PasswordsRequest

_names_argument = click.argument("names", metavar="[NAME]...", nargs=-1)
_replica_option = click.option(
    "--replica",
    "replicas",
    metavar="HOST:PORT",
    type=ServerAddress(),
    multiple=True,
    help="Also set the new replication password on this replica. The command logs in there with --defaults-file. "
    "Repeatable.",
)
_dry_run_option = click.option("--dry-run", is_flag=True, help="Print the steps and the SQL, and change nothing.")


@click.group()
def passwords() -> None:
    """Change passwords and tokens while they are in use."""


@passwords.command()
@_names_argument
@click.option(
    "--all", "everything", is_flag=True, help="Change every password that Kingbus manages, and the API's tokens."
)
@click.option(
    "--password-file",
    metavar="FILE",
    type=FILE,
    help="Read the new password from this file instead of generating one. Allowed only with a single NAME.",
)
@_replica_option
@click.option(
    "--keep-old",
    is_flag=True,
    help="Keep the old password valid beside the new one, until you run `kingbus passwords discard`.",
)
@click.option(
    "--discard-old",
    is_flag=True,
    help="Revoke the old password immediately, for example after a leak, and disconnect the replicas that still use "
    "it.",
)
@click.option(
    "--force",
    is_flag=True,
    help="Continue even if a database server or Kingbus node is down, or a server is too old to accept two passwords "
    "at once. Some logins may then fail.",
)
@directory_option
@defaults_file_option
@_dry_run_option
@output_option
@with_client
@with_job
def rotate(
    job: JobOptions,
    names: tuple[str, ...],
    everything: bool,
    password_file: Path | None,
    replicas: tuple[Address, ...],
    keep_old: bool,
    discard_old: bool,
    force: bool,
    form: Format,
) -> None:
    """Change passwords or the admin API's tokens, with no restart and no failed login.

    NAME is Kingbus's account on the source (kingbus, kingbus_admin, or a --query-as account), a user with which
    replicas log in to Kingbus (such as repl), `token` for the admin token, or `read-token` for the read-only token.
    Naming `read-token` creates it if the cluster has none. If a user and an account have the same name, both are
    changed, unless you write user:NAME or account:NAME.

    The servers and nodes first accept both passwords, and then the clients get the new one. The command cannot
    reconfigure some clients, such as CDC tools. If one of them may need a user's old password, it stays valid until you
    run `kingbus passwords discard`. After an interruption, run the same command again.
    """
    _require_names(names, everything=everything)
    if keep_old and discard_old:
        raise click.UsageError("--keep-old and --discard-old exclude each other")
    if password_file is not None and len(names) != 1:
        raise click.UsageError("--password-file needs exactly one NAME")
    if keep_old:
        old = OldSecret.LATER
    elif discard_old:
        old = OldSecret.NOW
    else:
        old = OldSecret.WHEN_UNUSED
    with job.running("the source") as context:
        result = rotate_passwords(context, PasswordsRequest(names, replicas, force, old, password_file))
        rotated = result.rotated
        secrets = [
            {
                "name": one.name,
                "files": [place.name for place in one.places if not place.command],
                "old_valid": one.is_old_valid,
                "old_readers": [reader.id for reader in one.old_readers],
            }
            for one in rotated
        ]
        changed = map(_describe_changed, rotated)
        lines = [*(() if job.dry_run else changed), *_describe_kept(rotated)]
        print_outcome({"secrets": secrets}, lines, form, dry_run=job.dry_run)
    if not (result.is_complete or job.dry_run):
        raise click.exceptions.Exit(WORK_LEFT)


def _describe_changed(secret: RotatedSecret) -> str:
    verb = "Created" if secret.is_new else "Changed"
    return f"{verb} {secret.description}. It is in {' and '.join(place.name for place in secret.places)}."


def _describe_kept(rotated: Sequence[RotatedSecret]) -> Iterator[Text]:
    for kept in (one for one in rotated if one.is_old_valid):
        users = f", and may be in use by {describe_readers(kept.old_readers)}" if kept.old_readers else ""
        replicas = " With --replica HOST:PORT, that also gives a replica the new one." if kept.old_readers else ""
        yield f"The old password of {kept.name} stays valid{users}."
        yield Message(
            "When its clients have the new one, run ", suggest("passwords discard", kept.name), f".{replicas}"
        )


@passwords.command()
@_names_argument
@click.option("--all", "everything", is_flag=True, help="Discard every old password that is still valid.")
@_replica_option
@click.option(
    "--force",
    is_flag=True,
    help="Revoke the old password even if clients still use it, and disconnect them. Also continue if a database "
    "server or Kingbus node is down.",
)
@directory_option
@defaults_file_option
@_dry_run_option
@output_option
@with_client
@with_job
def discard(
    job: JobOptions, names: tuple[str, ...], everything: bool, replicas: tuple[Address, ...], force: bool, form: Format
) -> None:
    """Revoke an old password that `kingbus passwords rotate` has left valid.

    It refuses while a replica or CDC tool is connected with that password.
    """
    _require_names(names, everything=everything)
    with job.running("the source") as context:
        discarded = discard_passwords(context, PasswordsRequest(names, replicas, force))
        lines = [f"The old password of {name} is no longer valid." for name in discarded if not job.dry_run]
        nothing = "No old password is valid, so there is nothing to discard."
        print_outcome({"discarded": discarded}, lines if discarded else [nothing], form, dry_run=job.dry_run)


def _require_names(names: tuple[str, ...], *, everything: bool) -> None:
    if bool(names) == everything:
        raise click.UsageError("expected either a NAME, such as kingbus, repl or token, or --all")
