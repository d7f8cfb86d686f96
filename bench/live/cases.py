"""The set-ups that the benchmark compares."""

from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final

from kingbus_node.binlog.constants import Flavor


class Table(StrEnum):
    """A kind of measurement, printed as one table."""

    COMMITS = "commits"
    LAG = "lag"
    GTID_SET = "gtid-set"
    REGION = "region"
    PAUSES = "pauses"


class Event(StrEnum):
    """Something that happens to the leader in the table of pauses."""

    TRANSFER = "transfer"
    KILLED = "killed"
    SLOW_DISK = "slow-disk"
    STARVED = "starved"
    HUNG_DISK = "hung-disk"


@dataclass(frozen=True, slots=True)
class Setup:
    """A source and whatever replicates from it."""

    nodes: int = 0
    """Kingbus nodes. With 0, a real replica acknowledges commits, or the source itself serves the readers."""
    flavor: Flavor = Flavor.MYSQL
    tls: bool = False
    """Use TLS from the source to the leader, between nodes, and to readers."""
    sync_relay_log: bool = False
    """Make the real replica sync its relay log after every event."""
    uuids: int = 1
    """Server UUIDs in the source's executed GTID set."""
    floor: bool = False
    """Have the processes of `floor.py` acknowledge commits."""
    group_replication: bool = False
    """Make the source the primary of a group of three, without semi-sync."""
    applying_replica: bool = False
    """Add a replica that applies what it reads from a Kingbus follower, or from the source if there are no nodes."""
    further_replicas: int = 0
    """Add this many more such replicas, with small buffers and without syncs, so that they fit on one machine."""
    like_group_member: bool = False
    """Give all servers the release and options that Group Replication needs."""
    filters: int = 0
    """Spread the readers over this many users with different table filters, which all allow the benchmark's table."""
    gtids: bool = True
    """Run a MySQL source with gtid_mode = ON, and not OFF."""
    in_region: bool = False
    """Run in `region.py`, with rows of a chosen size. Kingbus has automatic failover and an archive there."""


@dataclass(frozen=True, slots=True)
class Case:
    """A set-up, its baseline, and the loads under which they are compared."""

    table: Table
    name: str
    subject: Setup
    baseline: Setup
    connections: tuple[int, ...]
    """One row is measured for each: the number of readers in the lag table, of sysbench clients in the others."""
    rate: int = 0
    """Commits per second to generate; 0 is unlimited."""
    row_bytes: int = 0
    """The size of an inserted row in the region."""


THREE_NODES: Final = "3-nodes"
ONE_NODE: Final = "1-node"
FLOOR: Final = "floor"
GROUP_REPLICATION: Final = "group-replication"
MANY_READERS: Final = "1000-readers"
FILTERS: Final = "filters"
LAG_RATE: Final = 500
SMALL_ROW: Final = 200

_CLIENTS: Final = (1, 8, 64)
_READERS: Final = (1, 16, 100)
_MARIADB: Final = Flavor.MARIADB

_REGION_REPLICA: Final = Setup(tls=True, applying_replica=True, like_group_member=True, in_region=True)
REGION_CLUSTER: Final = replace(_REGION_REPLICA, nodes=3)
_REGION_BASELINES: Final = {
    FLOOR: replace(_REGION_REPLICA, floor=True, tls=False),
    "semi-sync": _REGION_REPLICA,
    GROUP_REPLICATION: replace(_REGION_REPLICA, group_replication=True, applying_replica=False),
}

# Cases with the same baseline are adjacent, so that its servers start only once.
CASES: Final = (
    Case(Table.COMMITS, THREE_NODES, Setup(nodes=3), Setup(), _CLIENTS),
    Case(Table.COMMITS, ONE_NODE, Setup(nodes=1), Setup(), _CLIENTS),
    Case(Table.COMMITS, "5-nodes", Setup(nodes=5), Setup(), _CLIENTS),
    Case(Table.COMMITS, "tls", Setup(nodes=3, tls=True), Setup(), _CLIENTS),
    Case(Table.COMMITS, "sync-relay-log", Setup(sync_relay_log=True), Setup(), _CLIENTS),
    Case(Table.COMMITS, "mariadb", Setup(nodes=3, flavor=_MARIADB), Setup(flavor=_MARIADB), _CLIENTS),
    Case(Table.COMMITS, FLOOR, Setup(nodes=3), Setup(floor=True), _CLIENTS),
    Case(
        Table.COMMITS,
        GROUP_REPLICATION,
        Setup(nodes=3, applying_replica=True, like_group_member=True),
        Setup(group_replication=True, like_group_member=True),
        _CLIENTS,
    ),
    Case(Table.COMMITS, "no-gtids", Setup(nodes=3, gtids=False), Setup(nodes=3), _CLIENTS),
    Case(Table.LAG, ONE_NODE, Setup(nodes=1), Setup(), _READERS, LAG_RATE),
    Case(Table.LAG, MANY_READERS, Setup(nodes=1), Setup(), (1000,), 100),
    Case(Table.LAG, "tls", Setup(nodes=1, tls=True), Setup(tls=True), _READERS, LAG_RATE),
    Case(Table.LAG, "mariadb", Setup(nodes=1, flavor=_MARIADB), Setup(flavor=_MARIADB), _READERS, LAG_RATE),
    Case(Table.LAG, FILTERS, Setup(nodes=1, filters=5), Setup(nodes=1), (50,), LAG_RATE),
    Case(Table.GTID_SET, "5000-uuids", Setup(nodes=3, uuids=5000), Setup(nodes=3), (1,)),
    *(
        Case(Table.REGION, name, REGION_CLUSTER, baseline, clients, row_bytes=row_bytes)
        for clients, row_bytes in ((_CLIENTS, SMALL_ROW), ((8,), 20_000), ((1,), 100_000))
        for name, baseline in _REGION_BASELINES.items()
    ),
    *(Case(Table.PAUSES, event.value, REGION_CLUSTER, REGION_CLUSTER, (1,)) for event in Event),
)
