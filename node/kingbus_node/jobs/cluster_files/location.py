"""Where a cluster's settings are kept. Jobs use `ClusterLocation`, and so work on hosts and on Kubernetes alike."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from kingbus_node.config.loader import load_archive_config
from kingbus_node.config.schema import ArchiveReaderConfig
from kingbus_node.jobs.cluster_files.files import CONFIGURATION, ClusterFiles


class ClusterLocation(Protocol):
    """A cluster's directory, a node's file or a BinlogCluster. Methods raise OperationError, ConfigError or OSError."""

    def files(self) -> ClusterFiles:
        """Read the cluster's files, which need not exist, without locking them."""

    def archive_config(self) -> ArchiveReaderConfig | None:
        """Return the settings with which the archive is read, or None if this location has no configuration."""


@dataclass(frozen=True, slots=True)
class ClusterDirectory:
    """A cluster on hosts. A `node_file` replaces the directory's archive settings."""

    path: Path
    node_file: Path | None = None

    def files(self) -> ClusterFiles:
        return ClusterFiles(self.path)

    def archive_config(self) -> ArchiveReaderConfig | None:
        if self.node_file is not None:
            return load_archive_config(self.node_file)
        files = self.files()
        return load_archive_config(files.home / CONFIGURATION) if files.exists else None
