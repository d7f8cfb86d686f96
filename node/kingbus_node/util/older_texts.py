"""Reads what Kingbus itself has written, where only the text is left: stored records, logs, HTTP headers, and the
refusals in a greeting between nodes. Other code decides by a field, a type or a code.

The phrases are those that the releases send, so they must not change. `without_cause` also gets
``protected.reasons``, which no release sends in parts.
"""

import re
import shlex
from typing import Final

from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import PROGRAM, Suggestion

UNKNOWN_STREAM_KIND: Final = "this node serves no streams of kind"
"""Begins the refusal of a stream. A refusal has no field but its text, so this release sends the phrase too."""

DIALING_TOO: Final = "a connection is being made the other way round"
"""The refusal of a link by a node that is dialing too. For the same reason, this release sends it as well."""

_COMMAND_START: Final = f"`{PROGRAM} "
_COMMAND: Final = re.compile(rf"""{_COMMAND_START}((?:[^`'"\n]|'[^']*'|"[^"]*")+)`""")


# Commands


def may_have_commands(text: str) -> bool:
    return _COMMAND_START in text


def read_message(text: str) -> Text:
    """Return a message with the same text, and with each command in the neutral form as a typed part."""
    if not may_have_commands(text):
        return text
    pieces: list[str | Suggestion] = []
    end = 0
    for match in _COMMAND.finditer(text):
        command = _split(match[1])
        # Quoting its words again would change a command that uses more of the shell, such as a pipe. That stays text.
        if command is not None and str(command) == match[0]:
            pieces += [text[end : match.start()], command]
            end = match.end()
    return Message(*pieces, text[end:])


def _split(arguments: str) -> Suggestion | None:
    """Return the command with these shell-quoted arguments, or None if they are not valid words."""
    try:
        words = shlex.split(arguments)
    except ValueError:
        return None
    return Suggestion(tuple(words)) if words else None


# Errors and refusals


def refuses_stream_kind(refusal: str) -> bool:
    return UNKNOWN_STREAM_KIND in refusal


def is_dialing_too(refusal: str) -> bool:
    return refusal == DIALING_TOO


def read_last_error(log: str) -> Text:
    """Return the error with which a command's log ends, or else the log's last line."""
    lines = "\n" + log.strip()
    return read_message(lines.rpartition("\nError: " if "\nError: " in lines else "\n")[2])


# Health


def without_cause(text: str, cause: str) -> str:
    """Remove `cause` from each problem that ends with it, in a text that lists problems with semicolons."""
    return text.removesuffix(f": {cause}").replace(f": {cause}; ", "; ")
