"""The codes of the problems that the status reports."""

from enum import StrEnum, auto


class ProblemCode(StrEnum):
    """The kind of a status problem. Programs depend on the values, so add codes, but rename none.

    ``make docs`` copies each code's docstring into the reference of the admin API.
    """

    # The cluster

    NO_QUORUM = auto()
    """A node has no contact with a majority of the voters."""
    NO_LEADER = auto()
    """A node has quorum contact, but knows of no leader."""
    AWAITING_VOTERS = auto()
    """A new cluster does not replicate until it has the expected number of voters."""
    TWO_VOTERS = auto()
    """The cluster has two voters, so the loss of either stops it."""
    MEMBER_UNREACHABLE = auto()
    """The leader is not connected to a member."""
    MEMBER_SLOW = auto()
    """A member's disk or CPU makes it much slower than the others."""
    LEADER_NOT_RESPONDING = auto()
    """The leader did not send its status."""
    LEADER_REFUSES_TOKEN = auto()
    """The leader does not accept the token of the request."""
    LEADER_CHANGED = auto()
    """The leadership moved while the status was collected."""
    FAILOVER_SETTINGS_DIFFER = auto()
    """The nodes have had different `source.failover` settings for several minutes."""

    # One node

    NOT_SERVING = auto()
    """A node is not ready to serve replicas."""
    COPYING_LOG = auto()
    """A node is copying the log from another one."""
    NODE_BLOCKED = auto()
    """A node cannot answer requests, probably because its disk hangs."""
    VOLUME_NOT_ENCRYPTED = auto()
    """The source encrypts its binlog, and a node lacks `storage.encrypted_volume`."""
    DISK_FULL = auto()
    """A node's disk is full or nearly full."""
    CANNOT_LEAD = auto()
    """A node cannot become leader, for another reason than a full disk."""
    CORRUPT_SEGMENTS = auto()
    """A node has corrupt segments that it cannot repair."""
    USERS_FILE_INVALID = auto()
    """A node cannot use its `serve.users_file`."""
    CONFIG_NOT_IN_EFFECT = auto()
    """A node cannot use its changed configuration file."""
    CERTIFICATE_EXPIRING = auto()
    """A node's TLS certificate expires within 14 days, or has expired."""

    # Replication from the source

    REPLICATION_STOPPED = auto()
    """An administrator has stopped replication from the source."""
    REPLICATION_OUT_OF_SPACE = auto()
    """Replication has paused, because the disk of the leader or of too many followers is full."""
    REPLICATION_IN_DOUBT = auto()
    """The leader is connected to the source, but may no longer receive its transactions."""
    REPLICATION_LAGGING = auto()
    """The cluster is more than a minute behind the source."""
    SOURCE_CONNECTING = auto()
    """The source has not answered the leader's first attempt to connect yet."""
    SOURCE_UNREACHABLE = auto()
    """The leader cannot reach the source."""
    SOURCE_REFUSED = auto()
    """The source refuses the leader, or the leader refuses the source."""
    SOURCE_RESTARTING = auto()
    """The source keeps restarting."""
    SOURCE_RETENTION_SHORT = auto()
    """The source purges its binlogs so soon that a short outage would leave a gap."""
    SERVER_BINLOGS_NOT_PURGED = auto()
    """The binlogs of the source or of another managed server grow, because their purge is held back or refused."""
    OLD_SOURCE_HAS_COMMITS = auto()
    """The source from which a standby has taken over has commits that the cluster lacks."""
    CLOCK_SKEW = auto()
    """The clocks of the leader and of the source are more than a minute apart."""

    # Commits on the source

    COMMITS_WAIT_FOR_QUORUM = auto()
    """Failover is on, so commits hang while no majority of the nodes runs."""
    COMMITS_WAIT_FOR_ACKNOWLEDGEMENT = auto()
    """Commits are waiting for a semi-sync acknowledgement."""
    COMMITS_WAIT_FOR_DISK = auto()
    """Commits are waiting for the source's disk."""
    COMMITS_WAIT_FOR_LOCK = auto()
    """Commits are waiting for a global read lock."""
    COMMITS_WAIT_FOR_TRANSACTION = auto()
    """Writes are waiting for a row or table lock."""
    COMMITS_WAIT_IN_SERVER = auto()
    """Commits are waiting inside the source, with no sign of a disk fault."""
    LOGINS_BLOCKED = auto()
    """Waiting commits may be blocking logins to the source."""
    TOO_FEW_ACKNOWLEDGERS = auto()
    """Kingbus leaves acknowledgements to other semi-sync replicas, and too few of them are connected."""
    SEMI_SYNC_OFF = auto()
    """The source does not wait for acknowledgements, although the cluster is set up for semi-sync."""

    # Failover, and the managed servers other than the source

    ACCOUNTS_LOST = auto()
    """A managed server's grant tables have lost the nodes' accounts, or the source refuses the admin account."""
    PROTECTION_UNKNOWN = auto()
    """The leader has not polled the managed servers yet."""
    SOURCE_UNPROTECTED = auto()
    """A failover could lose commits now, or no candidate can be promoted."""
    NO_AUTOMATIC_FAILOVER = auto()
    """Failover is automatic, but only manual-only candidates can be promoted."""
    SERVER_NOT_POLLED = auto()
    """A managed server has not been polled yet."""
    SERVER_DOWN = auto()
    """A managed server does not answer."""
    SERVER_REFUSED = auto()
    """A managed server refuses the leader's poll."""
    SERVER_REJOIN_UNFINISHED = auto()
    """The automatic rejoin of a former source is waiting or running, has failed, or was refused."""
    SERVER_ERRANT = auto()
    """A managed server has errant transactions."""
    COMMITS_UNDONE = auto()
    """A rewind has undone commits that clients may have seen succeed, and nobody has applied or dismissed them."""
    SERVER_DETACHED = auto()
    """A managed server is not a replica."""
    SERVER_CANNOT_REJOIN = auto()
    """A managed server is not a replica, and cannot become one as it is."""
    SERVER_TAKES_NO_READS = auto()
    """A server that is listed for reads only takes none."""
    CANDIDATE_NOT_PROMOTABLE = auto()
    """A candidate cannot be promoted, but another one can."""
    COMPARISON_FAILS = auto()
    """The leader cannot compare a server with the source. It is still promoted, or takes reads, as before."""
    CANDIDATE_LAGGING = auto()
    """A candidate is so far behind that a failover to it would be slow."""

    # The archive, and the replicas

    ARCHIVE_FAILING = auto()
    """The leader cannot write to the archive."""
    ARCHIVE_UNREADABLE = auto()
    """A node cannot read all of the archive."""
    ARCHIVE_LAGGING = auto()
    """The archive is more than ten minutes behind."""
    ARCHIVE_GAP = auto()
    """The archive has a gap, past which a restore cannot replay."""
    ARCHIVE_FOREIGN = auto()
    """A new cluster has found another cluster's archive."""
    AWAITING_SOURCE = auto()
    """The cluster continues another cluster's archive, and has no source yet."""
    REPLICA_LOSING_BINLOGS = auto()
    """A disconnected replica or CDC tool needs binlogs that are about to be purged."""
    REPLICA_REFUSED = auto()
    """A replica's request for binlogs was refused within the last day."""
