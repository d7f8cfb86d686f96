"""Runs ``kingbus replicas add``. ``source rejoin --rebuild`` shares its inputs. Needs the ``node`` extra."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import click

from kingbus_node.api.client import AdminClient
from kingbus_node.cli.job import provisioning
from kingbus_node.cli.output import Format, print_result, printable
from kingbus_node.config.loader import ConfigError
from kingbus_node.dbserver.dba.errors import OperationError
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import first_login
from kingbus_node.jobs.cluster_files.files import REPLICAS_USER, ClusterFiles
from kingbus_node.jobs.copies.attach import ReplicationAccount
from kingbus_node.jobs.copies.cluster import read_cluster
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.jobs.copies.inputs import find_account, read_account, read_origin, with_archive
from kingbus_node.jobs.copies.logins import log_in
from kingbus_node.jobs.copies.replica import NewReplica
from kingbus_node.jobs.copies.report import FillReport
from kingbus_node.util.addresses import Address


def add(
    client: AdminClient,
    server: Address,
    account: ReplicationAccount,
    options: FillOptions,
    defaults_file: Path | None,
    form: Format,
    *,
    dry_run: bool,
) -> None:
    """Make the server a replica, and print the result."""
    with provisioning(server, dry_run=dry_run) as observer:
        logins = [Login.read(defaults_file)]
        if options.source_defaults_file is not None:
            logins.append(Login.read(options.source_defaults_file))
        with first_login():
            session = log_in(logins, server, observer, "--source-defaults-file", Job.FILL)
        with closing(session):
            cluster = read_cluster(client, options.nodes)
            report = NewReplica(session, cluster, read_origin(session, cluster, options)).add(account)
    if dry_run:
        return
    result = {"server": str(server), "action": "unchanged" if report is None else "added"}
    lines = [
        *(() if report is None else report.lines()),
        f"{server} {'already is' if report is None else 'is'} a replica of the cluster, and has caught up.",
    ]
    print_result(result | (report or FillReport()).to_json(), form, "\n".join(map(printable, lines)))


def with_defaults(
    directory: Path, user: str | None, password_file: Path | None, ca: str, options: FillOptions
) -> tuple[ReplicationAccount, FillOptions]:
    """Return the account and the options. Without --password-file, the cluster's directory completes them."""
    try:
        if password_file is not None:
            return read_account(user or REPLICAS_USER, password_file, ca), options
        files = ClusterFiles(directory)
        if not files.exists:
            raise click.UsageError(
                f"{directory} has no cluster's files. Name their directory with --to, or give --user and "
                "--password-file"
            )
        return find_account(files, user, None, ca), with_archive(options, files)
    except (OperationError, ConfigError, OSError) as error:
        raise click.ClickException(str(error)) from error
