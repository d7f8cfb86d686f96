"""Turns the options of a job that fills a server into its replication account and the archive with its backups."""

from pathlib import Path

from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.select_archive import open_archive
from kingbus_node.config.loader import load_archive_config
from kingbus_node.config.schema import ArchiveSettings
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.jobs.cluster_files.files import REPLICAS_USER, ClusterFiles
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.attach import ReplicationAccount
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.serve.users import plaintext_password
from kingbus_node.util import text_files
from kingbus_node.util.startup import free_large_buffers
from kingbus_node.util.suggestions import shell_words


def find_account(files: ClusterFiles, user: str | None, password_file: Path | None, ca: str) -> ReplicationAccount:
    """Return the account that the options name, with the password from the cluster's files unless they give one."""
    user = user or REPLICAS_USER
    users = files.config.serve.users_file
    if password_file is not None:
        return read_account(user, password_file, ca)
    if (password := plaintext_password(users, user)) is None:
        raise OperationError(
            f"{files.shown(users)} has no password of {user} in clear text",
            Reason.REQUEST,
            advice="Give --user and --password-file",
        )
    return ReplicationAccount(user, password, ca)


def read_account(user: str, password_file: Path, ca: str = "") -> ReplicationAccount:
    """Return the account whose password is in a file. Raises OperationError."""
    try:
        return ReplicationAccount(user, text_files.read_password(password_file).decode(), ca)
    except (OSError, UnicodeError) as error:
        raise OperationError(
            f"--password-file {password_file}: expected a text file", Reason.FILE, cause=error
        ) from error


def open_backups(context: JobContext, cluster: ClusterView, options: FillOptions) -> ArchiveCatalog:
    """Open the archive that the options name, or else the cluster's own. Raises OperationError and StoreError."""
    free_large_buffers()  # several threads download the parts of a backup
    # This is None if the cluster has recorded no archive. Otherwise it picks the cluster's own among several.
    stored = cluster.state.metadata.archive
    settings = _archive_settings(context, cluster, options)
    return open_archive(settings, options.archive, lambda: "" if stored is None else stored.cluster)


def _archive_settings(context: JobContext, cluster: ClusterView, options: FillOptions) -> ArchiveSettings:
    """Return the archive's settings: from --config, or else from the cluster's files, or else from the nodes."""
    if options.config is not None:
        return load_archive_config(options.config).archive
    url = context.client.archive().url
    own = context.cluster.archive_config()
    is_directory = url is not None and url.startswith("file://")
    if own is not None and own.archive.url is not None:
        # The files in ./cluster may be another cluster's, and the nodes' directory can be read without them.
        prefers_nodes_directory = is_directory and own.archive.url != url
        if not prefers_nodes_directory:
            return own.archive
    instead = f"copy a running server, as with --from {shell_words(cluster.source)}"
    if url is None:
        raise OperationError(
            "the cluster has no archive, and so no backups", Reason.BACKUP, advice=f"Instead, {instead}"
        )
    if not is_directory:  # only the configuration has a store's endpoint and credentials
        raise OperationError(
            f"to read the backups in {url}, give --config with a node's configuration file",
            Reason.BACKUP,
            advice=f"Or {instead}",
        )
    return ArchiveSettings(url=url)
