"""Tells whether a server is in use for replication, so that nothing may be loaded into it or replayed on it."""

from __future__ import annotations

import socket
from collections.abc import Iterable, Mapping

from kingbus_node.failover.server.status import FENCE_INIT_CONNECT
from kingbus_node.provision.channel import Channel
from kingbus_node.provision.errors import ProvisionError, Reason
from kingbus_node.provision.session import Session
from kingbus_node.util.addresses import Address


def refuse_if_in_use(session: Session, variables: Mapping[str, str], managed: Iterable[Address]) -> None:
    """Raise ProvisionError for a source, a replica, a member of a group, or one of the cluster's `managed` servers."""
    if role := _role(session, variables, managed):
        raise ProvisionError(f"{session.address} {role}", Reason.IN_USE)


def _role(session: Session, variables: Mapping[str, str], managed: Iterable[Address]) -> str:
    sessions = session.connection.table("SHOW PROCESSLIST")
    if readers := [f"{row['User']}@{row['Host']}" for row in sessions if str(row["Command"]).startswith("Binlog Dump")]:
        return f"is a live source: {readers[0]} is reading its binlog. Use a new server"
    channel = Channel(session)
    for row in channel.others():
        source = f"{row['Master_Host']}:{row['Master_Port']}"
        if (row["Slave_IO_Running"], row["Slave_SQL_Running"]) != ("No", "No"):
            return f"is a live replica of {source}. Use a new server"
        name = f" '{row['Connection_name']}'" if row.get("Connection_name") else ""
        return (
            f"is a stopped replica of {source}. Use a new server, or if this one is only a copy of a replica, run "
            f"RESET {channel.replica}{name} ALL on it"
        )
    group = "SELECT 1 FROM performance_schema.replication_group_members WHERE MEMBER_STATE <> 'OFFLINE'"
    if variables.get("wsrep_on") == "ON" or (variables.get("group_replication_group_name") and session.value(group)):
        return "is a member of a Galera cluster or a replication group. Use a new server"
    own = _resolve(session.address)
    if listed := next((address for address in managed if own & _resolve(address)), None):
        return f"is {listed}, a source or candidate in the configuration. Use a new server, or remove it from there"
    if variables.get("offline_mode") == "ON" or variables.get("init_connect") == FENCE_INIT_CONNECT:
        setting = "init_connect" if session.is_mariadb else "offline_mode"
        return f"is fenced, like a source or candidate. Use a new server, or if this one is a copy, clear {setting}"
    return ""


def _resolve(address: Address) -> set[tuple[object, ...]]:
    try:
        return {found[4][:2] for found in socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)}
    except OSError:
        return set()
