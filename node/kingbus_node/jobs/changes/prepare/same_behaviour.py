"""Adds to a candidate's work what keeps it from behaving as the source does. The leader sets all that can be set."""

from collections.abc import Collection

from kingbus_node.dbserver.behaviour.compare import compare_behaviour
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan
from kingbus_node.jobs.copies.same_behaviour import how_to_accept, is_removed_by_fill
from kingbus_node.jobs.copies.source_setup import await_behaviour
from kingbus_node.store.behaviour import Behaviour, Kind


def plan_same_behaviour(server: ServerPlan, source: Behaviour, accepted: Collection[str], *, is_empty: bool) -> None:
    """List the obstacles as lines for my.cnf, or as other work. Raises ServerError."""
    obstacles = [
        one
        for one in compare_behaviour(source, await_behaviour(server.session), accepted)
        if not one.is_settable and not (is_empty and is_removed_by_fill(one))
    ]
    for one in obstacles:
        if one.option:
            server.option_lines[one.name] = one.value if one.kind is Kind.SETTING else "ON"
        server.differences.append(one.fact if one.option else one.describe())
    if obstacles:
        server.differences.append(f"may keep a deliberate difference: add {how_to_accept(obstacles)}")
