"""The calls between the leader's core process and the process of a rewind (`util.control`), and their arguments."""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from kingbus_node.api.failover import RejoinCheck
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.failover.rejoin_decisions import RejoinDecision
from kingbus_node.store.entry import Json
from kingbus_node.util.addresses import Address


@dataclass(frozen=True, slots=True)
class RewindTask:
    """The settings that the process starts with."""

    server: Address
    source: Address
    admin: SourceSettings  # the admin account's files, and which servers may get its password
    tag: str  # for all its sessions; see `abandoned_sessions`
    server_id: int  # the cluster's, as replicas see it
    replicas: Mapping[str, int]  # see `ClusterView`
    filtered_users: frozenset[str]
    directory: Path  # for temporary files


class RewindRequests(Protocol):
    """The core process. It refuses every call but `finish` once the rewind must end."""

    def state(self) -> dict[str, Json]:
        """Return the `LogState`."""

    def keep(self, path: Path, gtids: str, transactions: int) -> str:
        """Keep a file of errant transactions durably, and return its ID."""

    def finish(self, failure: RejoinDecision | None) -> None: ...

    # `LeaderRequests` describes these.
    def check(self, identity: ServerIdentity) -> RejoinCheck: ...
    def rejoin(self, *, provisioning: bool) -> None: ...
    def locate(self, gtid: str) -> tuple[int, int] | None: ...
    def forget(self, replica: str) -> bool: ...
