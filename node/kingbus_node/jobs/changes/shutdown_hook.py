"""The advice to install the shutdown hook, whose absence Kingbus cannot see in a pod. Importing it needs no library."""

from contextvars import ContextVar
from typing import Final

from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import mention, suggest

HAS_SHUTDOWN_HOOK: Final = ContextVar("has_shutdown_hook", default=False)
"""Whether the servers are known to have it. ``kubectl kingbus`` sets this for a release of the database chart."""


def shutdown_hook_advice(*, on_kubernetes: bool) -> Message:
    """Return why a source needs the hook, and the command that prints it."""
    if on_kubernetes:
        how = Message(suggest("source drain --print kubernetes"), " prints it as a patch for the servers' StatefulSet")
    else:
        how = Message("install.sh installs it where it can, and ", mention("source install-hook"), " does that later")
    why = "A source that stops without a drain is not replaced, so writes wait for its return."
    return Message(f"{why} The shutdown hook drains it: ", how, ".")
