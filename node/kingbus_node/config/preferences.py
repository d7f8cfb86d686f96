"""Finds the entries of ``source.failover.priorities`` and ``manual_only`` that have no effect."""

from collections.abc import Iterator

from kingbus_node.config.schema import SourceSettings
from kingbus_node.util.addresses import Address


def unmanaged_preferences(settings: SourceSettings, source: Address | None = None) -> Iterator[str]:
    """Yield a warning for each entry that names no managed server. `source` is managed even if no list has it."""
    failover = settings.failover
    for key, servers in (("priorities", failover.priorities), ("manual_only", failover.manual_only)):
        for server in servers:
            if server != source and server not in settings.servers:
                yield f"source.failover.{key} names {server}, which is not a managed server: correct or remove it"
