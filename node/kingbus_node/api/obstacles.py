"""Names the obstacles to a node's restart, in phrases for users."""

from kingbus_node.api.cluster import Status


def leader_obstacle(status: Status | None) -> str:
    """Return why `status` lacks the leader's view of the members and the source, or ""."""
    if status is None or status.leader is None or not status.quorum:
        return "the cluster has no leader with a quorum"
    return f"the leader {status.leader} is not responding" if status.leader in status.silent else ""


def node_obstacles(status: Status, committed: int) -> dict[str, str]:
    """Return a phrase for each member that is unreachable or lacks entries up to the index `committed`, by name."""
    obstacles = {}
    for member in status.members:
        # A node whose admin API listens on loopback has no URL, and is always among the silent ones.
        if not member.connected or (member.admin is not None and member.name in status.silent):
            obstacles[member.name] = f"{member.name} is unreachable"
        elif member.joining or (member.match_index or 0) < committed:
            obstacles[member.name] = f"{member.name} is catching up"
    return obstacles
