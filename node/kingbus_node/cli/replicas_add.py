"""Runs ``kingbus replicas add``. ``source rejoin --rebuild`` shares its inputs. Needs the ``node`` extra."""

from __future__ import annotations

import json
import time
from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

import click

from kingbus_node.api.client import COMMAND_TIMEOUT, AdminClient, binlog_path
from kingbus_node.api.connection import AdminError, NoResponseError
from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.select_archive import open_archive
from kingbus_node.binlog.constants import BINLOG_MAGIC, HEADER_LENGTH
from kingbus_node.binlog.event import EventHeader
from kingbus_node.binlog.position import FilePosition
from kingbus_node.cli.cluster_binlogs import ApiBinlogs
from kingbus_node.cli.fill_options import FillOptions
from kingbus_node.cli.job import log_in, provisioning
from kingbus_node.cli.output import Format, field, items, print_result, printable
from kingbus_node.config.loader import ConfigError, load_archive_config
from kingbus_node.config.schema import ArchiveSettings
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession, first_login
from kingbus_node.jobs.cluster_files.files import CONFIGURATION, REPLICAS_USER, ClusterFiles
from kingbus_node.jobs.copies.attach import ReplicationAccount
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.jobs.copies.replica import NewReplica
from kingbus_node.jobs.copies.replica_plan import Method, Origin
from kingbus_node.jobs.copies.report import FillReport
from kingbus_node.serve.users import plaintext_password
from kingbus_node.source.status import SourceState
from kingbus_node.store.state import LogState
from kingbus_node.util import text_files
from kingbus_node.util.addresses import MYSQL_PORT, Address
from kingbus_node.util.allocator import free_large_buffers

_FIRST_BINLOG_WAIT: Final = 15.0
"""Seconds. A new cluster connects to its source only when its last voter has caught up, after `members add` returns."""
_POLL_INTERVAL: Final = 0.25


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
            report = NewReplica(session, cluster, read_origin(client, session, cluster, options)).add(account)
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
    if password_file is not None:
        return read_account(user or REPLICAS_USER, password_file, ca), options
    try:
        files = ClusterFiles(directory)
        if not files.exists:
            raise click.UsageError(
                f"{directory} has no cluster's files. Name their directory with --to, or give --user and "
                "--password-file"
            )
        return find_account(files, user, None, ca), with_archive(options, files)
    except (ConfigError, OSError) as error:
        raise click.ClickException(str(error)) from error


def find_account(files: ClusterFiles, user: str | None, password_file: Path | None, ca: str) -> ReplicationAccount:
    """Return the account that the options name, with the password from the cluster's files unless they give one."""
    user, users = user or REPLICAS_USER, files.config.serve.users_file
    if password_file is not None:
        return read_account(user, password_file, ca)
    if (password := plaintext_password(users, user)) is None:
        raise click.ClickException(
            f"{files.shown(users)} has no password of {user} in clear text. Give --user and --password-file"
        )
    return ReplicationAccount(user, password, ca)


def with_archive(options: FillOptions, files: ClusterFiles) -> FillOptions:
    """Let the options read backups with the settings in the cluster's files, unless they name others."""
    has_own = options.config is not None or files.config.archive.url is None
    return options if has_own else replace(options, config=files.home / CONFIGURATION)


def read_account(user: str, password_file: Path, ca: str = "") -> ReplicationAccount:
    try:
        return ReplicationAccount(user, text_files.read_password(password_file).decode(), ca)
    except (OSError, UnicodeError) as error:
        raise click.ClickException(f"--password-file {password_file}: expected a text file: {error}") from error


def read_cluster(client: AdminClient, nodes: Sequence[Address] = ()) -> ClusterView:
    """Ask a node about its cluster. `nodes` replace the nodes' own addresses. Raises OperationError."""

    def read_state() -> LogState:
        return LogState.from_json(json.loads(str(field(client.get("/v1/serving"), "log"))))

    def forget_filtered(replica: str) -> None:
        client.send("DELETE", f"/v1/replicas/{replica}/filtered", seconds=COMMAND_TIMEOUT)

    deadline = time.monotonic() + _FIRST_BINLOG_WAIT
    while True:
        is_late, status = time.monotonic() >= deadline, client.get("/v1/status")
        if client.stale:
            raise OperationError(f"{client.stale}. Try again, or name another node with --admin")
        serving, state = client.get("/v1/serving"), read_state()
        if state.executed is not None:
            break
        if is_late or field(status, "source", "state") in (SourceState.REFUSED, SourceState.STOPPED):
            raise OperationError("the cluster has no binlogs yet: see `kingbus status`")
        time.sleep(_POLL_INTERVAL)
    return ClusterView(
        nodes=nodes or [Address.parse(str(node)) for node in items(field(serving, "nodes"))],
        source=Address.parse(str(field(status, "source", "endpoint")), MYSQL_PORT),
        server_id=int(str(field(serving, "server_id"))),
        reader_id=int(str(field(serving, "source_server_id"))),
        replicas={
            str(field(replica, "uuid") or field(replica, "id")): int(str(field(replica, "server_id")))
            for replica in items(field(status, "replicas"))
        },
        has_failover=field(status, "failover") != "off",
        state=state,
        read_state=read_state,
        filtered_users=[str(user) for user in items(field(serving, "filtered_users"))],
        forget_filtered=forget_filtered,
        read_created=partial(_read_created, client),
        binlogs=ApiBinlogs(client),
    )


def _read_created(client: AdminClient, position: FilePosition) -> int | None:
    try:
        with client.stream(binlog_path(*position), COMMAND_TIMEOUT) as read:
            header = read(len(BINLOG_MAGIC) + HEADER_LENGTH).removeprefix(BINLOG_MAGIC)
    except NoResponseError:
        raise
    except (click.ClickException, AdminError):
        return None
    return EventHeader.parse(header).timestamp if len(header) == HEADER_LENGTH else None


def read_origin(client: AdminClient, session: DbaSession, cluster: ClusterView, options: FillOptions) -> Origin:
    file = options.source_defaults_file
    return Origin(
        login=session.login if file is None else Login.read(file),
        open_archive=partial(_open_archive, client, cluster, options),
        donor=options.donor,
        method=Method(options.method),
        backup=options.backup,
        accept_differences=options.accept_differences,
        connections=options.connections,
    )


def _open_archive(client: AdminClient, cluster: ClusterView, options: FillOptions) -> ArchiveCatalog:
    free_large_buffers()  # several threads download the parts of a backup
    if options.config is not None:
        return open_archive(load_archive_config(options.config).archive, options.archive)
    url = field(client.get("/v1/archive"), "url")
    instead = f"copy a running server, as with --from {cluster.source}"
    if url is None:
        raise OperationError(f"the cluster has no archive, and so no backups. Instead, {instead}", Reason.BACKUP)
    if not str(url).startswith("file://"):  # only the configuration has a store's endpoint and credentials
        raise OperationError(
            f"to read the backups in {url}, give --config with a node's configuration file. Or {instead}", Reason.BACKUP
        )
    return open_archive(ArchiveSettings(url=str(url)), options.archive)
