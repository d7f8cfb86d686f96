"""Keeps a user with ``tables`` from reading without its filter.

A node takes every key of the users Secret for a user with all tables, unless the users file lists it. That file may
reach a pod later than the password, or not at all. Nodes skip keys that begin with a dot, so a password under
``.<name>`` works only through the item that also has the filter.

The API server refuses an empty ``tables:``, but never sees one from ``kubectl apply`` or ``helm upgrade``, which drop
nulls. Two things still tell that a filter was meant: the dotted key, and kubectl's copy of the manifest.
"""

import json
from collections.abc import Iterator, Mapping
from typing import Final

from kingbus_node.util.problems import Problem
from kingbus_operator.api.types import Access, Cluster, User
from kingbus_operator.planning.observed import dig, dig_list

_NARROWING: Final = ("include", "exclude", "viewsAndTriggers")
"""The fields of ``tables`` without which a user receives more. The chart's admission policy names them too."""


def dotted_users(access: Access, passwords: Mapping[str, str]) -> frozenset[str]:
    """Return the users whose password has the key ``.<name>``. For one without a filter, ``<name>`` comes first."""
    return frozenset(
        user.name
        for user in access.users
        if f".{user.name}" in passwords and (user.tables is not None or user.name not in passwords)
    )


def lost_filters(cluster: Cluster, passwords: Mapping[str, str]) -> dict[str, Problem]:
    """Return the users whose filter, or a part of it, has not arrived in the spec, each with its problem."""
    applied = _applied_users(cluster.last_applied)
    dotted = dotted_users(cluster.spec.access, passwords)
    found = {}
    for user in cluster.spec.access.users:
        if field := _dropped_field(user, applied.get(user.name)):
            why = f"its {field} was empty in the applied manifest"
            advice = "fill it in, or remove it"
        elif user.tables is None and user.name in dotted:
            why = f"it has no tables, and its password is under the key .{user.name}, which is for filtered users"
            advice = f"give it tables, or rename the key to {user.name} if it is to read all tables"
        else:
            continue
        found[user.name] = Problem("FilterMissing", f"user {user.name} can read nothing, because {why}", advice=advice)
    return found


def _applied_users(last_applied: str) -> dict[str, object]:
    """Return the items of ``access.users`` by name, as kubectl was given them."""
    try:
        users = dig_list(json.loads(last_applied), "spec", "access", "users")
    except ValueError, RecursionError:  # anyone can write an annotation
        return {}
    return {str(dig(user, "name")): user for user in users}


def _dropped_field(user: User, applied: object) -> str | None:
    """Return a field of the filter that is null in `applied`, unless a later patch has set it."""
    if not isinstance(applied, dict) or "tables" not in applied:
        return None
    given = applied["tables"]
    if not isinstance(given, dict):
        return "tables" if user.tables is None else None
    present = {} if user.tables is None else user.tables.model_dump(by_alias=True, exclude_none=True)
    dropped = (key for key in _NARROWING if key in given and given[key] is None and key not in present)
    return next((f"tables.{key}" for key in dropped), None)


def filter_problems(access: Access, passwords: Mapping[str, str], *, mounted: bool) -> Iterator[Problem]:
    """Report the filters that are not in force. `mounted`: every pod has the users file."""
    exposed = [user.name for user in access.users if user.tables is not None and user.name in passwords]
    if exposed and not mounted:
        summary = f"pods that have not restarted with access.users yet send all tables to {', '.join(exposed)}"
        advice = f"in the users Secret, rename the key {exposed[0]} to .{exposed[0]}"
        yield Problem("FilterNotInForce", summary, advice=advice)
