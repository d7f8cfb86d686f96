"""Handles the edits of a cluster's shared configuration that a delivery alone would leave without effect."""

import contextlib
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from kingbus_node.api.connection import AdminError
from kingbus_node.config.loader import ConfigError, parse
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.jobs.cluster_files import layout
from kingbus_node.jobs.cluster_files.apply.delivery import Delivery
from kingbus_node.jobs.cluster_files.apply.difference import HostRecord
from kingbus_node.jobs.cluster_files.apply.nodes import DirectoryNode
from kingbus_node.jobs.cluster_files.files import CONFIGURATION, ClusterFiles
from kingbus_node.source.settings import seed
from kingbus_node.util.problems import Message

_NEED_A_SWITCH: Final = frozenset(("endpoints", "start"))


def record_edits(files: ClusterFiles, deliveries: Mapping[str, Delivery]) -> None:
    """Put each source setting that no host has yet into the hosts' records, for `store_edits`.

    A setting that was not edited keeps its value from ``source set``.
    """
    installed = []
    for delivery in deliveries.values():
        with contextlib.suppress(ConfigError):  # the host's file is missing or broken
            installed.append(seed(parse(layout.nest(delivery.installed_settings), layout.INSTALLED, {})).configured)
    if not installed:  # a new cluster takes all its settings from the files
        return
    for host, delivery in deliveries.items():
        wanted = seed(files.config_of(host)).configured
        edited = {key for key, value in wanted.items() if all(old[key] != value for old in installed)}
        # The endpoints and the start are left out: they change only with a switch of the source.
        delivery.record.unstored = sorted({*delivery.record.unstored, *edited} - _NEED_A_SWITCH)


def store_edits(
    files: ClusterFiles, deliveries: Mapping[str, Delivery], running: Sequence[DirectoryNode], observer: Observer
) -> None:
    """Store the settings of `record_edits` in the cluster, if it has a leader. Raises AdminError.

    Without a leader they stay in the records, and a later run stores them.
    """
    changes = {
        key: seed(files.config_of(host)).configured[key]
        for host, delivery in deliveries.items()
        for key in delivery.record.unstored
    }
    if not changes or (node := _leading(running)) is None:
        return
    observer.step(f"Change {', '.join(f'source.{key}' for key in changes)} in the cluster")
    node.client().set_source(changes)
    for host in files.hosts:  # also those that this run leaves out
        record = deliveries[host].record if host in deliveries else HostRecord.read(files.directory / host)
        record.unstored = [key for key in record.unstored if key not in changes]
        record.write(files.directory / host)


def report(files: ClusterFiles, running: Sequence[DirectoryNode], observer: Observer) -> None:
    """Name the shared settings and files that have no effect."""
    for note in _overridden_by_hosts(files):
        observer.note(note)
    if node := _leading(running):
        # These are the source settings in that node's file which the cluster's stored settings override.
        for sentence in node.ask_status().overruled:
            observer.note(Message("Not in effect: ", sentence, "."))


def _leading(running: Sequence[DirectoryNode]) -> DirectoryNode | None:
    """Return the leader, or else a node that knows it. A follower may not have the latest change yet."""
    for node in running:
        with contextlib.suppress(AdminError):
            if leader := node.ask_status().leader:
                return next((one for one in running if one.name == leader), node)
    return None


def _overridden_by_hosts(files: ClusterFiles) -> Iterator[str]:
    """Yield a sentence for each host that has its own value in place of a shared setting or file.

    A shared setting that belongs to each host, such as a listen address, counts only if a person has edited it.
    """
    for host in files.hosts:
        shared = layout.flatten(files.document(layout.NO_HOST))
        own = layout.flatten(files.document(host))
        edited = [
            key
            for key in shared
            if layout.is_own(key) and shared[key] not in (own.get(key), layout.TRIAL_SETTINGS.get(key))
        ]
        if names := [*edited, *files.overrides(host)]:
            yield (
                f"{files.directory / host} has its own {', '.join(names)}, in place of what is in "
                f"{files.directory / CONFIGURATION} or beside it."
            )
