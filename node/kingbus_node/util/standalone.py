"""The placeholder address of a standalone node, which has no ``raft.listen``."""

from typing import Final

NO_ADDRESS: Final = "nowhere:0"
"""Identifies the node in its stored Raft configuration, so it must not change. It is never shown to users."""


def node_label(address: str) -> str:
    """Return a node's own Raft address for use in a message."""
    return "this node" if address == NO_ADDRESS else address
