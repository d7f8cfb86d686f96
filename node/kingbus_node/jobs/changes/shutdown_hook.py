"""The advice to install the shutdown hook, whose absence Kingbus cannot see. Importing it needs no library."""

from contextvars import ContextVar
from typing import Final

from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

HAS_SHUTDOWN_HOOK: Final = ContextVar("has_shutdown_hook", default=False)
"""Whether the servers are known to have it. ``kubectl kingbus`` sets this for a release of the database chart."""


def shutdown_hook_advice(*, on_kubernetes: bool) -> Message:
    """Return why a source needs the hook, and the command that prints it."""
    if on_kubernetes:
        how = Message(suggest("source drain --print kubernetes"), " prints it as a patch for the servers' StatefulSet")
    else:
        how = Message(suggest("source drain --print systemd"), " shows how to install it on each server")
    return Message(
        "A source must be drained before it stops, or it can lose commits. The shutdown hook does that: ", how, "."
    )
