"""``kingbus candidates``: adds a failover candidate to a running cluster, or retires one."""

from __future__ import annotations

import sys
from contextlib import AbstractContextManager
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from kingbus_node.api.client import AdminClient
from kingbus_node.cli.client import with_client
from kingbus_node.cli.extras import needs_node_extra
from kingbus_node.cli.fill_options import fill_options
from kingbus_node.cli.options import ServerAddress, defaults_file_option, directory_option
from kingbus_node.cli.prepare import WORK_LEFT, failover_option, ignore_replica_option, rejoin_option, replica_option
from kingbus_node.cli.replicas import account_options
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.util.addresses import Address

if TYPE_CHECKING:
    from kingbus_node.dbserver.dba.observer import Observer
    from kingbus_node.jobs.cluster_files.location import Deployment

_dry_run_option: Final = click.option(
    "--dry-run", is_flag=True, help="Print the steps and the SQL, but change nothing."
)


def _open(directory: Path, client: AdminClient, observer: Observer) -> AbstractContextManager[Deployment]:
    from kingbus_node.cli.job import LOCATION

    return LOCATION.get()(directory, None).change(client, observer)


@click.group()
def candidates() -> None:
    """Add and retire the servers that can replace the source. `kingbus source primary` lists them."""


@candidates.command("add")
@click.argument("server", metavar="HOST:PORT", type=ServerAddress())
@failover_option
@rejoin_option
@replica_option
@ignore_replica_option
@directory_option
@defaults_file_option
@account_options
@fill_options
@_dry_run_option
@with_client
def add_candidate(
    client: AdminClient,
    server: Address,
    mode: str | None,
    rejoin: str | None,
    replicas: tuple[Address, ...],
    ignored_replicas: tuple[str, ...],
    directory: Path,
    defaults_file: Path | None,
    user: str | None,
    password_file: Path | None,
    node_ca: str,
    fill: FillOptions,
    dry_run: bool,
) -> None:
    """Make an empty server or a replica a candidate, and wait until it can be promoted.

    The command prepares the server as `source prepare` does. It fills an empty one from the newest backup that fits,
    or else from the source. The first candidate turns GTIDs and failover on, and every commit then waits for the
    cluster. If the command is interrupted, run it again. If it leaves work to you, it lists that and exits with 3.
    """
    with needs_node_extra():
        from kingbus_node.cli.candidates_add import Addition, AdditionOptions
        from kingbus_node.cli.job import provisioning
        from kingbus_node.jobs.copies.inputs import find_account
    options = AdditionOptions(server, defaults_file, fill, mode, rejoin, replicas, ignored_replicas)
    with provisioning(server, dry_run=dry_run) as observer, _open(directory, client, observer) as rollout:
        files = rollout.files
        addition = Addition(client, options, observer, lambda: find_account(files, user, password_file, node_ca))
        is_done = addition.run(files, rollout.apply)
    if not is_done:
        sys.exit(WORK_LEFT)


@candidates.command("retire")
@click.argument("server", metavar="HOST:PORT", type=ServerAddress())
@directory_option
@defaults_file_option
@_dry_run_option
@with_client
def retire_candidate(
    client: AdminClient, server: Address, directory: Path, defaults_file: Path | None, dry_run: bool
) -> None:
    """Remove a candidate or a former source from failover, whether it is running or not.

    A replica goes on replicating. Any other former source is left fenced. The cluster keeps no more binlogs for a
    server that is gone. If the command is interrupted, run it again.
    """
    with needs_node_extra():
        from kingbus_node.cli.candidates_retire import retire
        from kingbus_node.cli.job import provisioning
    with provisioning(server, dry_run=dry_run) as observer, _open(directory, client, observer) as rollout:
        is_done = retire(client, server, defaults_file, rollout.files, rollout.apply, observer)
    if not is_done:
        sys.exit(WORK_LEFT)
