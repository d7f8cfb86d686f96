"""The arguments of ``kingbus source prepare``."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from kingbus_node.dbserver.dba.login import Login
from kingbus_node.util.addresses import Address


@dataclass(frozen=True, slots=True)
class PrepareRequest:
    """None means what the directory already has, or else the default."""

    source: Address
    candidates: Sequence[Address]
    mode: str | None = None
    rejoin: str | None = None
    user: str | None = None
    admin_user: str | None = None
    kubernetes: str | None = None  # the name of a BinlogCluster
    gtids: bool = False  # turn them on even if no failover needs them
    encrypted_volumes: bool = False  # the user's word about the nodes' disks
    members: Sequence[Address] = ()  # servers that another system may promote
    replicas: Sequence[Address] = ()  # further servers that turn GTIDs on with the source
    ignored_replicas: Sequence[str] = ()  # the IDs of readers that need not
    accepted_differences: Sequence[str] = ()  # to add to ``source.failover.accept_differences``
    directory: Path = Path()  # for the cluster's files, which need not exist yet
    logins: Mapping[Address, Login] = field(default_factory=dict)  # for servers that lack the source's accounts
    lists_candidates: bool = True  # false to leave source.failover in the files as it is
    replaces_data: bool = False  # the named candidates count as empty, because the caller will empty them
    awaits_restarts: bool = False  # also leave it so while a candidate lacks lines in my.cnf
    reads_only: bool = False  # list the named candidates as read replicas
    standby_of: Sequence[Address] = ()  # the external source of a standby, or the nodes of another cluster
    standby_defaults_file: Path | None = None  # the option file with the nodes' login there
    only_candidates: bool = False  # the cluster is a standby, so `source` is the external one, and is not opened
