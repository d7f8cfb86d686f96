"""Fits an error's text, which may quote a server's own sentence, into a sentence of ours."""

from kingbus_node.util.problems import Message


def as_clause(text: object) -> Message:
    """Return a text or an error without the full stop that it may end with. Its commands stay typed parts."""
    parts = list(Message(text).parts)
    if parts and isinstance(parts[-1], str):
        parts[-1] = parts[-1].rstrip(".")
    return Message(*parts)
