"""The record of an unfinished ``restore --into`` on a server."""

from dataclasses import dataclass, field

from kingbus_node.jobs.copies.fill import FillJournal


@dataclass(slots=True)
class RestoreJournal(FillJournal):
    """Records on the server how far a restore has come, and what it must change back. The field names are stored.

    :ivar start: the server's GTIDs before the replay
    :ivar skipped: the GTIDs that the replay leaves out
    :ivar filters: the server's original replication filters
    :ivar fragile: the server's own settings or filters would apply the log wrongly. A restart brings them back, so the
        replay cannot be trusted after one, if the server goes on with its relay log by itself
    :ivar events: the scheduled events before the replay: schema, name and whether enabled. None stands for the status
        that a replica gives to replicated events, and in place of the list, for a list that was not read yet
    :ivar replayed_events: the schema and name of each event that the replay has created or altered
    :ivar spare: the server is a scratch server, whose data the next run may delete
    :ivar tables: the `TableSelection.key` of a restore of some tables; '' for a whole server
    """

    start: str = ""
    skipped: list[str] = field(default_factory=list)
    filters: dict[str, str] = field(default_factory=dict)
    fragile: bool = False
    events: list[tuple[str, str, bool | None]] | None = None
    replayed_events: list[tuple[str, str]] = field(default_factory=list)
    spare: bool = field(default=False, metadata={"sparse": True})
    tables: str = field(default="", metadata={"sparse": True})

    @property
    def is_by_position(self) -> bool:
        """Whether the replay goes by binlog file and position, and not by GTID."""
        return bool(self.position)

    @property
    def is_whole_server(self) -> bool:
        return not self.tables
