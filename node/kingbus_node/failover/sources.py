"""The two kinds of source, as an `Observation` has them. Code that serves both asks these, and not which kind it is."""

from dataclasses import dataclass

from kingbus_node.dbserver.external_source import ExternalCluster, ExternalServer
from kingbus_node.failover.polling.applied_lag import AppliedLag
from kingbus_node.failover.polling.external_poll import ExternalPoll
from kingbus_node.failover.polling.monitor import LastPoll
from kingbus_node.source.status import SourceStatus
from kingbus_node.util.addresses import Address


@dataclass(frozen=True, slots=True)
class OwnSource:
    """One of the cluster's servers. The admin account polls it, and with failover may fence and replace it."""

    address: Address
    poll: LastPoll

    @property
    def is_overdue(self) -> bool:
        return self.poll.is_overdue

    @property
    def has_tables(self) -> bool:
        """Whether it answers, and a server can be compared with it."""
        return self.poll.current is not None

    @property
    def server_ids(self) -> list[str]:
        """Those with which its transactions are written; none unless it has just been polled."""
        status = None if self.poll.outdated else self.poll.current
        return [] if status is None else [str(status.identity.server_id)]

    def log_lag(self, *, is_protected: bool) -> AppliedLag | None:
        """Return how far the log is behind the commits that its clients have seen, or None if no poll tells."""
        if self.poll.status is None or self.poll.is_overdue:
            return None
        return AppliedLag(0.0, 0.0) if is_protected else self.poll.log_lag

    def endpoint(self, reader: SourceStatus) -> Address:  # noqa: ARG002
        """Return the address at which it answers now."""
        return self.address


@dataclass(frozen=True, slots=True)
class ExternalSource:
    """A standby's source: a server or a cluster that belongs to someone else. It is only read."""

    address: Address  # the first of its endpoints
    poll: ExternalPoll

    @property
    def is_overdue(self) -> bool:
        return self.poll.found is None

    @property
    def has_tables(self) -> bool:
        return isinstance(self.poll.found, ExternalServer)

    @property
    def server_ids(self) -> list[str]:
        found = self.poll.found
        if isinstance(found, ExternalCluster):
            return [*found.role.server_ids]
        return [] if found is None else [str(found.identity.server_id)]

    def log_lag(self, *, is_protected: bool) -> AppliedLag | None:  # noqa: ARG002
        return None if self.poll.found is None else self.poll.log_lag

    def endpoint(self, reader: SourceStatus) -> Address:
        return reader.endpoint


type Source = OwnSource | ExternalSource
