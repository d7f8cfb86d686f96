"""Tracks what a pass-through session has at the source, to decide whether a new connection can take its place.

1. Settings and the default database are made again, by replaying their commands.
2. Nothing can replace table locks, an explicit transaction or a prepared statement, for as long as they last.
3. Nothing can ever replace a session that has run a statement with an unknown effect, such as a write. The effect
   counts from before the statement is sent, so that it is never repeated.
4. With autocommit off, a mere SELECT opens a transaction. Its snapshot is lost, so the session goes on only if it reads
   no table until it ends that transaction. CDC tools read a chunk, then the binlog's position, and commit.
5. The last statement's warnings and row counts are lost too, so the session goes on only if it does not ask for them.
"""

import re
from dataclasses import dataclass
from typing import Final

from kingbus_node.serve.passthrough.effects import REPLAYED, Effect
from kingbus_node.wire.commands import Command

_MAX_SETTINGS: Final = 64
_MAX_SETTING_BYTES: Final = 4096
_HOLDS: Final = {
    Effect.BEGIN: "an open transaction",
    Effect.LOCK: "table locks",
    Effect.UNKNOWN: "a statement that may have written or changed the session",
}
_RELEASES: Final = {Effect.END: Effect.BEGIN, Effect.UNLOCK: Effect.LOCK}
_WITHOUT_SNAPSHOT: Final = (Effect.NONE, Effect.END, *REPLAYED)
_DIAGNOSTICS: Final = re.compile(
    rb"(?is)\bshow\b.{0,80}\b(?:warnings|errors)\b|\bdiagnostics\b|\brow_count\s*\(|[@.](?:warning|error)_count\b"
)
_FOUND_ROWS: Final = re.compile(rb"(?i)\bfound_rows\b")


@dataclass(frozen=True, slots=True)
class Setting:
    """A command to replay. `statement` is the text of a COM_QUERY, and otherwise empty."""

    effect: Effect
    command: bytes
    statement: bytes = b""

    def replaces(self, earlier: Setting) -> bool:
        return self.command == earlier.command or self.effect is earlier.effect is Effect.DATABASE


class SessionState:
    """The state of one session, as far as its commands show it."""

    def __init__(self) -> None:
        self.settings: list[Setting] = []
        self.prepared: set[bytes] = set()  # the ids of the open prepared statements
        self.was_reset = False  # by COM_RESET_CONNECTION, after which the login's settings no longer apply
        self.has_lost_snapshot = False
        self._holds: set[Effect] = set()
        self._lost_results: set[re.Pattern[bytes]] = set()  # the patterns of the statements that would read them

    @property
    def obstacle(self) -> str:
        """The state that a new connection would lack, or '' if one can continue the session."""
        if self.prepared:
            return "prepared statements"
        return next((text for effect, text in _HOLDS.items() if effect in self._holds), "")

    def begin(self, effect: Effect) -> None:
        """Record a command that is about to be sent."""
        if effect in _HOLDS:
            self._holds.add(effect)

    def finish(self, effect: Effect, command: bytes, statement: bytes = b"") -> None:
        """Record a command that has succeeded."""
        if effect in _RELEASES:
            self._holds.discard(_RELEASES[effect])
        elif effect in REPLAYED:
            self._add(Setting(effect, command, statement))
        if effect is Effect.READ:
            self._lost_results.discard(_FOUND_ROWS)

    def replace_diagnostics(self) -> None:
        """Record that a statement has run, and so has set the warnings and ROW_COUNT()."""
        self._lost_results.discard(_DIAGNOSTICS)

    def _add(self, setting: Setting) -> None:
        if setting.effect is not Effect.DERIVED_SETTING:  # drivers set the same timeouts around each query
            for at in reversed(range(len(self.settings))):
                if self.settings[at].effect is Effect.DERIVED_SETTING:
                    break
                if setting.replaces(self.settings[at]):
                    del self.settings[at]
        if len(self.settings) < _MAX_SETTINGS and len(setting.command) <= _MAX_SETTING_BYTES:
            self.settings.append(setting)
        else:
            self._holds.add(Effect.UNKNOWN)

    def reset(self) -> None:
        """Record COM_RESET_CONNECTION, which keeps the database and COM_SET_OPTION."""
        self.settings = [
            one for one in self.settings if one.effect is Effect.DATABASE or one.command[0] == Command.SET_OPTION
        ]
        self.prepared.clear()
        self.was_reset, self.has_lost_snapshot = True, False
        self._holds &= {Effect.UNKNOWN}
        self._lost_results.clear()

    def lose_connection(self, *, in_transaction: bool) -> None:
        self.has_lost_snapshot = in_transaction
        self._lost_results = {_DIAGNOSTICS, _FOUND_ROWS}

    def missing_for(self, effect: Effect, command: bytes) -> str:
        """Return what a command needs of an earlier connection, or '' if it can run without it."""
        if self.has_lost_snapshot and effect not in _WITHOUT_SNAPSHOT:
            return "the transaction's snapshot"
        if any(pattern.search(command) for pattern in self._lost_results):
            return "the last statement's warnings and row counts"
        return ""
