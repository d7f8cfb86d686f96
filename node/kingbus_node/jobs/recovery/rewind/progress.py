"""How far a rewind or a rebuild has come, and the record on the server that tells so. No I/O."""

from __future__ import annotations

from dataclasses import asdict, dataclass, field, replace
from enum import Enum, auto
from typing import Any, Literal, Self

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.jobs.copies.journal import Command, CommandRecord
from kingbus_node.jobs.recovery.rewind.affected import AffectedTables


@dataclass(slots=True)
class RejoinResult:
    """The command's findings and its action. The field names are those of its JSON output."""

    action: Literal["rejoined", "rewound", "rebuilt", "refused"] = "rejoined"
    errant_gtids: str = ""
    transactions: int = 0
    saved_to: str | None = None

    @property
    def where_saved(self) -> str:
        """A sentence with a leading space, or ''."""
        return "" if self.saved_to is None else f" Its errant transactions are in {self.saved_to}."


@dataclass(slots=True, kw_only=True)
class RejoinRecord(CommandRecord):
    """The journal of a server after an undo or a copy. The field names are stored."""

    command: Command = Command.REWIND  # also after a rebuild's copy, since the remaining steps are the same
    before: str = ""  # the GTIDs with the errant ones
    executed: str | None = None  # the GTIDs that it is to have; None once it has them
    position: str = ""  # MariaDB's gtid_slave_pos for those
    server_id: str = ""  # its own, if it has been given `other_id`
    other_id: str = ""
    origin: str = ""  # the server or backup that a rebuild was told to copy
    affected: dict[str, Any] | None = None  # `AffectedTables`; releases that compared nothing store none
    result: dict[str, Any] = field(default_factory=lambda: asdict(RejoinResult()))


class RejoinPhase(Enum):
    """The phases, in their order. A rewind skips COPYING."""

    NOT_STARTED = auto()  # neither its data nor its GTIDs have been changed
    COPYING = auto()  # its errant transactions are saved, and its GTIDs may not describe its data
    SETTING_GTIDS = auto()  # its data is right, and only the record knows the GTIDs that belong to that
    JOINING = auto()  # its data and its GTIDs are right; it has yet to catch up, and to be compared


@dataclass(frozen=True, slots=True)
class RejoinProgress:
    """The phase, and the record, which is blank before SETTING_GTIDS. The `with_` methods only compute the next one."""

    phase: RejoinPhase
    record: RejoinRecord

    @classmethod
    def of(cls, record: RejoinRecord | None, unfinished: Command | None = None) -> Self:
        """Interpret a server's record. Without one, `unfinished` is the command whose journal it has instead."""
        if record is None:
            phase = RejoinPhase.COPYING if unfinished is Command.REBUILD else RejoinPhase.NOT_STARTED
            return cls(phase, RejoinRecord())
        return cls(RejoinPhase.JOINING if record.executed is None else RejoinPhase.SETTING_GTIDS, record)

    @property
    def result(self) -> RejoinResult:
        return RejoinResult(**self.record.result)

    @property
    def affected(self) -> AffectedTables:
        """The tables that await their comparison with the source."""
        if self.record.affected is not None:
            return AffectedTables.from_json(self.record.affected)
        return AffectedTables(None) if self.result.action == "rewound" else AffectedTables()

    def has_copy(self, origin: str) -> bool:
        """Return whether a rebuild has loaded a whole copy of `origin`; '' stands for any."""
        return self.result.action == "rebuilt" and origin in ("", self.record.origin)

    def own_identity(self, current: ServerIdentity) -> ServerIdentity:
        """Return the server's identity with the server_id that it had before it was given another."""
        return replace(current, server_id=int(self.record.server_id or current.server_id))

    def runs_with_other_id(self, current: ServerIdentity) -> bool:
        """Return whether the server has been given another server_id, and no restart has taken that away."""
        return self.record.other_id == str(current.server_id)

    def with_affected(self, affected: AffectedTables) -> Self:
        """More tables are to be compared, beside those of an earlier undo."""
        return replace(self, record=replace(self.record, affected=(self.affected | affected).to_json()))

    def with_data(self, before: ExecutedSet, kept: ServerGtids, result: RejoinResult) -> Self:
        """The data has become that of the GTIDs `kept`, while the server still has the GTIDs `before`."""
        return self.of(
            replace(
                self.record,
                before=before.to_json(),
                executed=kept.executed.to_json(),
                position=str(kept.applied),
                result=asdict(result),
            )
        )

    def with_gtids(self) -> Self:
        """The server has got the GTIDs of its data."""
        return self.of(replace(self.record, executed=None))

    def with_other_id(self, current: ServerIdentity, other_id: str) -> Self:
        """The server gets another server_id."""
        return self.of(replace(self.record, server_id=str(self.own_identity(current).server_id), other_id=other_id))
