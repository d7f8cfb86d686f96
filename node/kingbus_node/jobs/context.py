"""The context that every job gets besides its request."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from kingbus_node.api.client import AdminClient
from kingbus_node.api.connection import DEFAULT_URL, AdminError
from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.select_archive import open_archive
from kingbus_node.config.schema import ArchiveReaderConfig
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.jobs.cluster_files.location import ClusterDirectory
from kingbus_node.kube.api import expected_cluster


@dataclass(frozen=True)
class JobContext:
    """Gives a job the cluster, the DBA's login and the terminal. Nothing is read or contacted until the job asks.

    :ivar cluster: the place where the cluster's settings are kept
    :ivar client: the nodes' admin API
    :ivar observer: shows steps and progress, and in a dry run the SQL
    :ivar archive_name: the archive to open, if ``archive.url`` holds several
    :ivar defaults_file: the option file with the DBA's login, if the user has named one
    :ivar confirm: asks the user a question, and returns whether the answer is yes
    :ivar keep_file: makes a saved file outlive the job, and returns where the user finds it
    :ivar delegate: offers a long step to another machine, such as a pod. It returns True if the step was done there
    :ivar is_remote: the job runs in a pod, so a command that it suggests cannot name its files
    """

    cluster: ClusterDirectory
    client: AdminClient
    observer: Observer
    archive_name: str | None = None
    defaults_file: Path | None = None
    confirm: Callable[[str], bool] = lambda _question: False
    keep_file: Callable[[Path], str] = lambda path: str(path)
    delegate: Callable[[object], bool] = lambda _request: False
    is_remote: bool = False

    @property
    def dry_run(self) -> bool:
        return self.observer.dry_run

    @cached_property
    def login(self) -> Login:
        """The DBA's login. Raises OperationError."""
        return Login.read(self.defaults_file)

    @cached_property
    def archive_config(self) -> ArchiveReaderConfig:
        """The settings with which the archive is read. Raises OperationError and ConfigError."""
        if (config := self.cluster.archive_config()) is None:
            raise OperationError(
                "found no archive settings",
                Reason.BACKUP,
                advice="Run `. cluster/env`, or give --config with a node's configuration file",
            )
        return config

    @property
    def knows_cluster(self) -> bool:
        """Whether the user has named nodes. For a job that needs none, one at the default address may be unrelated."""
        return self.client.url != DEFAULT_URL

    @cached_property
    def _cluster_id(self) -> str:
        """The id that a node reports, or else the one that the operator gave this pod; '' if neither is known."""
        # A node that does not answer is no error, because a job may need only the archive.
        if self.knows_cluster:
            with suppress(AdminError):
                return self.client.status(local=True).cluster_id
        return expected_cluster() or ""

    def open_archive(self) -> ArchiveCatalog:
        """Open the named archive, or the cluster's own. Raises as `archive_config`, RestoreError or BucketError."""
        return open_archive(self.archive_config.archive, self.archive_name, lambda: self._cluster_id)
