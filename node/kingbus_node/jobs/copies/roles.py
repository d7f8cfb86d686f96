"""Tells whether a server is in use for replication, so that nothing may be loaded into it or replayed on it."""

import socket
from collections.abc import Iterable, Iterator, Mapping
from enum import Flag, auto
from typing import NamedTuple

from kingbus_node.dbserver.dba.channel import ReplicaChannel
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.facts.access import Access
from kingbus_node.dbserver.facts.sessions import read_binlog_readers
from kingbus_node.util.addresses import Address


class Use(Flag):
    """The signs that a server is in use."""

    SOURCE = auto()  # its binlog is being read
    REPLICA = auto()  # it has a replication channel, running or stopped
    GROUP = auto()  # it is a member of a Galera cluster or a replication group
    LISTED = auto()  # the cluster's configuration names it as the source or a candidate
    FENCED = auto()  # it keeps applications out, as Kingbus makes a former source or a new candidate do


class _Sign(NamedTuple):
    use: Use
    predicate: str  # follows the server's address in a refusal
    advice: str = "Use a new server"


def refuse_if_in_use(
    session: DbaSession, variables: Mapping[str, str], managed: Iterable[Address], allowed: Use | None = None
) -> None:
    """Raise OperationError for a server that shows any `Use` which is not `allowed`. By default, none is.

    `managed` are the addresses of the cluster's source and candidates, as far as the caller knows them.
    """
    for sign in _find_signs(session, variables, managed):
        if allowed is None or sign.use not in allowed:
            raise OperationError(f"{session.address} {sign.predicate}", Reason.IN_USE, advice=sign.advice)


def _find_signs(session: DbaSession, variables: Mapping[str, str], managed: Iterable[Address]) -> Iterator[_Sign]:
    dialect = session.dialect
    if readers := read_binlog_readers(session):
        reader = f"{readers[0].user}@{readers[0].host}"
        yield _Sign(Use.SOURCE, f"is a live source: {reader} is reading its binlog")
    # These are all channels but the one that Kingbus creates for a restore.
    for other in ReplicaChannel(session).others():
        if other.receiving or other.applying:
            yield _Sign(Use.REPLICA, f"is a live replica of {other.address}")
        else:
            reset = dialect.delete_channel(other.name or None)
            advice = f"Use a new server, or if this one is only a copy of a replica, run {reset} on it"
            yield _Sign(Use.REPLICA, f"is a stopped replica of {other.address}", advice)
    if is_group_member(session, variables):
        yield _Sign(Use.GROUP, "is a member of a Galera cluster or a replication group")
    own = resolve(session.address)
    if listed := next((address for address in managed if own & resolve(address)), None):
        advice = "Use a new server, or remove it from there"
        yield _Sign(Use.LISTED, f"is {listed}, a source or candidate in the configuration", advice)
    if Access.of(dialect, variables).is_fenced:
        advice = f"Use a new server, or if this one is a copy, {dialect.how_to_unfence}"
        yield _Sign(Use.FENCED, "is fenced, like a source or candidate", advice)


def is_group_member(session: DbaSession, variables: Mapping[str, str]) -> bool:
    """Return whether the server is in a Galera cluster or a replication group."""
    members = "SELECT 1 FROM performance_schema.replication_group_members WHERE MEMBER_STATE <> 'OFFLINE'"
    has_group = bool(variables.get("group_replication_group_name"))
    return variables.get("wsrep_on") == "ON" or (has_group and bool(session.value(members)))


def resolve(address: Address) -> set[tuple[object, ...]]:
    """Return the IP addresses with the port, as this machine sees them; none for an unknown name."""
    try:
        return {found[4][:2] for found in socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)}
    except OSError:
        return set()
