"""Access to the managed servers: observing them, connecting to them, and recording what is known about them."""

import contextlib
import logging
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import replace
from functools import partial
from types import MappingProxyType
from typing import Final

from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.config.live import LiveConfig
from kingbus_node.config.loader import ConfigError
from kingbus_node.config.schema import Config, SourceSettings
from kingbus_node.dbserver.errors import Refused, ServerError
from kingbus_node.dbserver.managed.base import ManagedServer
from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.dbserver.managed.upstream import Upstream
from kingbus_node.failover.comparison_decisions import Need, due_comparisons
from kingbus_node.failover.nodes import down_after, node_addresses
from kingbus_node.failover.observation import Observation, is_foreign, looks_errant, may_change
from kingbus_node.failover.outage import HostSilence, Outage
from kingbus_node.failover.polling.connections import Connections
from kingbus_node.failover.polling.external_poll import ExternalPoll
from kingbus_node.failover.polling.monitor import LastPoll, ServerMonitor, unapplied_gtids
from kingbus_node.failover.polling.unused_domains import DomainFinder
from kingbus_node.failover.proof import ComparisonAttempt
from kingbus_node.failover.restarts import boot_changes
from kingbus_node.failover.state import is_primary
from kingbus_node.failover.upstreams import upstream_changes
from kingbus_node.ingest.manager import IngestManager
from kingbus_node.raft.errors import ConsensusError
from kingbus_node.source.metadata import source_identity
from kingbus_node.source.settings import effective_settings, first_endpoint, is_standby, managed_settings
from kingbus_node.store.log import Log
from kingbus_node.store.metadata import Changes, KnownSource, Metadata, Promotion, Writable
from kingbus_node.store.state import LogState
from kingbus_node.util import runtime
from kingbus_node.util.addresses import Address, PinnedAddress
from kingbus_node.util.errors import CommandRejected, Rejection
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest
from kingbus_node.util.waiting import wait_until

logger = logging.getLogger(__name__)

_POLL_INTERVAL: Final = 0.005
_POLL_WAIT: Final = 3.0
_COMMIT_TIMEOUT: Final = 10.0
_BARRIER_TIMEOUT: Final = 2.0
_ROUND_WAIT: Final = 5.0
_MAX_HEAD_START: Final = 5.0
_REPOINT_WAIT: Final = 20.0
_COMPARISON_WAIT: Final = 15.0
_REPOINT_POLL_INTERVAL: Final = 0.1


class Topology:
    """The managed servers. `polling` is for a single thread; everything else is thread-safe.

    Only this class writes its fields. Other code tells it what has happened: the ``note_`` and ``clear_`` methods
    change what this node remembers, and the ``record`` methods change the cluster metadata.
    """

    def __init__(
        self,
        live: LiveConfig,
        log: Log,
        cluster: Cluster,
        ingest: IngestManager,
        filtered_users: Callable[[], Collection[str]],
        stale_logins: Callable[[], dict[str, str]],
        connections: Connections,
    ) -> None:
        self._connections = connections
        self._domains = DomainFinder(log)
        self._live = live
        self._log = log
        self._cluster = cluster
        self._ingest = ingest
        self._filtered_users = filtered_users
        self._stale_logins = stale_logins
        self._monitor: ServerMonitor | None = None
        self._monitor_lock = runtime.Lock()  # for changes of the monitor and of its servers
        self._round_config: Config | None = None  # as of the start of the controller's round; None without polling
        self._named = set(live.current.source.servers)  # by this node's file, since the node started
        self._repoint_locks: dict[Address, runtime.Lock] = {}
        self._repoint_failures: dict[Address, str] = {}  # see `Observation`
        self._outage: Outage | None = None
        self._host_silence: HostSilence | None = None
        self._crashed_at: dict[Address, float] = {}  # when the last crash of a source was noticed
        self._shutdown_at: dict[Address, float] = {}  # likewise
        self._behind_proxy: Address | None = None  # the source, if its crash cannot be seen
        self._external = ExternalPoll()
        self._comparisons: Mapping[Address, ComparisonAttempt] = {}
        self._hung_at: dict[Address, float] = {}  # when each address last kept a replica from stopping
        self._changed_at: dict[Address, float] = {}  # when each server was last changed
        live.subscribe(self._on_reload)

    @property
    def config(self) -> Config:
        """The configuration in effect, which a reload replaces. A decision uses that of its `Observation`."""
        return self._live.current

    @property
    def state(self) -> LogState:
        return self._log.state

    @property
    def metadata(self) -> Metadata:
        return self._log.state.metadata

    @property
    def connections(self) -> Connections:
        return self._connections

    @property
    def domains(self) -> DomainFinder:
        return self._domains

    @property
    def is_managed(self) -> bool:
        """Whether Kingbus may fence and promote servers."""
        return self.config.source.failover.mode != "off"

    @property
    def is_polled(self) -> bool:
        return self.is_managed or self.config.source.failover.admin_user_file is not None

    @property
    def is_standby(self) -> bool:
        return is_standby(self.config, self.metadata)

    def source(self) -> Address:
        return first_endpoint(self.config, self.metadata)

    def settings(self) -> SourceSettings:
        return managed_settings(self.config, self.metadata)

    def source_settings(self) -> SourceSettings:
        """Return the settings for a login to the source. A standby's own accounts must not be sent there."""
        return effective_settings(self.config, self.metadata) if self.is_standby else self.settings()

    def manages(self, endpoint: Address) -> bool:
        """Return whether a server is the source, or is named in this node's file."""
        return endpoint in self.settings().servers

    def resolve(self, name: str) -> Address:
        """Return the address of the managed server with this name. Raises CommandRejected if there is none."""
        try:
            endpoint = Address.parse(name)
        except ValueError as error:
            raise CommandRejected(name, Rejection.INVALID, cause=error) from error
        servers = self.settings().servers
        if endpoint not in servers:
            names = ", ".join(map(str, servers))
            raise CommandRejected(
                f"{endpoint} is not one of the managed servers ({names})",
                Rejection.NOT_FOUND,
                advice=Message("add it with ", suggest("candidates add", endpoint)),
            )
        return endpoint

    # Observing

    @contextlib.contextmanager
    def polling(self, leader_term: LeaderTerm, unreachable_for: float) -> Iterator[None]:
        """Poll the servers for the duration of the block. Raises ConfigError.

        `unreachable_for`: the seconds for which this node has missed the source already. They count towards its waits.
        """
        # The source may have come back unseen, so only about as much counts as an election can have cost.
        missed = {self.source(): min(unreachable_for, _MAX_HEAD_START)}
        is_comparable = partial(self._is_comparable, leader_term)
        with self._monitor_lock:
            self._monitor = monitor = ServerMonitor(
                self.settings(), self._log, self._may_change, is_comparable, self._connections, missed
            )
        try:
            yield
        finally:
            with self._monitor_lock:
                self._monitor = self._round_config = None
                monitor.close()

    def begin_round(self) -> bool:
        """Follow a change of the source or of its settings, and return whether to go on polling. Raises ConfigError."""
        self._round_config = self.config
        self._update_monitor()
        return self.is_polled

    def await_round(self) -> None:
        """Wait a few seconds at most until the controller no longer acts on an earlier configuration."""
        config = self.config
        wait_until(lambda: self._round_config in (None, config, self.config), _ROUND_WAIT, _POLL_INTERVAL)

    def _on_reload(self, config: Config) -> None:
        """Poll a new candidate at once, because the round may be a promotion that waits for a hopeless one."""
        self._named = self._named | set(config.source.servers)
        with contextlib.suppress(ConfigError):  # the source reader reports it
            self._update_monitor()

    def _update_monitor(self) -> None:
        with self._monitor_lock:
            if self._monitor is not None:
                settings = self.settings()
                self._monitor.update(settings)
                for retired in self._repoint_failures.copy().keys() - settings.servers:
                    self._repoint_failures.pop(retired, None)

    def _may_change(self, endpoint: Address, status: PolledServer) -> bool:
        return may_change(self.config, self._log.state, endpoint, status)  # `observe` would wait for the Raft thread

    def _is_comparable(self, leader_term: LeaderTerm, endpoint: Address, status: PolledServer) -> bool:
        """Return whether this node's log has all that a server, which was just polled, can have got from the cluster.

        A follower can serve a transaction before this node has applied its commit, or after another node has become
        the leader. Either would make a healthy replica look errant.
        """
        polled_at = runtime.monotonic()
        if endpoint == self.source() or not looks_errant(self._log.state, status):
            return True
        try:
            leader_term.barrier(polled_at + _BARRIER_TIMEOUT)
        except ConsensusError:
            return False
        return polled_at < self.deadline()

    def observe(self) -> Observation:
        """Return the last poll of each server, with the state of the log and the cluster after it."""
        monitor = self._monitor
        polls = {} if monitor is None else monitor.polls
        state = self._log.state
        # After the state: a poll from before a promotion must not be judged by the roles after it.
        changed_at = self._changed_at.copy()
        config = self.config
        members = self._cluster.members()
        source = first_endpoint(config, state.metadata)
        outage = self._outage
        silence = self._host_silence
        reader = self._ingest.status()
        return Observation(
            config=config,
            polls={
                at: replace(poll, outdated=True) if poll.at < changed_at.get(at, 0.0) else poll
                for at, poll in polls.items()
            },
            state=state,
            source=source,
            reader=reader,
            nodes=node_addresses(members, self._cluster.info_of, down_after(config, is_receiving=reader.is_receiving)),
            has_other_voter=any(member.votes and not member.leader for member in members),
            filtered_users=frozenset(self._filtered_users()),
            repoint_failures=self._repoint_failures.copy(),
            outage=outage if outage is not None and outage.source == source else None,
            stale_logins=self._stale_logins(),
            crashed_for=self._crashed_for(source, polls.get(source)),
            is_shut_down=self._is_shut_down(source, polls.get(source)),
            host_silence=silence if silence is not None and silence.source == source else None,
            is_behind_proxy=self._behind_proxy == source,
            external=self._external,
            comparisons=self._comparisons,
        )

    def _crashed_for(self, source: Address, poll: LastPoll | None) -> float | None:
        """Return the seconds since the source has crashed, unless it has answered a poll since then."""
        crashed_at = self._crashed_at.get(source)
        if crashed_at is None or poll is None or poll.at > crashed_at:
            return None
        return runtime.monotonic() - crashed_at

    def _is_shut_down(self, source: Address, poll: LastPoll | None) -> bool:
        shutdown_at = self._shutdown_at.get(source)
        return shutdown_at is not None and (poll is None or poll.status is None or poll.at < shutdown_at)

    def poll_now(self, endpoint: Address) -> None:
        if (monitor := self._monitor) is not None:
            monitor.poll_now(endpoint)

    def poll_briefly(self, endpoints: Collection[Address]) -> None:
        if (monitor := self._monitor) is not None:
            monitor.poll_briefly(endpoints)

    def identified_ip(self, server: Address) -> str | None:
        """Return the IP address at which the last poll found `server` to be the source with its history, or the target
        of a promotion. None if this leader does not know.
        """
        monitor = self._monitor
        poll = LastPoll() if monitor is None else monitor.polls.get(server, LastPoll())
        state = self._log.state
        status = poll.current
        if status is None or is_foreign(state, status):
            return None
        promotion = state.metadata.promotion
        is_target = promotion is not None and promotion.to == str(server)
        if is_target and status.upstream is not None and not looks_errant(state, status):
            return poll.ip  # polled as a replica, which may not have had the whole log yet
        has_history = state.metadata.settings.accept_missing or not poll.lost_gtids
        return poll.ip if has_history and status.identity.key == source_identity(state) else None

    def is_same_server(self, server: Address, ip: str) -> bool:
        """Log in at another `ip` of `server`, as a dual-stack host has, and return whether it has the identity and all
        transactions of the last poll.
        """
        known = self.observe().status(server)
        if known is None:
            return False
        try:
            with self.connect(PinnedAddress(server.host, server.port, ip)) as other:
                found = other.poll()
        except ServerError:
            return False
        return found.identity.key == known.identity.key and not unapplied_gtids(found, known.gtids.executed)

    def observe_again(
        self, leader_term: LeaderTerm, endpoint: Address, server: ManagedServer
    ) -> tuple[Observation, PolledServer]:
        """Poll a server now, over the connection that would change it. Return an observation with that poll, and the
        poll's result. A server that was just retired counts as not polled. Raises ServerError or ConsensusError.
        """
        started = runtime.monotonic()
        before = self._log.state
        log_gtids = before.executed
        status = server.poll()
        # A replica can have a transaction whose commit this node has not applied yet.
        leader_term.barrier(runtime.monotonic() + _COMMIT_TIMEOUT)
        seen = self.observe()
        poll = LastPoll(
            status,
            at=started,
            log_gtids=log_gtids,
            unused_domains=self._domains.find(status.gtids, before),
            earlier_xa=seen.poll(endpoint).earlier_xa,
            behaviour=seen.poll(endpoint).behaviour,
        )
        return seen.with_poll(endpoint, poll if self.manages(endpoint) else LastPoll()), status

    def observe_for_promotion(self) -> Observation:
        """Wait for polls from which a candidate can be chosen, and for the repointing of the only ones that could."""
        started = runtime.monotonic()
        while not _is_complete((seen := self.observe()).polls) and runtime.monotonic() - started < _POLL_WAIT:
            runtime.sleep(_POLL_INTERVAL)
        while seen.awaits_repointing() and runtime.monotonic() - started < _REPOINT_WAIT:
            runtime.sleep(_REPOINT_POLL_INTERVAL)
            seen = self.observe()
        return seen

    def observe_for_command(self) -> Observation:
        """Also wait a little for the comparisons that candidates still lack, as just after they were added."""

        def awaits_comparison(seen: Observation) -> bool:
            due = due_comparisons(seen, runtime.time())
            return any(one.need <= Need.NO_PROOF and not seen.attempt(one.server).failures for one in due)

        self.observe_for_promotion()
        wait_until(lambda: not awaits_comparison(self.observe()), _COMPARISON_WAIT, _REPOINT_POLL_INTERVAL)
        return self.observe_for_promotion()

    # Remembering what the polls do not show

    def note_crash(self, source: Address) -> None:
        """Remember that the source has just crashed, and poll it at once."""
        self._crashed_at = {source: runtime.monotonic()}
        self.poll_now(source)

    def note_shutdown(self, source: Address, seconds_ago: float = 0.0) -> None:
        """Remember that the source has begun to shut down, and poll it at once."""
        self._shutdown_at = {source: runtime.monotonic() - seconds_ago}
        self.poll_now(source)

    def seconds_since_shutdown(self, source: Address) -> float | None:
        """Return None unless this node knows of a shutdown, and has not watched the source since."""
        shutdown_at = self._shutdown_at.get(source)
        return None if shutdown_at is None else runtime.monotonic() - shutdown_at

    def note_running(self, source: Address, *, is_behind_proxy: bool) -> None:
        """Forget the last crash or shutdown, because this node watches the source again."""
        self._crashed_at = {}
        self._shutdown_at = {}
        self._behind_proxy = source if is_behind_proxy else None

    def note_host_silence(self, silence: HostSilence | None) -> None:
        """Remember for how long the source's host has sent no packet. None: it answers, or that is not known."""
        self._host_silence = silence

    def note_proxy(self, source: Address) -> None:
        """Remember that this node cannot watch the source, because it reaches it through a proxy."""
        self._behind_proxy = source

    def note_external(self, poll: ExternalPoll) -> None:
        """Remember the last poll of the source in ``source.standby``."""
        self._external = poll

    def note_comparison(self, endpoint: Address, attempt: ComparisonAttempt) -> None:
        """Remember how the leader's own comparison of a server is going."""
        self._comparisons = {**self._comparisons, endpoint: attempt}

    def note_outage(self, outage: Outage) -> None:
        """Remember the latest answers of the nodes and a candidate about a source that sends nothing."""
        self._outage = outage

    def clear_outage(self) -> None:
        """Forget those answers, because the source is back or has been replaced, or this node no longer leads."""
        self._outage = None

    def note_repoint_failure(self, endpoint: Address, reason: str) -> None:
        """Remember why a replica that has lost its node could not be pointed at another one yet."""
        self._repoint_failures[endpoint] = reason

    def clear_repoint_failure(self, endpoint: Address) -> None:
        """Forget why a replica could not be repointed, because it no longer needs that."""
        self._repoint_failures.pop(endpoint, None)

    def repoint_failure(self, endpoint: Address) -> str | None:
        """Return the reason that was last noted for a replica. It may be newer than the caller's `Observation`."""
        return self._repoint_failures.get(endpoint)

    def note_hung_address(self, address: Address) -> None:
        """Remember that a replica could not stop, because it was still connecting to this address of the cluster."""
        self._hung_at[address] = runtime.monotonic()

    def clear_hung_address(self, address: Address) -> None:
        """Forget that an address has hung, because a replica has connected to it."""
        self._hung_at.pop(address, None)

    @property
    def hung_at(self) -> Mapping[Address, float]:
        """A read-only view of when each address last kept a replica from stopping, as `time.monotonic`."""
        return MappingProxyType(self._hung_at)

    # Connecting

    def connect(self, endpoint: Address) -> ManagedServer:
        """Open an admin connection. Make changes over it only within `changing`."""
        if endpoint in self.config.source.standby.endpoints:
            raise Refused(f"{endpoint} is in source.standby.endpoints, so it does not get the admin account")
        return self._connections.as_admin(endpoint, self.settings(), self.metadata.cluster_uuid)

    @contextlib.contextmanager
    def changing(self, endpoint: Address) -> Iterator[None]:
        """Mark a server's last poll as outdated after the block. Polls of other servers stay valid, because a server
        that cannot be changed is retried continuously.
        """
        try:
            yield
        finally:
            self.outdate(endpoint)

    def outdate(self, endpoint: Address) -> None:
        self._changed_at[endpoint] = runtime.monotonic()
        self.poll_now(endpoint)

    @contextlib.contextmanager
    def connect_for_changes(self, endpoint: Address) -> Iterator[ManagedServer]:
        with self.changing(endpoint), self.connect(endpoint) as server:
            yield server

    def repoint_lock(self, endpoint: Address) -> runtime.Lock:
        """Return the lock that is held while a server is pointed at the cluster."""
        return self._repoint_locks.setdefault(endpoint, runtime.Lock())

    def deadline(self) -> float:
        """Return the deadline for changes of access mode: the earliest time at which a new leader could make any."""
        return self._cluster.contact + self.config.raft.election_timeout

    # Recording

    def record(
        self,
        leader_term: LeaderTerm,
        values: Changes | Callable[[Metadata], Changes],
        finished: Promotion | None = None,
    ) -> None:
        """Update the cluster metadata and wait for the commit. If `finished` is the current promotion, also end it.
        Give a function for a value that depends on the old one, which another thread may change.
        """

        def change(metadata: Metadata) -> Changes:
            ended = Metadata.promotion.to(None) if finished and metadata.promotion == finished else {}
            return (values(metadata) if callable(values) else values) | ended

        self._ingest.metadata.commit(leader_term, change, "the state of the source")

    def withdraw_route(self, leader_term: LeaderTerm, source: Address) -> None:
        """Route no applications to the source's address until a later poll has identified the source there."""

        def change(old: Metadata) -> Changes:
            if not is_primary(self.config, old, str(source)):
                return {}
            # After False, Kingbus makes the source writable again even if the switchover has changed its access mode.
            return Metadata.writable.to(
                False if old.writable and old.writable.closing else Writable("", away=str(source))
            )

        if change(self.metadata):
            logger.warning("the source is not at %s: no applications are routed there until it is back", source)
            self.outdate(source)
            self.record(leader_term, change)

    def record_startup(self, leader_term: LeaderTerm, endpoint: Address, status: PolledServer) -> None:
        """Record whether a server starts fenced. Call it before changing the access mode, which hides it on MariaDB."""

        def change(metadata: Metadata) -> Changes:
            changes = boot_changes(endpoint, status, metadata)
            known = set(metadata.starts_fenced)
            if status.starts_fenced not in (None, str(endpoint) in known):
                changes |= Metadata.starts_fenced.to(sorted(known ^ {str(endpoint)}))
            return changes

        if change(self.metadata):  # usually nothing changes, and recording waits for the whole log to commit
            self.record(leader_term, change)

    def record_upstreams(self, leader_term: LeaderTerm, found: Mapping[Address, Upstream]) -> None:
        """Record how these servers reach this cluster, so that they can rejoin after losing their settings."""
        filtered = self._filtered_users()
        servers = self.settings().servers
        self.record(leader_term, lambda metadata: upstream_changes(metadata, found, servers, filtered))

    def forget_retired(self, leader_term: LeaderTerm) -> None:
        """Delete what is recorded about the servers that were removed from this node's file. A server that the file
        has never named is not retired: the file may be older than the previous leader's.
        """
        retired = {str(server) for server in self._named.difference(self.settings().servers)}
        if self.metadata.difference(without_servers(self.metadata, retired)):
            self.record(leader_term, lambda metadata: without_servers(metadata, retired))


def _is_complete(polls: Mapping[Address, LastPoll]) -> bool:
    """Return whether every reachable server has been polled since it was last changed."""
    # There are no polls yet right after an election, or after failover was turned on.
    return bool(polls) and all(
        poll.failed or (poll.status is not None and not poll.outdated) for poll in polls.values()
    )


def with_protected(metadata: Metadata, server: Address) -> Changes:
    return Metadata.protected.to([*dict.fromkeys([*metadata.protected, str(server)])])


def without_servers(metadata: Metadata, names: Collection[str]) -> Changes:
    """Return the change that forgets how servers were set up, which may be different when they are added again.
    `Metadata.known_sources` and `Metadata.skipped` stay, because they are about the servers' data. So does
    `Metadata.starts_fenced`: a poll corrects it, but could not learn it again from a MariaDB that has not restarted.
    """
    changes: Changes = {}
    for key, listed in (
        (Metadata.protected, metadata.protected),
        (Metadata.repointing, metadata.repointing),
        (Metadata.next_sources, metadata.next_sources),
    ):
        changes |= key.to([name for name in listed if name not in names])
    for boots_key, boots in ((Metadata.boots, metadata.boots), (Metadata.exact_boots, metadata.exact_boots)):
        changes |= boots_key.to({name: boot for name, boot in boots.items() if name not in names})
    if metadata.proofs is not None:  # nobody watches a retired server for signs of a skipped row
        changes |= Metadata.proofs.to({name: one for name, one in metadata.proofs.items() if name not in names})
    return changes


def with_drained(metadata: Metadata, source: Address) -> Changes:
    return Metadata.drained.to([*dict.fromkeys([*metadata.drained, str(source)])])


def with_known_source(metadata: Metadata, source: Address, status: PolledServer) -> Changes:
    """Return the metadata change that adds the source, whose poll is `status`, to the known sources."""
    return Metadata.known_sources.to(
        {**metadata.known_sources, str(status.identity.server_id): KnownSource(status.identity.key, str(source))}
    )
