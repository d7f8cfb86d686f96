"""Edits a server's zone, its priority and whether it is manual-only in a cluster's configuration."""

from collections.abc import Collection
from dataclasses import dataclass

from kingbus_node.config.values import parse_groups
from kingbus_node.jobs.cluster_files.files import Document
from kingbus_node.util.addresses import MYSQL_PORT, Address


@dataclass(frozen=True, slots=True)
class Preferences:
    """The options of ``kingbus candidates add`` that bear on the choice of the next source. None keeps a value."""

    zone: str | None = None
    priority: int | None = None
    manual_only: bool | None = None


def set_preferences(document: Document, server: Address, preferences: Preferences) -> None:
    """Give a server these values in one configuration."""
    source = document["source"]
    failover = source.get("failover") or {}
    if preferences.priority is not None:
        _set_priority(failover, server, preferences.priority)
    if preferences.manual_only is not None:
        _set_manual_only(failover, server, is_manual_only=preferences.manual_only)
    if failover:
        source["failover"] = failover
    if preferences.zone is not None:
        _set_zone(document, server, preferences.zone)


def remove_preferences(document: Document, server: Address, used_hosts: Collection[str]) -> None:
    """Remove a retired server's entries. One for its whole host stays if that is among the `used_hosts`."""
    set_preferences(document, server, Preferences(priority=0, manual_only=False))
    for kind in ("zones", "hosts"):
        _leave_group(document, kind, str(server))
        if server.host not in used_hosts:
            _leave_group(document, kind, server.host)


def _names_server(name: object, server: Address) -> bool:
    return Address.parse(str(name), MYSQL_PORT) == server


def _set_priority(failover: Document, server: Address, priority: int) -> None:
    old = failover.get("priorities") or {}
    key = next((name for name in old if _names_server(name, server)), str(server))
    new = {name: value for name, value in old.items() if name == key or not _names_server(name, server)}
    new[key] = priority
    if not priority:
        del new[key]
    _set_or_remove(failover, "priorities", new)


def _set_manual_only(failover: Document, server: Address, *, is_manual_only: bool) -> None:
    written = failover.get("manual_only") or []
    names = written if isinstance(written, list) else str(written).replace(",", " ").split()
    others = [name for name in names if not _names_server(name, server)]
    is_listed = others != names
    if is_listed != is_manual_only:
        _set_or_remove(failover, "manual_only", [*others, str(server)] if is_manual_only else others)


def _set_zone(document: Document, server: Address, zone: str) -> None:
    """List the server with its port, which takes precedence over an entry for its host, and moves no node."""
    if str(server) in _groups(document, "zones").get(zone, ()):
        return
    _leave_group(document, "zones", str(server))
    zones = _groups(document, "zones")
    if server.host not in zones.get(zone, ()):
        zones = zones | {zone: [*zones.get(zone, ()), str(server)]}
        document["placement"] = (document.get("placement") or {}) | {"zones": zones}


def _groups(document: Document, kind: str) -> dict[str, list[str]]:
    groups = parse_groups((document.get("placement") or {}).get(kind))
    return {group: list(members) for group, members in groups.items()}


def _leave_group(document: Document, kind: str, entry: str) -> None:
    groups = _groups(document, kind)
    if not any(entry in members for members in groups.values()):
        return
    remaining = {group: [name for name in members if name != entry] for group, members in groups.items()}
    _set_or_remove(document["placement"], kind, {group: members for group, members in remaining.items() if members})
    _set_or_remove(document, "placement", document["placement"])


def _set_or_remove(section: Document, key: str, value: object) -> None:
    if value:
        section[key] = value
    else:
        section.pop(key, None)
