"""A server's membership of a group that commits together: MySQL Group Replication, or a Galera cluster."""

import contextlib
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.variables import read_status_like, read_variable
from kingbus_node.dbserver.queries import Queries
from kingbus_node.util.addresses import Address

_ER_CANT_INITIALIZE_UDF: Final = 1123
_UNKNOWN_STATEMENT: Final = (1064, 1193, 1235)
"""The errors of a binlog server that answers only the queries of a replica."""


class GroupKind(StrEnum):
    """The values are for messages, after "a member of"."""

    GROUP_REPLICATION = "a replication group"
    GALERA = "a Galera cluster"


@dataclass(frozen=True, slots=True)
class GaleraSettings:
    """The settings that decide how a MariaDB member numbers and logs its cluster's transactions."""

    gtid_mode: bool  # wsrep_gtid_mode
    cluster_domain: int  # wsrep_gtid_domain_id
    own_domain: int  # gtid_domain_id, for writes that Galera does not replicate
    logs_others: bool  # log_slave_updates

    @property
    def lacking(self) -> tuple[str, ...]:
        """The settings without which this member's GTIDs differ from the others'."""
        needed = {"wsrep_gtid_mode = ON": self.gtid_mode, "log_slave_updates = ON": self.logs_others}
        return tuple(setting for setting, is_set in needed.items() if not is_set)


@dataclass(frozen=True, slots=True)
class Group:
    """A group as one server sees it. The server may be set up for it without taking part at present."""

    kind: GroupKind
    name: str  # a UUID that all members share
    is_online: bool  # the server has joined, and is in the majority. True if it cannot tell, like MySQL 5.7
    member: str = ""  # Galera's UUID for the server, which a restart may change
    galera: GaleraSettings | None = None  # only on MariaDB: the members of a MySQL cluster always agree on GTIDs


def read_group(server: Queries) -> Group | None:
    """Return the server's group, or None if it is not set up for one. Needs no privilege."""
    status = _read_galera_status(server)
    if "wsrep_gcomm_uuid" in status:
        return Group(
            GroupKind.GALERA,
            name=status.get("wsrep_cluster_state_uuid", ""),
            is_online=status.get("wsrep_cluster_status") == "Primary" and status.get("wsrep_ready") == "ON",
            member=status["wsrep_gcomm_uuid"],
            galera=_read_galera_settings(server) if server.dialect.is_mariadb else None,
        )
    if not server.dialect.is_mariadb and (name := read_variable(server, "group_replication_group_name")):
        return Group(GroupKind.GROUP_REPLICATION, name.lower(), _is_online(server))
    return None


def read_members(server: Queries, group: Group) -> tuple[Address, ...]:
    """Return the addresses that the members report for clients, the server's own included.

    Group Replication shows them only with SELECT on performance_schema, and none once it has been stopped.
    """
    if group.kind is GroupKind.GALERA:
        listed = _read_galera_status(server).get("wsrep_incoming_addresses", "").split(",")
        return tuple(_addresses(listed, int(server.required_value("SELECT @@GLOBAL.port"))))
    try:
        rows = server.query(
            "SELECT MEMBER_HOST, MEMBER_PORT FROM performance_schema.replication_group_members "
            "WHERE MEMBER_STATE <> 'OFFLINE' ORDER BY MEMBER_HOST, MEMBER_PORT"
        )
    except QueryError, Refused:
        return ()
    return tuple(Address(host, int(port)) for host, port in rows if host and port)


def _read_galera_status(server: Queries) -> Mapping[str, str]:
    # LIKE, because the server may be a Kingbus node of an earlier release. A node has its source's variables, so those
    # would not tell.
    try:
        return read_status_like(server, "wsrep%")
    except QueryError as error:
        if error.code in _UNKNOWN_STATEMENT:
            return {}
        raise


def _read_galera_settings(server: Queries) -> GaleraSettings:
    mode, cluster_domain, own_domain, logs_others = server.query(
        "SELECT @@GLOBAL.wsrep_gtid_mode, @@GLOBAL.wsrep_gtid_domain_id, @@GLOBAL.gtid_domain_id, "
        "@@GLOBAL.log_slave_updates"
    )[0]
    return GaleraSettings(mode == "1", int(cluster_domain or 0), int(own_domain or 0), logs_others == "1")


def _is_online(server: Queries) -> bool:
    """Call a function that works only on an online member in the majority. The members' table needs a privilege."""
    try:
        server.query("SELECT group_replication_get_communication_protocol()")
    except (QueryError, Refused) as error:
        return error.code != _ER_CANT_INITIALIZE_UDF
    return True


def _addresses(listed: Iterable[str], own_port: int) -> Iterator[Address]:
    """Parse wsrep_incoming_addresses. An arbitrator is listed as '', and some members as AUTO or with port 0."""
    for text in listed:
        with contextlib.suppress(ValueError):
            if (address := Address.parse(text, own_port)).host != "AUTO":
                yield Address(address.host, address.port or own_port)
