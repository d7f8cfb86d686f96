"""The advice to install the shutdown hook, whose absence Kingbus cannot see. Importing it needs no library."""

from __future__ import annotations

from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest


def shutdown_hook_advice(*, on_kubernetes: bool) -> Message:
    """Return why a source needs the hook, and the command that prints it."""
    if on_kubernetes:
        how = Message(suggest("source drain --print kubernetes"), " prints it as a patch for the servers' StatefulSet")
    else:
        how = Message(suggest("source drain --print systemd"), " shows how to install it on each server")
    return Message(
        "A source must be drained before it stops, or it can lose commits. The shutdown hook does that: ", how, "."
    )
