"""The advice to install the shutdown hook, whose absence Kingbus cannot see. Importing it needs no library."""

from __future__ import annotations


def shutdown_hook_advice(*, on_kubernetes: bool) -> str:
    if on_kubernetes:
        how = "`kingbus source drain --print kubernetes` prints it as a patch for the servers' StatefulSet"
    else:
        how = "`kingbus source drain --print systemd` shows how to install it on each server"
    return f"A source must be drained before it stops, or it can lose commits. The shutdown hook does that: {how}."
