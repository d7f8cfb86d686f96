"""Forming a single-primary group of MySQL servers, and proving that it stayed whole."""

from __future__ import annotations

import uuid
from collections.abc import Sequence
from typing import Final

from bench.live.errors import BenchmarkError

from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Server
from kingbus_node.demo.waiting import wait_until

MEMBERS: Final = 3

_TIMEOUT_SECONDS: Final = 90


def form(members: Sequence[Server]) -> None:
    """Make running servers a group with MySQL's default settings. The first one becomes the primary."""
    ports = [ReservedPort() for _ in members]
    addresses = [f"127.0.0.1:{port.number}" for port in ports]
    name = uuid.uuid4()
    for member, address in zip(members, addresses, strict=True):
        settings = {
            "group_name": f"'{name}'",
            "local_address": f"'{address}'",
            "group_seeds": f"'{addresses[0]}'",
            "ip_allowlist": "'127.0.0.1/32'",
            "recovery_get_public_key": "ON",
            "bootstrap_group": "ON" if member is members[0] else "OFF",
        }
        member.sql(
            *(f"SET GLOBAL group_replication_{setting} = {value}" for setting, value in settings.items()),
            f"START GROUP_REPLICATION USER = '{REPLICATION_USER}', PASSWORD = '{REPLICATION_PASSWORD}'",
        )
    wait_until(
        lambda: _online(members[0]) == MEMBERS, _TIMEOUT_SECONDS, "all members to be online", found=members[-1].log_tail
    )


def verify(primary: Server) -> None:
    """Raise BenchmarkError if a member has left the group. A member does not come back within a measurement."""
    if (online := _online(primary)) != MEMBERS:
        raise BenchmarkError(f"only {online} of the group's {MEMBERS} members are online")


def _online(primary: Server) -> int:
    return len(primary.sql("SELECT 1 FROM performance_schema.replication_group_members WHERE member_state = 'ONLINE'"))
