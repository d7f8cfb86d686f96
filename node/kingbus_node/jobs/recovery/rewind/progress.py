"""How far a rewind or a rebuild has come, and the record on the server that tells so. No I/O."""

from dataclasses import dataclass, field, replace
from enum import Enum, StrEnum, auto
from typing import Any, Self

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.jobs.copies.journal import Command, CommandRecord
from kingbus_node.jobs.recovery.rewind.affected import AffectedTables
from kingbus_node.util.older_texts import read_message
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.typed_json import encode


class Action(StrEnum):
    """The outcomes of the command. The values are stored, and appear in its JSON output."""

    REJOINED = auto()  # the server had no errant transactions
    REWOUND = auto()
    REBUILT = auto()
    REFUSED = auto()  # it cannot be rewound, or differs from the source after the undo


@dataclass(slots=True)
class RejoinResult:
    """The command's findings and its action. The field names are stored, and are those of its JSON output."""

    action: Action = Action.REJOINED
    errant_gtids: str = ""
    transactions: int = 0  # the number of errant ones
    saved_to: str | None = None  # the file with those, or the command that fetches it

    def __post_init__(self) -> None:
        self.action = Action(self.action)  # a stored result has only its value

    def to_json(self) -> dict[str, Any]:
        fields: dict[str, Any] = encode(self)
        return fields

    @property
    def where_saved(self) -> Text:
        """The sentence that says where the errant transactions are, or '' if none were saved."""
        if self.saved_to is None:
            return ""
        # If the leader has begun the rewind, the server's journal has the command that fetches the file, as text.
        return Message("Its errant transactions are in ", read_message(self.saved_to), ".")


@dataclass(slots=True, kw_only=True)
class RejoinRecord(CommandRecord):
    """The journal of a server after an undo or a copy. The field names are stored."""

    command: Command = Command.REWIND  # also after a rebuild's copy, since the remaining steps are the same
    before: str = ""  # the GTIDs that it had, with the errant ones
    executed: str | None = None  # the GTIDs that it is to have; None once it has them
    position: str = ""  # MariaDB's gtid_slave_pos for those
    server_id: str = ""  # its own, if it has been given `other_id`
    other_id: str = ""  # the server_id with which it does not skip those of its own transactions that it lacks
    origin: str = ""  # the server or backup that a rebuild was told to copy
    affected: dict[str, Any] | None = None  # `AffectedTables`; releases that compared nothing store none
    result: dict[str, Any] = field(default_factory=lambda: RejoinResult().to_json())


class RejoinPhase(Enum):
    """The phases, in their order. A rewind skips COPYING."""

    NOT_STARTED = auto()  # neither its data nor its GTIDs have been changed
    COPYING = auto()  # its errant transactions are saved, and its GTIDs may not describe its data
    SETTING_GTIDS = auto()  # its data is right, and only the record knows the GTIDs that belong to that
    JOINING = auto()  # its data and its GTIDs are right; it has yet to catch up, and to be compared


class RewindStart(Enum):
    """The step with which a run of ``--rewind`` begins."""

    RESUME = auto()  # an interrupted run has made the data right, so go on from its record
    UNDO = auto()  # the server has errant transactions, which may be new since an interrupted run
    JOIN = auto()  # it has nothing to undo, and no run was interrupted


@dataclass(frozen=True, slots=True)
class RejoinProgress:
    """The phase that a server has reached, and its record, which is blank before SETTING_GTIDS.

    Each `with_` method returns the progress after one more step. The caller saves its record.
    """

    phase: RejoinPhase
    record: RejoinRecord

    @classmethod
    def of(cls, record: RejoinRecord | None, unfinished: Command | None = None) -> Self:
        """Interpret a server's record. Without one, `unfinished` is the command whose journal it has instead."""
        if record is None:
            # A rebuild has its own journal while it loads the copy, and writes this record only afterwards.
            phase = RejoinPhase.COPYING if unfinished is Command.REBUILD else RejoinPhase.NOT_STARTED
            return cls(phase, RejoinRecord())
        # `with_gtids` clears that field once the server has got the GTIDs of its data.
        phase = RejoinPhase.JOINING if record.executed is None else RejoinPhase.SETTING_GTIDS
        return cls(phase, record)

    def rewind_start(self, *, has_errant: bool) -> RewindStart:
        """Return the step with which a rewind begins, on a server that now has errant GTIDs or has none."""
        if self.phase is RejoinPhase.SETTING_GTIDS:  # it may still have the GTIDs of the undone transactions
            return RewindStart.RESUME
        if has_errant:
            return RewindStart.UNDO
        return RewindStart.RESUME if self.phase is RejoinPhase.JOINING else RewindStart.JOIN

    @property
    def result(self) -> RejoinResult:
        return RejoinResult(**self.record.result)

    @property
    def affected(self) -> AffectedTables:
        """The tables that await their comparison with the source."""
        if self.record.affected is not None:
            return AffectedTables.from_json(self.record.affected)
        if self.result.action is Action.REWOUND:  # by a release that recorded no tables, so any may be wrong
            return AffectedTables(None)
        return AffectedTables()

    @property
    def is_rebuilt(self) -> bool:
        """Whether a rebuild has loaded a whole copy."""
        return self.result.action is Action.REBUILT

    def has_copy(self, origin: str) -> bool:
        """Return whether a rebuild has loaded a whole copy of `origin`, a server or a backup; '' stands for any."""
        return self.is_rebuilt and origin in ("", self.record.origin)

    def own_identity(self, current: ServerIdentity) -> ServerIdentity:
        """Return the server's identity with the server_id that it had before it was given another."""
        return replace(current, server_id=int(self.record.server_id or current.server_id))

    def runs_with_other_id(self, current: ServerIdentity) -> bool:
        """Return whether the server has been given another server_id, and no restart has taken that away."""
        return self.record.other_id == str(current.server_id)

    def with_affected(self, affected: AffectedTables) -> Self:
        """Add tables that are to be compared to those of an earlier undo."""
        return replace(self, record=replace(self.record, affected=(self.affected | affected).to_json()))

    def with_data(self, before: ExecutedSet, kept: ServerGtids, result: RejoinResult) -> Self:
        """Record that the data has become that of the GTIDs `kept`, while the server still has the GTIDs `before`."""
        return self.of(
            replace(
                self.record,
                before=before.to_json(),
                executed=kept.executed.to_json(),
                position=str(kept.applied),
                result=result.to_json(),
            )
        )

    def with_gtids(self) -> Self:
        """Record that the server has got the GTIDs of its data."""
        return self.of(replace(self.record, executed=None))

    def with_other_id(self, current: ServerIdentity, other_id: str) -> Self:
        """Record that the server gets another server_id, and remember its own."""
        return self.of(replace(self.record, server_id=str(self.own_identity(current).server_id), other_id=other_id))
