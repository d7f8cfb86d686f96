"""Writes the zones of ``kingbus setup`` into a cluster's files, and finds the entries that name nothing."""

from collections.abc import Mapping, Sequence

from kingbus_node.config.values import parse_groups
from kingbus_node.jobs.cluster_files.files import CONFIGURATION, ClusterFiles, Document


def add_to_zones(document: Document, zones: Mapping[str, Sequence[str]]) -> None:
    """Put nodes and servers into `zones`, and take them out of their former ones. The others keep theirs."""
    placement = document.get("placement") or {}
    moved = {member for members in zones.values() for member in members}
    old = parse_groups(placement.get("zones"))
    new = {zone: [member for member in members if member not in moved] for zone, members in old.items()}
    for zone, members in zones.items():
        new[zone] = [*new.get(zone, ()), *members]
    document["placement"] = placement | {"zones": {zone: members for zone, members in new.items() if members}}


def placement_warnings(files: ClusterFiles) -> list[str]:
    """Return a warning for each entry of ``placement`` that names none of the directory's nodes and servers."""
    rafts = [files.config_of(host).raft for host in files.hosts]
    nodes = [address for raft in rafts if (address := raft.advertise or raft.listen) is not None]
    config = files.config
    return [
        f"placement lists {entry}, but no node or server has such an address. Correct or remove that entry in "
        f"{files.directory / CONFIGURATION}, unless you add that one later"
        for entry in config.placement.unmatched([*nodes, *config.source.servers])
    ]
