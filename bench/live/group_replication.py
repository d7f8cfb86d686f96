"""Proves that a replication group stayed whole during a measurement."""

from bench.live.errors import BenchmarkError
from support.servers.groups import MEMBERS, online_members

from kingbus_node.demo.servers.instance import Server


def verify(primary: Server) -> None:
    """Raise BenchmarkError if a member has left the group. A member does not come back within a measurement."""
    if (online := online_members(primary)) != MEMBERS:
        raise BenchmarkError(f"only {online} of the group's {MEMBERS} members are online")
