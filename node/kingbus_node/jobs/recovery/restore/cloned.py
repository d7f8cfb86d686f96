"""Carries the state of ``restore --into`` across a clone, which deletes the journal and restarts the server. Only the
persisted settings outlast that, so the state is the note of the journal's restart mark. Functions raise ServerError.
"""

import json
from dataclasses import astuple, dataclass
from typing import Final, Self

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.facts.variables import read_persisted
from kingbus_node.jobs.copies import journal
from kingbus_node.jobs.copies.fill import Phase
from kingbus_node.jobs.recovery.restore.record import RestoreJournal

_ACCESS: Final = ("read_only", "super_read_only")
_PERSISTED: Final = ("super_read_only", *journal.RESTART_SETTINGS)


@dataclass(frozen=True, slots=True)
class CloneNote:
    """Holds the part of a restore's journal that a clone must not lose. The order of the fields is stored.

    :ivar backup: the id of the backup that is cloned
    :ivar spare: the server is a scratch server, whose data the next run may delete
    :ivar access: the original values of read_only and super_read_only
    :ivar persisted: the server's own ``SET PERSIST`` values of the settings that are persisted for the restart
    """

    backup: str
    spare: bool
    access: list[str]
    persisted: dict[str, str]

    @classmethod
    def of(cls, session: DbaSession, record: RestoreJournal) -> Self:
        """Return the note for a server that has no restart mark yet."""
        originals = session.variables().updated(record.settings)
        persisted = read_persisted(session)
        own = {name: persisted[name] for name in _PERSISTED if name in persisted}
        return cls(record.backup, record.spare, [originals[name] for name in _ACCESS], own)

    @classmethod
    def read(cls, session: DbaSession) -> Self | None:
        """Return the note that an earlier run has left, if any. Also raises OperationError."""
        # The server has no mark, or that of another command which clones, such as ``replicas add``.
        if journal.restart_mark(session) is not journal.Command.RESTORE:
            return None
        try:
            return cls(*json.loads(journal.restart_note(session)))
        except (ValueError, TypeError) as error:
            text = f"cannot read the mark of an unfinished restore on {session.address}"
            raise OperationError(text, Reason.UNFINISHED, advice="Use a new server") from error

    def __str__(self) -> str:
        return json.dumps(astuple(self), separators=(",", ":"))

    def as_journal(self) -> RestoreJournal:
        """Return the journal of a server whose copy has yet to be checked."""
        settings = dict(zip(_ACCESS, self.access, strict=True))
        return RestoreJournal(Phase.LOADING, self.backup, settings=settings, spare=self.spare)

    def remove(self, session: DbaSession) -> None:
        """Put the server's persisted settings back. Write the journal first."""
        # A server cannot persist settings unless it has persisted_globals_load=ON.
        if session.can_persist:
            session.run(*journal.unmark_restart(self.persisted, _PERSISTED))
