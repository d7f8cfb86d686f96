"""Works out which scheduled events were enabled on the source.

A replica gives every event that a replicated statement creates or alters the status SLAVESIDE_DISABLED, whatever the
statement says. So the source's status has to be read from the statements themselves.
"""

from collections.abc import Iterable, Mapping
from contextlib import suppress

from kingbus_node.binlog.statement_kind import read_kind
from kingbus_node.binlog.tokens import NotUnderstoodError, Tokens
from kingbus_node.jobs.recovery.restore.schema_changes import SchemaChange

EventKey = tuple[str, str]
"""An event's schema, and its name in lower case."""


def event_states(
    changes: Iterable[SchemaChange], before: Mapping[EventKey, bool | None] | None = None
) -> dict[EventKey, bool | None]:
    """Return whether each event that `changes` create or alter is enabled after them; None if that cannot be told.

    `before`: the same for all the events that existed before the changes, if they are known.
    """
    events = _Events(before)
    for change in changes:
        # A statement that cannot be parsed is passed over.
        with suppress(NotUnderstoodError):
            events.apply(change.tokens())
    return {key: state for key, state in events.states.items() if key in events.changed}


class _Events:
    """Follows the events of a server, as statements change them.

    :ivar states: whether each known event is enabled; None if that cannot be told
    :ivar changed: those that a statement has created or altered
    """

    def __init__(self, before: Mapping[EventKey, bool | None] | None) -> None:
        self.states = dict(before or {})
        self.changed: set[EventKey] = set()
        self._knows_all = before is not None
        self._dropped: set[EventKey] = set()

    def apply(self, tokens: Tokens) -> None:
        """Take account of one statement. Raises NotUnderstoodError."""
        verb, kind, replaces, _ = read_kind(tokens)
        if_not_exists = tokens.skip("IF") and tokens.skip("NOT")
        tokens.skip("EXISTS")
        # DROP DATABASE, and MariaDB's CREATE OR REPLACE DATABASE, delete the database's events too.
        if kind in ("DATABASE", "SCHEMA") and (verb == "DROP" or replaces):
            schema = tokens.identifier()
            self.states = {key: state for key, state in self.states.items() if key[0] != schema}
        if kind != "EVENT":
            return
        key = _name(tokens)
        if verb == "DROP":
            self.states.pop(key, None)
            self._dropped.add(key)
            return
        if if_not_exists and self._may_exist(key):  # the statement may have done nothing
            self.states.setdefault(key, None)
        else:
            previous = self.states.pop(key, None)
            default = True if verb == "CREATE" else previous  # if the statement has no ENABLE or DISABLE
            key, state = _after_options(tokens, key, default)
            self.states[key] = state
        self.changed.add(key)

    def _may_exist(self, key: EventKey) -> bool:
        """Return whether an event is known to exist, or nothing shows that it does not."""
        return key in self.states or not (self._knows_all or key in self._dropped)


def _name(tokens: Tokens) -> EventKey:
    schema, name = tokens.name()
    return schema or "", (name or "").lower()


def _after_options(tokens: Tokens, key: EventKey, state: bool | None) -> tuple[EventKey, bool | None]:
    """Return the event's name and state after the clauses between its name and its body."""
    while (word := tokens.find("RENAME", "ENABLE", "DISABLE", "DO")) not in ("DO", ""):
        if word == "RENAME" and tokens.skip("TO"):
            key = _name(tokens)
        elif word == "ENABLE":
            state = True
        elif word == "DISABLE":
            # DISABLE ON SLAVE gives the status that a replica gives to every replicated event, so it tells nothing.
            state = None if tokens.skip("ON") else False
    return key, state
