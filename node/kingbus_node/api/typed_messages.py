"""Carries the commands in the texts of a response to the program that shows them.

In plain JSON, a message is a string. The CLI, the operator and other nodes ask for `TYPED_JSON` instead, in which a
message with commands is an object::

    {"$message": [{"text": "run "}, {"command": ["source", "start"]}]}
"""

from collections.abc import Mapping
from typing import Any, Final

from kingbus_node.util.older_texts import may_have_commands
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import Suggestion

TYPED_JSON: Final = "application/vnd.kingbus.typed+json"
ACCEPT: Final = f"{TYPED_JSON}, application/json"
"""The Accept header of Kingbus's own clients."""

MESSAGE_KEY: Final = "$message"


def encode_messages(value: object) -> Any:  # noqa: ANN401
    """Return a JSON value with an object in place of each message that has commands.

    A text that only looks like a command, such as a server's error, becomes an object too. So it stays text.
    """
    if isinstance(value, str):
        return {MESSAGE_KEY: [*map(_encode_part, Message(value).parts)]} if may_have_commands(value) else value
    if isinstance(value, Mapping):
        return {key: encode_messages(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [encode_messages(item) for item in value]
    return value


def decode_messages(value: object) -> Any:  # noqa: ANN401
    """Return a node's JSON response with a `Message` in place of each text that has commands."""
    if isinstance(value, list):
        return [decode_messages(item) for item in value]
    if not isinstance(value, dict):
        return value
    if isinstance(parts := value.get(MESSAGE_KEY), list):
        return Message(*map(_decode_part, parts))
    return {key: decode_messages(item) for key, item in value.items()}


def _encode_part(part: str | Suggestion) -> dict[str, object]:
    return {"command": list(part.words)} if isinstance(part, Suggestion) else {"text": part}


def _decode_part(part: object) -> str | Suggestion:
    """Return one part of a message. A later release that adds a kind of part must give it a text too."""
    match part:
        case {"command": [_, *_] as words}:
            return Suggestion(tuple(map(str, words)))
        case {"text": str(text)}:
            return text
        case _:
            return ""
