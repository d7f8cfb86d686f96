"""A node's cluster options."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from kingbus_node.cluster.journal import DEFAULT_MIN_FREE
from kingbus_node.config.schema import RaftSettings
from kingbus_node.raft.errors import RaftError
from kingbus_node.util.addresses import Address


class PeerTlsError(RaftError):
    """A file of raft.tls is unusable. The message names the file, and never shows its contents."""


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """The PEM files for mutual TLS between nodes. They are reloaded when they change."""

    ca: Path
    cert: Path
    key: Path


@dataclass(frozen=True, slots=True)
class ClusterOptions:
    """The options of `Cluster`.

    :param listen: the address to accept peers on; port 0 picks a free one. None: the node accepts no peers, and
        bootstraps a single-node cluster by itself
    :param address: the advertised ``host:port``, which identifies the node in Raft; empty for the bound address
    :param priority: leadership moves to the healthy voter with the highest; a witness has a negative one
    :param election_timeout: the minimum in seconds; it grows with the measured round trip
    :param info: short, non-secret values to send to peers, such as the address of the admin API
    :param min_free_bytes: with less free space, a node avoids being leader and stops taking entries from the source
    :param append_bytes: the maximum size of one message, unless a single entry is larger
    :param window_bytes: the maximum in flight to one follower: see ``raft.settings``
    :param max_in_flight: the uncommitted bytes beyond which `propose` blocks
    :param copy_rate: the bytes per second at which segments are sent to a copying node; 0 means unlimited
    :param copy_behind: a node with an empty log copies segments if the leader has committed at least this many entries
    :param own_cluster: the cluster id that the operator has assigned: see ``raft.expected_cluster``
    :param slow_sync: the seconds after which a leader with an unfinished sync transfers its leadership
    """

    listen: Address | None = None
    address: str = ""
    priority: int = 0
    election_timeout: float = 1.0
    tls: TlsFiles | None = None
    info: Mapping[str, str] = field(default_factory=dict)
    min_free_bytes: int = DEFAULT_MIN_FREE
    append_bytes: int = 1 << 20
    window_bytes: int = 32 << 20
    max_in_flight: int = 64 << 20
    slow_sync: float = 5.0
    copy_rate: int = 200 << 20
    copy_behind: int = 1000
    own_cluster: str | None = None

    @classmethod
    def of(
        cls,
        raft: RaftSettings,
        *,
        info: Mapping[str, str] | None = None,
        min_free_bytes: int = DEFAULT_MIN_FREE,
        own_cluster: str | None = None,
    ) -> ClusterOptions:
        """Build the options from the ``raft`` section of a node's configuration."""
        tls = raft.tls
        files = TlsFiles(tls.ca, tls.cert, tls.key) if tls.ca and tls.cert and tls.key else None
        advertise = raft.advertise or (raft.listen if raft.listen is not None and raft.listen.port else None)
        return cls(
            listen=raft.listen,
            address="" if advertise is None else str(advertise),
            priority=raft.priority,
            election_timeout=raft.election_timeout,
            tls=files,
            info=info or {},
            min_free_bytes=min_free_bytes,
            copy_rate=raft.copy_rate,
            own_cluster=own_cluster,
        )
