"""Keeps a user with ``tables`` from reading without its filter.

A node takes every key of the users Secret for a user with all tables, unless the users file lists it. That file may
reach a pod later than the password, or not at all. Nodes skip keys that begin with a dot, so a password under
``.<name>`` works only through the item that also has the filter.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

import yaml

from kingbus_operator.api.types import Access, Spec
from kingbus_operator.planning.actions import Problem
from kingbus_operator.planning.observed import PodView


def dotted_users(access: Access, passwords: Mapping[str, str]) -> frozenset[str]:
    """Return the filtered users whose password has the key ``.<name>``."""
    return frozenset(user.name for user in access.users if user.tables is not None and f".{user.name}" in passwords)


def filters_supported(spec: Spec, pods: Sequence[PodView], users_file: str) -> bool:
    """Return whether the users file, which is now `users_file`, may have ``tables`` and ``uncompress_events``.

    A node of an earlier release would keep its previous users, and would not start again. While no node of some image
    responds, the last answer stands.
    """
    if not any(user.rewrites_events for user in spec.access.users):
        return True
    nodes = [(pod.image, pod.node.supports_filters) for pod in pods if pod.node is not None]
    if not all(supports for _, supports in nodes):
        return False
    if {pod.image for pod in pods} <= {image for image, _ in nodes} and (pods or spec.image is None):
        return True
    try:
        items = yaml.load(users_file, yaml.CSafeLoader)
    except (yaml.YAMLError, ValueError):
        return False
    return isinstance(items, list) and any(
        isinstance(item, dict) and item.keys() & {"tables", "uncompress_events"} for item in items
    )


def filter_problems(
    access: Access, passwords: Mapping[str, str], *, supported: bool, mounted: bool
) -> Iterator[Problem]:
    """Report the filters that are not in force. `mounted`: every pod has the users file."""
    exposed = [user.name for user in access.users if user.tables is not None and user.name in passwords]
    if exposed and not mounted:
        text = (
            f"pods that have not restarted with access.users yet send all tables to {', '.join(exposed)}: in the users "
            f"Secret, rename the key {exposed[0]} to .{exposed[0]}"
        )
        yield Problem("FilterNotInForce", text)
    if not supported:
        names = ", ".join(user.name for user in access.users if user.rewrites_events)
        text = (
            f"{names} can read nothing until all nodes report that they support tables and uncompressEvents: update "
            "the pods to this release"
        )
        yield Problem("FiltersUnsupported", text)
