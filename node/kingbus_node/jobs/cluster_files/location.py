"""Where a cluster's settings are kept. Jobs use only these methods, and so work on hosts and on Kubernetes alike."""

from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from kingbus_node.api.client import AdminClient
from kingbus_node.config.loader import configured_servers, configured_source, load_archive_config
from kingbus_node.config.schema import ArchiveReaderConfig, SourceSettings
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.jobs.cluster_files.files import CONFIGURATION, ClusterFiles
from kingbus_node.util.addresses import Address


class Deployment(Protocol):
    """A running cluster whose settings are being changed."""

    @property
    def files(self) -> ClusterFiles: ...

    @property
    def serve_addresses(self) -> Sequence[Address]:
        """Where this machine can log in to the running nodes as a replica would."""

    def clients(self) -> Mapping[str, AdminClient]:
        """Return a client for each node that can be asked, by name, with the token that is current now."""

    def apply(self) -> Sequence[str]:
        """Put the changes in `files` into effect. Return the restarts that only the user can do, and was told of."""


@dataclass(frozen=True, slots=True)
class ClusterDirectory:
    """A cluster on hosts; `spec_rollout.BinlogCluster` is one on Kubernetes. A `node_file` replaces the directory's
    archive settings. Methods raise OperationError, ConfigError or OSError.
    """

    path: Path
    node_file: Path | None = None

    def files(self) -> ClusterFiles:
        """Read the cluster's files, which need not exist, without locking them."""
        return ClusterFiles(self.path)

    def settings(self) -> AbstractContextManager[ClusterFiles]:
        """Read the files that `change` would give, for a job that changes nothing."""
        return nullcontext(self.files())

    def archive_config(self) -> ArchiveReaderConfig | None:
        """Return the settings with which the archive is read, or None if there is no configuration."""
        return None if (file := self._configuration()) is None else load_archive_config(file)

    def managed_servers(self) -> tuple[Address, ...]:
        """Return the sources and candidates that the configuration names."""
        return () if (file := self._configuration()) is None else configured_servers(file)

    def source_settings(self) -> SourceSettings | None:
        """Return how the nodes log in to the source, or None if the configuration does not say."""
        return None if (file := self._configuration()) is None else configured_source(file)

    def _configuration(self) -> Path | None:
        """Return the configuration to read: the `node_file`, or else the directory's, or None if it has none."""
        if self.node_file is not None:
            return self.node_file
        files = self.files()
        return files.home / CONFIGURATION if files.exists else None

    def change(
        self, client: AdminClient, observer: Observer, *, require_all: bool = True
    ) -> AbstractContextManager[Deployment]:
        """Lock the settings, and check that a change could reach the nodes: all, with `require_all`. That changes
        nothing. Also raises AdminError.
        """
        from kingbus_node.jobs.cluster_files.apply.rollout import Rollout  # slow to import, and few jobs need it

        return Rollout.open(self.path, client, observer, require_all=require_all)
