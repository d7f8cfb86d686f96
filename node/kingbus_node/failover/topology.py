"""The topology: the source and the candidates, as known from polls and the cluster metadata, and access to them."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import replace
from typing import Final

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.config.schema import Config, SourceSettings
from kingbus_node.failover.monitor import LastPoll, ServerMonitor
from kingbus_node.failover.nodes import serving_nodes
from kingbus_node.failover.protection import (
    Candidate,
    candidate_problems,
    is_repointing,
    is_this_cluster,
    why_no_failover,
)
from kingbus_node.failover.restarts import boot_changes
from kingbus_node.failover.server.base import ManagedServer
from kingbus_node.failover.server.connect import connect_admin
from kingbus_node.failover.server.status import FILTERED, Receiver, ServerStatus, Upstream
from kingbus_node.failover.upstreams import borrowed, own_upstream, shared_upstream, upstream_changes, usable
from kingbus_node.ingest.manager import IngestManager
from kingbus_node.serve.filtered_replicas import find_filtered
from kingbus_node.source.metadata import source_identity, unlogged_gtids
from kingbus_node.source.settings import first_endpoint, managed_settings
from kingbus_node.source.status import SourceState
from kingbus_node.store.metadata import Changes, KnownSource, Metadata, Promotion
from kingbus_node.store.readable import ReadableLog
from kingbus_node.store.state import LogState
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected, Rejection

_POLL_INTERVAL: Final = 0.005
_POLL_WAIT: Final = 3.0
_SAMPLE_INTERVAL: Final = 2.0
_MAX_LAG: Final = 10.0
_REPOINT_WAIT: Final = 20.0
_REPOINT_POLL_INTERVAL: Final = 0.1


class Topology:
    """The managed servers. `polling` and `sample_gtids` are for a single thread; everything else is thread-safe."""

    def __init__(
        self,
        config: Config,
        log: ReadableLog,
        cluster: Cluster,
        ingest: IngestManager,
        filtered_users: Callable[[], Collection[str]],
    ) -> None:
        self.config = config
        self._log = log
        self._cluster = cluster
        self._ingest = ingest
        self._filtered_users = filtered_users
        self._monitor: ServerMonitor | None = None
        self._samples: tuple[tuple[float, ExecutedSet], ...] = ()  # replaced, never mutated: other threads read it
        self._record_lock = threading.Lock()
        self.repoint_lock = threading.Lock()  # held while a replica is pointed at the cluster
        self.repoint_failures: dict[Address, str] = {}  # why a replica that is still stranded could not be repointed
        self.hung_at: dict[Address, float] = {}  # when each address last kept a replica from stopping
        self._changed_at: dict[Address, float] = {}  # when each server was last changed

    @property
    def state(self) -> LogState:
        return self._log.state

    @property
    def metadata(self) -> Metadata:
        return self._log.state.metadata

    @property
    def is_managed(self) -> bool:
        """Whether Kingbus may fence and promote servers."""
        return self.config.source.failover.mode != "off"

    @property
    def is_polled(self) -> bool:
        return self.is_managed or self.config.source.failover.admin_user_file is not None

    @property
    def polls(self) -> Mapping[Address, LastPoll]:
        """The last poll of each server; empty while this node is not polling."""
        monitor = self._monitor
        return {} if monitor is None else monitor.polls

    @contextlib.contextmanager
    def polling(self) -> Iterator[SourceSettings]:
        """Poll the servers for the duration of the block, and yield the settings in use. Raises ConfigError."""
        settings = self.settings()
        monitor = ServerMonitor(settings, self.metadata.cluster_uuid, self.may_change)
        try:
            self._monitor = monitor
            yield settings
        finally:
            self._monitor = None
            monitor.close()

    def source(self) -> Address:
        return first_endpoint(self.config, self.metadata)

    def settings(self) -> SourceSettings:
        return managed_settings(self.config, self.metadata)

    def connect(self, endpoint: Address) -> ManagedServer:
        """Open an admin connection that is used only for queries."""
        return connect_admin(endpoint, self.settings(), self.metadata.cluster_uuid)

    @contextlib.contextmanager
    def connect_for_changes(self, endpoint: Address) -> Iterator[ManagedServer]:
        """Open an admin connection for changes, and mark that server's last poll as stale afterwards. Polls of other
        servers stay valid, because a server that cannot be changed is retried continuously.
        """
        try:
            with self.connect(endpoint) as server:
                yield server
        finally:
            self._changed_at[endpoint] = time.monotonic()

    def _is_stale(self, endpoint: Address, poll: LastPoll) -> bool:
        return poll.at < self._changed_at.get(endpoint, 0.0)

    def require_gtids(self) -> None:
        """Raise CommandRejected if servers cannot be compared with the log."""
        if why := why_no_failover(self.state):
            raise CommandRejected(why)

    def resolve(self, name: str) -> Address:
        """Return the address of the managed server with this name. Raises CommandRejected if there is none."""
        try:
            endpoint = Address.parse(name)
        except ValueError as error:
            raise CommandRejected(f"{name}: {error}", Rejection.INVALID) from error
        servers = self.settings().servers
        if endpoint not in servers:
            names = ", ".join(map(str, servers))
            raise CommandRejected(
                f"{endpoint} is not one of the managed servers ({names}): add it to source.failover.candidates",
                Rejection.NOT_FOUND,
            )
        return endpoint

    def status(self, endpoint: Address) -> ServerStatus | None:
        """Return a server's status, if it has been polled recently and since it was last changed."""
        poll = self.polls.get(endpoint)
        return None if poll is None or self._is_stale(endpoint, poll) else poll.current

    def errant_gtids(self, status: ServerStatus) -> str:
        """Return the server's errant transactions: those that are not in the log, as text."""
        state = self.state
        return "" if state.executed is None else status.errant_gtids(state.executed, unlogged_gtids(state))

    def is_acknowledging(self, source: Address) -> bool:
        status = self._ingest.status()
        return status.state is SourceState.CONNECTED and status.endpoint == source and status.semi_sync

    def may_change(self, endpoint: Address, status: ServerStatus) -> bool:
        """Return whether Kingbus may change a server. One that is listed by mistake may belong to another topology."""
        return self.is_managed and (endpoint == self.source() or self.is_this_cluster(status.upstream))

    def is_this_cluster(self, upstream: Upstream | None) -> bool:
        """Return whether a replica has connected to its source, and that source is this cluster."""
        if upstream is None or not (upstream.uuid or upstream.server_id):
            return False
        return is_this_cluster(upstream, self.state, self.config.serve.server_id)

    def was_source(self, endpoint: Address, status: ServerStatus) -> bool:
        """Return whether this server was once the source. Another server at the same address does not count."""
        return (status.identity, str(endpoint)) in self.metadata.known_sources.values()

    def why_filtered(self, endpoint: Address, status: ServerStatus) -> str | None:
        """Return the refusal for a server that is a filtered replica, or None."""
        upstream, own_id = status.upstream, self.config.serve.server_id
        users = [upstream.user] if upstream is not None and is_this_cluster(upstream, self.state, own_id) else []
        found = find_filtered(self.metadata, status.identity, users, self._filtered_users())
        return None if found is None else found.describe(f"Run `kingbus source rejoin {endpoint} --rebuild`")

    def record_startup(self, leader_term: LeaderTerm, endpoint: Address, status: ServerStatus) -> None:
        """Record whether a server starts fenced. Call it before changing the access mode, which hides it on MariaDB."""
        with self._record_lock:
            known = set(self.metadata.starts_fenced)
            if status.starts_fenced not in (None, str(endpoint) in known):
                self.record(leader_term, Metadata.starts_fenced.to(sorted(known ^ {str(endpoint)})))
            if changes := boot_changes(endpoint, status, self.metadata):
                self.record(leader_term, changes)

    def warnings(self) -> list[str]:
        return [
            f"{endpoint} takes no setting from an option file. If it runs with --no-defaults, it will be writable "
            "after a crash: restart it without that option"
            for endpoint, poll in self.polls.items()
            if poll.current is not None and poll.current.unproven_boot is not None
        ]

    def is_detached(self, status: ServerStatus) -> bool:
        return status.upstream is None or bool(self.errant_gtids(status))

    def needs_fencing(self, endpoint: Address, status: ServerStatus) -> bool:
        """Return whether a server is an old source that has not become a consistent replica."""
        return self.is_detached(status) and self.was_source(endpoint, status)

    def replicates_here(self, status: ServerStatus) -> bool:
        return status.upstream is not None and self.is_this_cluster(status.upstream) and not status.upstream.problem

    def nodes(self) -> dict[Address, bool]:
        """Return the nodes' addresses for replicas, and whether each node is up."""
        return serving_nodes(self._cluster, self.config.raft.isolation)

    def points_here(self, endpoint: Address, upstream: Upstream) -> bool:
        """Return whether a replica is configured for this cluster. One that has not connected since it was restarted or
        repointed does not know its source, so its address decides.
        """
        if upstream.uuid or upstream.server_id:
            return self.is_this_cluster(upstream)
        own = own_upstream(self.metadata, endpoint)
        return upstream.address in self.nodes() or (own is not None and own.address == upstream.address)

    def is_stranded(self, endpoint: Address, status: ServerStatus) -> bool:
        """Return whether a replica of this cluster should be receiving its log, but has no working node."""
        upstream = status.upstream
        if upstream is None or upstream.channels > 1 or not self.is_managed or endpoint == self.source():
            return False
        if is_repointing(endpoint, self.state):
            return is_this_cluster(upstream, self.state, self.config.serve.server_id)  # or not known yet
        # A replica takes a minute (replica_net_timeout) to notice a node that hangs or has lost power.
        is_unaware = upstream.receiver is Receiver.CONNECTED and self.nodes().get(upstream.address) is False
        return (upstream.receiver is Receiver.SEARCHING or is_unaware) and self.points_here(endpoint, upstream)

    def working_upstreams(self) -> dict[Address, Upstream]:
        """Return the settings of the servers that are receiving the log."""
        return {
            endpoint: status.upstream
            for endpoint in self.polls
            if (status := self.status(endpoint)) is not None
            and status.upstream is not None
            and status.upstream.receiver is Receiver.CONNECTED
            and self.replicates_here(status)
        }

    def record_upstreams(self, leader_term: LeaderTerm, found: Mapping[Address, Upstream]) -> None:
        """Record how these servers reach this cluster, so that they can rejoin after losing their settings."""
        filtered = self._filtered_users()
        full = {endpoint: upstream for endpoint, upstream in found.items() if upstream.user not in filtered}
        with self._record_lock:
            self.record(leader_term, upstream_changes(self.metadata, full, self.settings().servers))

    def server_ids_with(self, status: ServerStatus) -> Changes:
        """Return the metadata change that adds the source to the known sources. `status` is a poll of the source."""
        found = KnownSource(status.identity, str(self.source()))
        return Metadata.known_sources.to({**self.metadata.known_sources, status.server_id: found})

    def upstream_for(self, endpoint: Address, status: ServerStatus) -> Upstream | None:
        """Return the settings that make a server a replica of this cluster: those that it has, else those that it had,
        else another server's. Those whose user has a table filter by now do not count. None if there are no others.
        """
        filtered = self._filtered_users()
        current = status.upstream
        if current is not None and current.user not in filtered and self.points_here(endpoint, current):
            return replace(current, options={})
        upstream = own_upstream(self.metadata, endpoint)
        if upstream is None or upstream.user in filtered:
            polled = (poll.current.upstream for poll in self.polls.values() if poll.current is not None)
            others = (shared_upstream(self.metadata), *filter(self.is_this_cluster, polled))
            upstream = next((borrowed(other) for other in others if other and other.user not in filtered), None)
        return None if upstream is None else usable(upstream, has_list=status.has_list)

    def candidates(self) -> list[Candidate]:
        polls, source, state = self.polls, self.source(), self.state
        old = self.gtids_before(time.monotonic() - _MAX_LAG)
        found = []
        identities = [poll.status.identity for poll in polls.values() if poll.status is not None]
        for endpoint, poll in polls.items():
            if endpoint != source:
                reasons = list(candidate_problems(endpoint, poll, state, old, self.config.serve.server_id))
                if poll.current is not None and self._is_stale(endpoint, poll):
                    reasons = ["has not been polled since it was last changed: try again"]
                if poll.status is not None and (filtered := self.why_filtered(endpoint, poll.status)):
                    reasons.insert(0, filtered)
                same = poll.status is not None and identities.count(poll.status.identity) > 1
                if same or (poll.status is not None and poll.status.identity == source_identity(state)):
                    reasons.insert(0, "has the same server_uuid or server_id as another server: was its disk copied?")
                access_mode = None if poll.current is None else poll.current.access_mode.value
                found.append(Candidate(str(endpoint), not reasons, reasons, access_mode))
        return found

    def await_polls(self) -> None:
        """Wait for polls from which a candidate can be chosen, and for the repointing of the only ones that could."""
        deadline = time.monotonic() + _REPOINT_WAIT
        self._await_fresh_polls()
        while time.monotonic() < deadline and self.awaits_repointing():
            time.sleep(_REPOINT_POLL_INTERVAL)
            self._await_fresh_polls()

    def awaits_repointing(self) -> bool:
        """Return whether no candidate can be promoted now, but one is about to be repointed."""
        stranded = (
            self.is_stranded(endpoint, status) and not self.why_filtered(endpoint, status)
            for endpoint, poll in self.polls.items()
            if endpoint not in self.repoint_failures and (status := poll.current) is not None
        )
        return any(stranded) and not any(candidate.able for candidate in self.candidates())

    def _await_fresh_polls(self) -> None:
        """Wait a few seconds at most until every reachable server has been polled since it was last changed."""
        deadline = time.monotonic() + _POLL_WAIT
        while time.monotonic() < deadline:
            polls = self.polls.items()  # briefly empty while polling starts with new settings
            if polls and all(
                poll.failed or (poll.status is not None and not self._is_stale(at, poll)) for at, poll in polls
            ):
                return
            time.sleep(_POLL_INTERVAL)

    def protected_with(self, server: Address) -> Changes:
        return Metadata.protected.to([*dict.fromkeys([*self.metadata.protected, str(server)])])

    def is_protected(self) -> bool:
        return str(self.source()) in self.metadata.protected

    def possible_loss(self, source: Address) -> str | None:
        """Describe what replacing this source now could lose; None if all commits that clients saw are safe."""
        status = self.polls.get(source, LastPoll()).current
        if status is not None and status.is_filtered:
            return f"{source} {FILTERED}: the filtered writes are on no other server"
        if status is not None or self.is_protected():
            return None  # it is up and will be made read-only first, or all its visible commits are in the log
        return self.describe_loss(source)

    def describe_loss(self, source: Address) -> str:
        log_gtids = self.state.executed
        return (
            f"{source} is unreachable and was not protected when it was last seen: transactions that it committed "
            f"after {log_gtids or 'its start'} may be lost permanently"
        )

    def sample_gtids(self) -> None:
        """Sample the log's executed GTIDs for `gtids_before`. Call this regularly, from one thread."""
        now, executed, samples = time.monotonic(), self.state.executed, self._samples
        if executed is not None and (not samples or now - samples[-1][0] >= _SAMPLE_INTERVAL):
            samples = (*samples, (now, executed.copy()))
        while len(samples) > 1 and now - samples[1][0] > _MAX_LAG:
            samples = samples[1:]
        self._samples = samples

    def gtids_before(self, timestamp: float) -> ExecutedSet | None:
        """Return the log's GTIDs shortly before a `time.monotonic` value; None if there is no such sample."""
        return next((executed for at, executed in reversed(self._samples) if at < timestamp), None)

    def deadline(self) -> float:
        """Return the deadline for changes of access mode: the earliest time at which a new leader could make any."""
        return self._cluster.contact + self.config.raft.election_timeout

    def record(self, leader_term: LeaderTerm, values: Changes, finished: Promotion | None = None) -> None:
        """Update the cluster metadata and wait for the commit. If `finished` is the current promotion, also end it."""

        def change(metadata: Metadata) -> Changes:
            return values | (Metadata.promotion.to(None) if finished and metadata.promotion == finished else {})

        self._ingest.metadata.commit(leader_term, change, "the state of the source")
