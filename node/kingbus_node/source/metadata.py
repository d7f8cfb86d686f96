"""The cluster metadata about the source: its identity, and the GTIDs that it has inherited."""

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.source.checks import SourceInfo
from kingbus_node.store.metadata import StoredSource, without_member
from kingbus_node.store.state import LogState


def source_metadata(
    info: SourceInfo, state: LogState, *, switched: bool = False, reset_log: bool = False
) -> StoredSource:
    """Return the metadata that lets a node recognize the source and report its properties to clients.

    `switched`: treat the whole log as coming from an earlier source. `reset_log`: the log is being reset.
    """
    known = state.metadata.source if not switched and state.metadata.source.key == info.identity else StoredSource()
    log_gtids = str(state.executed or "") if info.flavor is Flavor.MARIADB and not reset_log else ""
    return StoredSource(
        flavor=info.flavor.value,
        version=info.dialect.version_text,
        identity=without_member(info.identity),
        server_id=info.server.server_id,
        server_uuid=info.server.uuid,
        checksum=info.checksum.name,
        row_metadata=info.row_metadata,
        clusters=info.clusters,
        since_file=known.since_file or state.file_id + 1,
        inherited=log_gtids if known.inherited is None else known.inherited,
        member=info.server.member,
        group=info.group.name if info.group is not None and info.server.member else "",
    )


def source_identity(state: LogState) -> str | None:
    """Return the identity of the source that wrote the log's last file, if it is recorded."""
    source = state.metadata.source
    return source.key or None if 0 < source.since_file <= state.file_id else None


def inherited_state(state: LogState) -> MariadbState:
    return MariadbState.parse(state.metadata.source.inherited or "")
