"""The cluster metadata about the source: its identity, and the GTIDs that are in none of its binlogs."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.source.checks import SourceInfo
from kingbus_node.store.entry import Json
from kingbus_node.store.metadata import Metadata
from kingbus_node.store.state import KEY_SOURCE, LogState

KEY_SEMI_SYNC: Final = "semi_sync"
"""A metadata key: true once a source has used semi-sync with this cluster."""


def source_metadata(
    info: SourceInfo, state: LogState, *, switched: bool = False, reset_log: bool = False
) -> dict[str, str | int]:
    """Return the metadata that lets a node recognize the source and report its properties to clients.

    ``since_file``: the id of the first file from this source. A crash can leave the metadata without that file.
    ``inherited``: for MariaDB, the log's GTID state before this source.
    `switched`: treat the whole log as coming from an earlier source. `reset_log`: the log is being reset.
    """
    stored = None if switched else state.metadata.get(KEY_SOURCE)
    known = stored if isinstance(stored, dict) and stored.get("identity") == info.identity else {}
    since, inherited = known.get("since_file"), known.get("inherited")
    log_gtids = str(state.executed or "") if info.flavor is Flavor.MARIADB and not reset_log else ""
    return {
        "flavor": info.flavor.value,
        "version": info.version,
        "identity": info.identity,
        "server_id": info.server_id,
        "server_uuid": info.server_uuid,
        "checksum": info.checksum.name,
        "row_metadata": info.row_metadata,
        "clusters": info.clusters,
        "since_file": since if isinstance(since, int) else state.file_id + 1,
        "inherited": inherited if isinstance(inherited, str) else log_gtids,
    }


def source_identity(state: LogState) -> str | None:
    """Return the identity of the source that wrote the log's last file, if it is recorded."""
    source = state.metadata.source
    return source.identity or None if 0 < source.since_file <= state.file_id else None


def first_file_id(metadata: Mapping[str, Json]) -> int:
    """Return the id of the log's first file from the current source, or 0 if there is no source yet."""
    return Metadata(metadata).source.since_file


def unlogged_after_switch(unlogged: Mapping[str, Json], info: SourceInfo) -> dict[str, Json]:
    """Return the unlogged MariaDB domain changes that still apply after a source switch. The new source may have a
    domain that a forced switch abandoned. Replicas of the old source lack that domain, and must now receive it.
    """
    source_gtids = info.executed
    assert isinstance(source_gtids, MariadbState)
    return {
        domain: entry
        for domain, entry in unlogged.items()
        if not (isinstance(entry, list) and entry[-1] is True and source_gtids.newest(int(domain)))
    }


def inherited_state(state: LogState) -> MariadbState:
    return MariadbState.parse(state.metadata.source.inherited or "")


def unlogged_gtids(state: LogState) -> GtidSet:
    """Return the GTIDs that a MySQL source marked as executed without logging them, as when a dump is loaded.
    No binlog contains them, so it does not matter if another source lists them as purged.
    """
    return GtidSet.parse(state.metadata.unlogged)
