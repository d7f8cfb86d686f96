"""Works out which nodes and managed servers share a host. Apart from `own_info`, the functions are pure.

A host that the configuration or the operator states is taken as it is. The other members share a host if they have
any of these in common:

- The kernel's boot ID, which nodes publish. The containers of one machine have the same one.
- The host in their address, or the IP address at which a server answers. A loopback address is the leader's machine.
- Their host name, unless many machines have it, as with ``localhost``.

A container's name and a pod's name and IP address say nothing about the machine. Such a member's host is unknown,
unless it shares one with a member whose host is known.
"""

import contextlib
import os
import re
import socket
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from kingbus_node.api.placement import Place
from kingbus_node.util.addresses import Address, is_ip_address

_INFO_HOSTNAME: Final = "hostname"
_INFO_BOOT_ID: Final = "boot_id"
_INFO_POD: Final = "pod"
_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
_LEADER_MACHINE: Final = ("address", "localhost")
_DEFAULT_NAME: Final = re.compile(r"localhost[46]?(\..*)?|\(none\)")
_CONTAINER_NAME: Final = re.compile(r"[0-9a-f]{12}|[0-9a-f]{64}")
_POD_NAME: Final = re.compile(r"(?!ip-)[a-z0-9-]+-(\d+|[bcdfghjklmnpqrstvwxz2456789]{5})")
"""A StatefulSet's ordinal, or the suffix that Kubernetes generates. EC2 calls its machines ip-10-0-0-1."""


@dataclass(frozen=True, slots=True)
class Evidence:
    """The facts about where one node or server runs. A text is '' if it is not known."""

    address: Address
    stated: Place = field(default_factory=Place)
    hostname: str = ""
    boot_id: str = ""
    ip: str = ""
    is_pod: bool = False
    is_local: bool = False  # it runs on the leader's machine


def own_info() -> dict[str, str]:
    """Return the entries of `ClusterOptions.info` by which this node describes its machine."""
    info = {_INFO_HOSTNAME: socket.gethostname()}
    with contextlib.suppress(OSError):  # the host name then has to do
        info[_INFO_BOOT_ID] = _BOOT_ID.read_text().strip()
    if os.environ.get("KUBERNETES_SERVICE_HOST"):
        info[_INFO_POD] = "yes"
    return info


def node_evidence(address: Address, stated: Place, info: Mapping[str, str], *, is_leader: bool) -> Evidence:
    """Return the facts about a node. `info` is from its last greeting, and empty before the first."""
    return Evidence(
        address,
        stated,
        hostname=info.get(_INFO_HOSTNAME, "").lower(),
        boot_id=info.get(_INFO_BOOT_ID, ""),
        is_pod=_INFO_POD in info and not address.is_loopback,  # otherwise the whole cluster is in one pod
        is_local=is_leader or address.is_loopback,
    )


def server_evidence(address: Address, stated: Place, hostname: str, ip: str, nodes: Sequence[Evidence]) -> Evidence:
    """Return the facts about a server, given the ``@@hostname`` and the IP address of its last successful poll."""
    hostname = hostname.lower()
    is_loopback = address.is_loopback or Address(ip, 0).is_loopback
    # Nodes on several machines can reach a loopback address only through a proxy on each of them.
    machines = {node.address.host if node.is_pod else node.boot_id or node.address.host for node in nodes}
    is_proxied = address.is_loopback and len(machines) > 1 and not all(node.is_local for node in nodes)
    return Evidence(
        address,
        stated,
        hostname=hostname,
        ip="" if is_loopback else ip,
        is_pod=any(node.is_pod for node in nodes) and _may_be_pod(address, hostname),
        is_local=is_loopback and not is_proxied,
    )


def _may_be_pod(address: Address, hostname: str) -> bool:
    """Return whether a server that a pod connects to has a Service's address or a pod's name."""
    labels = address.host.split(".")
    is_service = not is_ip_address(address.host) and (len(labels) == 1 or "svc" in labels)
    return is_service or _POD_NAME.fullmatch(hostname) is not None


def find_hosts(members: Sequence[Evidence]) -> list[str]:
    """Return the name of each member's host, or '' if it is not known. Different hosts get different names."""
    common = _common_names(members)
    groups = _group(members, common)
    names = [_possible_names(group, common) for group in groups]
    uses = Counter(name for possible in names for name in possible)
    hosts: dict[Evidence, str] = {}
    for group, possible in zip(groups, names, strict=True):
        stated = next((member.stated.host for member in group if member.stated.host), "")
        unique = next((name for name in possible if uses[name] == 1), "")
        hosts |= dict.fromkeys(group, stated or unique)
    return [hosts[member] for member in members]


def _common_names(members: Sequence[Evidence]) -> set[str]:
    """Return the host names that are a default, or that nodes on different machines have, as clones of an image do."""
    machines = Counter(name for name, _ in {(one.hostname, one.boot_id) for one in members if one.boot_id})
    names = {member.hostname for member in members}
    return {name for name in names if not name or machines[name] > 1 or _DEFAULT_NAME.fullmatch(name)}


def _group(members: Sequence[Evidence], common: set[str]) -> list[list[Evidence]]:
    """Return the members of each host."""
    groups: list[list[Evidence]] = []
    for member in members:
        joined = [member]
        signs = set(_signs(member, common))
        apart = []
        for group in groups:
            is_shared = any(not signs.isdisjoint(_signs(other, common)) for other in group)
            if is_shared and not _are_stated_apart([*group, *joined]):
                joined = [*group, *joined]
            else:
                apart.append(group)
        groups = [*apart, sorted(joined, key=members.index)]
    return groups


def _signs(member: Evidence, common: set[str]) -> Iterator[tuple[str, str]]:
    """Yield the facts that a member has in common only with the others on its host."""
    if member.stated.host:
        yield "stated", member.stated.host
    if member.is_pod:
        return
    if member.is_local:
        yield _LEADER_MACHINE
    if not member.address.is_loopback:
        yield "address", member.address.host.lower()
    if member.ip:
        yield "address", member.ip
    if member.boot_id:
        yield "boot", member.boot_id
    if member.hostname not in common:
        yield "name", member.hostname


def _are_stated_apart(members: Sequence[Evidence]) -> bool:
    """Return whether the members are stated to be on different hosts or in different zones, whatever is observed."""
    hosts = {member.stated.host for member in members} - {""}
    zones = {member.stated.zone for member in members} - {""}
    return len(hosts) > 1 or len(zones) > 1


def _possible_names(group: Sequence[Evidence], common: set[str]) -> list[str]:
    """Return the names by which an administrator would know a host, the best first; none if the host is unknown."""
    if stated := [member.stated.host for member in group if member.stated.host]:
        return stated
    observed = [member for member in group if not member.is_pod]
    machines = [member for member in observed if member.hostname and not _CONTAINER_NAME.fullmatch(member.hostname)]
    if not machines and not any(member.boot_id or member.is_local for member in observed):
        return []
    names = [member.hostname for member in machines if member.hostname not in common]
    addresses = [member.address for member in observed if member.address.port]  # a standalone node has none
    names += [*(address.host for address in addresses), *map(str, addresses)]
    return list(dict.fromkeys(names)) or ["localhost"]
