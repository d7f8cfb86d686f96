"""The status and the Events of the database servers, and of changes of source."""

from collections.abc import Iterator

from kingbus_node.util.problems import Problem
from kingbus_operator.api.types import Json
from kingbus_operator.build.common import Names
from kingbus_operator.planning.actions import Event
from kingbus_operator.planning.observed import Desired, NodeView, Observed, ServerView, SourceChangeView, dig, dig_list


def _takes_writes(desired: Desired, observed: Observed, leader: NodeView | None) -> bool:
    """Return whether the source's Service leads to a server, and the leader knows of no failure of that server."""
    name = Names(desired.cluster.name, desired.cluster.namespace).source
    if leader is None or not dig_list(observed.objects.get(("EndpointSlice", name)), "endpoints"):
        return False
    return not is_source_failing(leader)


def has_working_source(desired: Desired, observed: Observed, leader: NodeView | None) -> bool:
    """Return whether applications can write, or in a standby, whether the cluster reads its source."""
    if leader is not None and leader.is_standby:
        return leader.source.state == "connected"
    return _takes_writes(desired, observed, leader)


def is_source_failing(leader: NodeView) -> bool:
    is_down = leader.health is not None and leader.health[0] == "down"  # also if the source answers, but commits hang
    return is_down or any(server.state != "up" for server in leader.servers if server.role == "source")


def comparison_problems(leader: NodeView | None) -> Iterator[Problem]:
    """Report the servers that stay unproved, because the leader fails to compare them."""
    for server in () if leader is None else leader.servers:
        if server.comparison_error:
            summary = f"the rows of {server.server} could not be compared with the source's"
            yield Problem("ComparisonFailed", summary, cause=server.comparison_error)


def servers_status(leader: NodeView | None, current: Json) -> Json:
    """Return ``servers`` and ``lastSourceChange``, or None for an empty one.

    The last change stays while no leader reports it, so that its Events are created once.
    """
    change = current.get("lastSourceChange")
    if leader is None:
        return {"lastSourceChange": change}
    if leader.source_change is not None:
        change = _change(leader.source_change, leader, change)
    return {"servers": [*map(_server, leader.servers)] or None, "lastSourceChange": change}


def _server(server: ServerView) -> Json:
    item: Json = {
        "server": server.server,
        "role": _role(server),
        "state": server.state.capitalize(),
        "takesReads": server.takes_reads,
    }
    if server.lag_seconds is not None:
        item["lagSeconds"] = round(server.lag_seconds, 1)
    if server.problem:
        item["problem"] = server.problem
    return item


def _role(server: ServerView) -> str:
    if server.role == "source":
        return "Source"
    if server.role == "former source" and not _is_replica(server):
        return "FormerSource"
    return "ReadReplica" if server.reads_only else "Candidate"


def _is_replica(server: ServerView) -> bool:
    return server.state == "up" and server.lag_seconds is not None


def _change(change: SourceChangeView, leader: NodeView, stored: object) -> Json:
    item: Json = {
        "type": "Switchover" if change.failover_reason is None else "Failover",
        "time": f"{change.time:%Y-%m-%dT%H:%M:%SZ}",
        "former": change.former,
        "to": change.to,
    }
    if change.failover_reason is not None:
        item["reason"] = change.failover_reason
    had_rejoined = _is_same_change(stored, item) and dig(stored, "rejoined") is True
    item["rejoined"] = had_rejoined or any(one.server == change.former and _is_replica(one) for one in leader.servers)
    return item


def _is_same_change(first: object, second: object) -> bool:
    return all(dig(first, key) == dig(second, key) for key in ("time", "former", "to"))


def source_events(before: Json, after: Json) -> Iterator[Event]:
    """Yield the Events for a failover or switchover, and for the return of the former source by a command."""
    old = before.get("lastSourceChange")
    new = after.get("lastSourceChange")
    if not isinstance(new, dict) or "appliedGeneration" not in before:  # a first status has only old news
        return
    is_new = not _is_same_change(old, new)
    text = f"{new['to']} has replaced {new['former']} as the source"
    if is_new and new["type"] == "Failover":
        yield Event("Warning", "Failover", f"{text}: {new['reason']}")
    elif is_new:
        yield Event("Normal", "Switchover", text)
    is_automatic = any(  # then `rejoins` creates the Event
        item["server"] == new["former"] and item["state"] not in ("Refused", "Left")
        for item in dig_list(after, "rejoins")
    )
    if new["rejoined"] and (is_new or not dig(old, "rejoined")) and not is_automatic:
        yield Event("Normal", "FormerSourceRejoined", f"the former source {new['former']} is a replica again")
