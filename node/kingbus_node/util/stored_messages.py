"""Finds the commands in a message that exists only as text.

Nodes of older releases send their messages in that form, and stored records keep them so, because every release must
read them. All other messages keep their commands as parts, and are never searched.
"""

from __future__ import annotations

import re
import shlex
from typing import Final

from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import PROGRAM, Suggestion

_COMMAND_START: Final = f"`{PROGRAM} "
_COMMAND: Final = re.compile(rf"""{_COMMAND_START}((?:[^`'"\n]|'[^']*'|"[^"]*")+)`""")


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
