"""The former place of `older_texts.read_message`."""

from __future__ import annotations

from kingbus_node.util.older_texts import read_message

__all__ = ["read_message"]
