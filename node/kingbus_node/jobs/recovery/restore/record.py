"""The record of an unfinished ``restore --into`` on a server."""

from __future__ import annotations

from dataclasses import dataclass, field

from kingbus_node.jobs.copies.fill import FillJournal


@dataclass(slots=True)
class RestoreJournal(FillJournal):
    """A restore's changes to a server. The field names are stored."""

    start: str = ""  # the GTIDs before the replay
    skipped: list[str] = field(default_factory=list)
    filters: dict[str, str] = field(default_factory=dict)  # the original replication filters
    fragile: bool = False  # with its original settings and filters, the server would apply the log wrongly
    events: list[tuple[str, str, bool | None]] | None = None  # schema, name and whether enabled, before the replay
    replayed_events: list[tuple[str, str]] = field(default_factory=list)  # those that it has created or altered
    spare: bool = field(default=False, metadata={"sparse": True})  # see `RestoreRequest.spare`
    tables: str = field(default="", metadata={"sparse": True})  # the `TableSelection.key`; '' for a whole server
