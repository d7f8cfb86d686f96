"""Finds where a node or a managed server runs."""

from collections.abc import Mapping, Sequence

from kingbus_node.api.placement import Place
from kingbus_node.config.schema import Config
from kingbus_node.store.metadata import Metadata
from kingbus_node.util.addresses import Address


def stated_place(config: Config, metadata: Metadata, address: Address) -> Place:
    """Return the place that the configuration, or else the operator, gives for a server's or a node's Raft address."""
    reported = metadata.places.get(address.host, Place())
    return Place(
        host=_group_of(address, config.placement.hosts) or reported.host,
        zone=_group_of(address, config.placement.zones) or reported.zone,
    )


def _group_of(address: Address, groups: Mapping[str, Sequence[str]]) -> str:
    """Return the group that lists `address`. An entry with a port takes precedence over one without."""
    for entry in (str(address), address.host):
        for group, members in groups.items():
            if entry in members:
                return group
    return ""
