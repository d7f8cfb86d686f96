"""Audit lines: who asked a node for what, and with which result.

The code that receives a request describes it in an `AuditEntry`, and runs it within `audited`. Code further down finds
the entry with `current`, to send it to the leader or to name the requester.

A line holds no error message and no SQL text, because both may quote a secret. It is written when the request ends, so
a node that is killed during a request writes none.
"""

import json
import logging
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from enum import StrEnum, auto
from typing import Final

logger = logging.getLogger("kingbus.audit")

_MAX_TEXT: Final = 200  # characters of each value that a client chooses
_PLAIN_WORD: Final = re.compile(r"[\w.:/-]+")
_DENIED_STATUSES: Final = (401, 403)
_UNKNOWN_STATUSES: Final = (500, 502, 504)


class Result(StrEnum):
    """How a request has ended."""

    OK = auto()
    DENIED = auto()  # the client lacks the token or the privilege
    FAILED = auto()
    UNKNOWN = auto()  # it was interrupted, and may have taken effect in whole or in part


@dataclass(slots=True)
class AuditEntry:
    """One request. The names of the fields are those in the log, and are part of the peer protocol."""

    action: str
    client: str = ""  # the IP address; empty for a node's own request
    user: str = ""  # the SQL user, or the name that an HTTP client claims
    arguments: str = ""
    via: str = ""  # the node that has forwarded the request
    result: Result = Result.UNKNOWN
    code: int | None = None  # the HTTP status, or the MySQL error number
    command: str = ""  # the one that an HTTP client claims to be running, such as "users add"

    @property
    def requester(self) -> str:
        """Who asked, for use in a sentence."""
        if not self.client:
            return f"a client of {self.via}"
        return f"{self.user or 'an unnamed client'} from {self.client}"

    def add_arguments(self, arguments: Mapping[str, object]) -> None:
        """Add those of `arguments` that are not None. The client may choose their values, but not their names."""
        pairs = [f"{name}={_format_value(value)}" for name, value in arguments.items() if value is not None]
        self.arguments = " ".join([self.arguments, *pairs]).strip()

    def set_status(self, status: int) -> None:
        """Set the result from an HTTP status."""
        self.code = int(status)
        if status < 400:
            self.result = Result.OK
        elif status in _DENIED_STATUSES:
            self.result = Result.DENIED
        elif status in _UNKNOWN_STATUSES:
            self.result = Result.UNKNOWN
        else:
            self.result = Result.FAILED

    def write(self) -> None:
        fields = {
            "action": self.action,
            "arguments": self.arguments or None,
            "command": self.command or None,
            "user": self.user or None,
            "client": self.client or None,
            "via": self.via or None,
            "result": self.result.value,
            "code": self.code,
        }
        logger.info("request", extra=fields)


_current: Final[ContextVar[AuditEntry | None]] = ContextVar("audit_entry", default=None)


def ignore_log_level() -> None:
    """Make this process write audit lines whatever ``log.level`` is."""
    logger.setLevel(logging.INFO)


def current() -> AuditEntry | None:
    """Return the request that this thread or task is running, if it is audited."""
    return _current.get()


def requester() -> str | None:
    """Return who made the `current` request."""
    entry = current()
    return None if entry is None else entry.requester


@contextmanager
def on_behalf_of(entry: AuditEntry | None) -> Iterator[None]:
    """Make `entry` the `current` one, without writing its line."""
    previous = _current.set(entry)
    try:
        yield
    finally:
        _current.reset(previous)


@contextmanager
def audited(entry: AuditEntry) -> Iterator[None]:
    """Make `entry` the `current` one, and write its line at the end. The caller sets its result."""
    try:
        with on_behalf_of(entry):
            yield
    finally:
        entry.write()


def client_text(text: str) -> str:
    """Return text from a client, limited in length and with a question mark for each unprintable character."""
    if len(text) > _MAX_TEXT:
        text = f"{text[:_MAX_TEXT]}..."
    return "".join(character if character.isprintable() else "?" for character in text)


def _format_value(value: object) -> str:
    is_word = isinstance(value, str) and _PLAIN_WORD.fullmatch(value)
    text = str(value) if is_word else json.dumps(value, separators=(",", ":"))
    if "@" in text:  # an address may have been pasted as user:password@host
        return "(hidden)"
    return client_text(text)
