"""Works out which scheduled events were enabled on the source.

A replica gives every event that a replicated statement creates or alters the status SLAVESIDE_DISABLED, whatever the
statement says. So the source's status has to be read from the statements themselves.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import takewhile

from kingbus_node.restore.schema_changes import SchemaChange

EventKey = tuple[str, str]
"""An event's schema, and its name in lower case."""


def event_states(
    changes: Iterable[SchemaChange], before: Mapping[EventKey, bool | None] | None = None
) -> dict[EventKey, bool | None]:
    """Return whether each event that `changes` create or alter is enabled after them; None if that cannot be told.

    `before`: the same for all the events that existed before the changes, if they are known.
    """
    states = dict(before or {})
    changed: set[EventKey] = set()
    dropped: set[EventKey] = set()
    for change in changes:
        statement = _Statement(change)
        verb, replaces = statement.next().upper(), statement.take("OR", "REPLACE")
        if (verb == "DROP" or replaces) and (statement.take("DATABASE") or statement.take("SCHEMA")):
            statement.take("IF", "EXISTS")
            schema = _unquote(statement.next())
            states = {key: state for key, state in states.items() if key[0] != schema}
            continue
        if not statement.take_event_keyword():
            continue
        keeps = statement.take("IF", "NOT", "EXISTS")
        statement.take("IF", "EXISTS")
        key = statement.name()
        if verb == "DROP":
            states.pop(key, None)
            dropped.add(key)
            continue
        if keeps and (key in states or (before is None and key not in dropped)):
            states.setdefault(key, None)
        else:
            previous = states.pop(key, None)
            key, state = statement.options(key, verb == "CREATE" or previous)
            states[key] = state
        changed.add(key)
    return {key: state for key, state in states.items() if key in changed}


class _Statement:
    """A cursor over a statement's tokens, up to an event's body."""

    def __init__(self, change: SchemaChange) -> None:
        self._schema = change.schema
        self._tokens = change.tokens()
        self._ahead: list[str] = []

    def next(self) -> str:
        return self._ahead.pop(0) if self._ahead else next(self._tokens, "")

    def take(self, *words: str) -> bool:
        """Consume the words if they come next."""
        found = [self.next() for _ in words]
        if [token.upper() for token in found] == [*words]:
            return True
        self._ahead[:0] = found
        return False

    def take_event_keyword(self) -> bool:
        if self.take("DEFINER", "="):
            self.next()
            if self.take("@"):
                self.next()
                while self.take("."):
                    self.next()
            self.take("(", ")")
        return self.take("EVENT")

    def name(self) -> EventKey:
        first = _unquote(self.next())
        return (first, _unquote(self.next()).lower()) if self.take(".") else (self._schema, first.lower())

    def options(self, key: EventKey, state: bool | None) -> tuple[EventKey, bool | None]:
        """Return the event's name and state after the clauses that follow its name."""
        for word in takewhile(lambda word: word != "DO", (token.upper() for token in iter(self.next, ""))):
            if word == "RENAME" and self.take("TO"):
                key = self.name()
            elif word == "ENABLE":
                state = True
            elif word == "DISABLE":
                state = None if self.take("ON") else False  # DISABLE ON SLAVE is the status that it has anyway
        return key, state


def _unquote(token: str) -> str:
    quote = token[:1]
    return token[1:-1].replace(2 * quote, quote) if quote and quote in '`"' else token
