"""One immutable observation of the managed servers and the log. Every failover decision is a pure function of one.

A server and the log cannot be read at the same instant, so each comparison uses the order that errs on the safe side.
A server is searched for errant transactions with a state of the log from after its poll (`Observation.state`), and for
lost ones with a state from before it (`LastPoll.log_gtids`). No delay between the reads can then accuse a server.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from kingbus_node.api.failover import Candidate
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.cluster.filtered_replicas import Doubt, find_doubt, find_filtered
from kingbus_node.config.schema import Config
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.errors import Cause
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.managed.requirements import FLUSH_AT_COMMIT, describe_leftover_channel
from kingbus_node.dbserver.managed.status import FILTERED, PolledServer
from kingbus_node.dbserver.managed.upstream import Receiver, Upstream
from kingbus_node.dbserver.parallel_safety import Hazard
from kingbus_node.failover.outage import HostSilence, Outage
from kingbus_node.failover.parallel_hazards import describe_unsafe_apply, unsafe_apply
from kingbus_node.failover.polling.external_poll import ExternalPoll
from kingbus_node.failover.polling.monitor import LastPoll
from kingbus_node.failover.proof import (
    ComparisonAttempt,
    Verdict,
    is_inherited,
    why_behaves_otherwise,
    why_behaviour_unstated,
    why_uncompared,
)
from kingbus_node.failover.protection import (
    Reason,
    against_options,
    candidate_problems,
    is_repointing,
    is_this_cluster,
    rebuild_command,
    why_marked,
    why_no_failover,
)
from kingbus_node.failover.restarts import recent_restarts
from kingbus_node.failover.sources import ExternalSource, OwnSource, Source
from kingbus_node.failover.upstreams import borrowed, own_upstream, shared_upstream, usable
from kingbus_node.source.metadata import source_identity
from kingbus_node.source.settings import first_endpoint, is_standby
from kingbus_node.source.status import SourceState, SourceStatus
from kingbus_node.store.metadata import Metadata
from kingbus_node.store.state import LogState
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest

UNDRAINED: Final = "has shut down without a drain"


@dataclass(frozen=True, slots=True)
class Observation:
    """The leader's knowledge at one moment. No method reads a clock, a server or another thread's state."""

    config: Config
    polls: Mapping[Address, LastPoll]  # empty while this node is not polling
    state: LogState  # read after the polls
    source: Address  # the one that `state` names
    reader: SourceStatus
    nodes: Mapping[Address, bool]  # the nodes' addresses for replicas, and whether each node is up
    has_other_voter: bool  # there is a node to ask whether it reaches the source
    filtered_users: frozenset[str]
    repoint_failures: Mapping[Address, str]  # why a replica that is still stranded could not be repointed
    outage: Outage | None = None  # of `source`
    stale_logins: Mapping[str, str] = field(default_factory=dict)  # see `failover.logins`
    crashed_for: float | None = None  # seconds since `failover.detection.source_watch` has seen `source` crash
    is_shut_down: bool = False  # a voter has seen `source` begin that, and it has answered no poll since
    host_silence: HostSilence | None = None  # of `source`
    is_behind_proxy: bool = False  # so `failover.detection.source_watch` cannot watch `source`
    external: ExternalPoll = field(default_factory=ExternalPoll)  # of a standby's source, which is not in `polls`
    comparisons: Mapping[Address, ComparisonAttempt] = field(default_factory=dict)

    @property
    def metadata(self) -> Metadata:
        return self.state.metadata

    @property
    def is_managed(self) -> bool:
        """Whether Kingbus may fence and promote servers."""
        return self.config.source.failover.mode != "off"

    @property
    def is_standby(self) -> bool:
        return is_standby(self.config, self.metadata)

    @property
    def origin(self) -> Source:
        """The source, with its last poll."""
        if self.is_standby:
            return ExternalSource(self.source, self.external)
        return OwnSource(self.source, self.poll(self.source))

    @property
    def manages_source(self) -> bool:
        """Whether Kingbus may fence the source, and replace it when it fails."""
        return self.is_managed and not self.is_standby

    def is_reads_only(self, endpoint: Address) -> bool:
        return endpoint in self.config.source.failover.read_replicas

    def is_manual_only(self, endpoint: Address) -> bool:
        return endpoint in self.config.source.failover.manual_only

    def priority(self, endpoint: Address) -> int:
        return self.config.source.failover.priorities.get(endpoint, 0)

    def poll(self, endpoint: Address) -> LastPoll:
        return self.polls.get(endpoint) or LastPoll()

    def status(self, endpoint: Address) -> PolledServer | None:
        """Return a server's status, if it has been polled recently and since it was last changed."""
        poll = self.poll(endpoint)
        return None if poll.outdated else poll.current

    def attempt(self, endpoint: Address) -> ComparisonAttempt:
        return self.comparisons.get(endpoint) or ComparisonAttempt()

    def with_poll(self, endpoint: Address, poll: LastPoll) -> Observation:
        """Return a copy with another poll of a server. That poll must have ended before `state` was read."""
        return replace(self, polls={**self.polls, endpoint: poll})

    def for_status(self) -> Observation:
        """Return a copy in which a candidate that was ready stays so until its next poll, although Kingbus has just
        changed it. The last step of a rejoin would otherwise end the protection for a moment.
        """
        if not any(poll.outdated for poll in self.polls.values()):
            return self
        trusted = replace(self, polls={at: replace(poll, outdated=False) for at, poll in self.polls.items()})
        return replace(self, polls={**self.polls, **{at: trusted.polls[at] for at in trusted.promotable()}})

    def require_gtids(self) -> None:
        """Raise CommandRejected if servers cannot be compared with the log."""
        if why := why_no_failover(self.state):
            raise CommandRejected(why)

    # The source

    @property
    def is_protected(self) -> bool:
        return str(self.source) in self.metadata.protected and not self.was_last_seen_at_risk

    @property
    def was_last_seen_at_risk(self) -> bool:
        """Whether clients were last known to be able to see unacknowledged commits. The log may not say so yet."""
        return self.poll(self.source).was_at_risk or self.has_stopped_undrained

    @property
    def has_stopped_undrained(self) -> bool:
        """Whether the source has shut down while it had clients. It ends their wait for the cluster then.

        Not even a leader that acknowledges to the end knows that it has every commit: MySQL closes its dumps two
        seconds before its idle sessions, which can still COMMIT.
        """
        status = self.poll(self.source).status
        was_fenced = status is not None and status.is_drained and status.access.is_fenced
        was_closed = str(self.source) in self.metadata.drained and self.metadata.writable is False
        return self.is_shut_down and not (was_fenced or was_closed)

    @property
    def is_source_overdue(self) -> bool:
        """Whether the source has missed a poll. While no dump arrives either, it gets only
        `Failover.silence_timeout`.
        """
        poll = self.poll(self.source)
        is_dump_missing = self.reader.state is not SourceState.STOPPED and not self.reader.is_receiving
        if self.is_standby:
            return is_dump_missing
        return poll.is_overdue or (is_dump_missing and poll.age > self.config.source.failover.silence_timeout)

    def is_acknowledging(self, source: Address) -> bool:
        reader = self.reader
        return reader.state is SourceState.CONNECTED and reader.endpoint == source and reader.semi_sync

    @property
    def is_stalled(self) -> bool:
        """Whether the source's disk keeps it from committing."""
        commits = self.reader.commits
        return commits is not None and commits.is_stuck and self.reader.endpoint == self.source

    def why_not_source(self) -> str:
        """Return why the server that was polled at the source's address is not the source with its history, or ''."""
        if (status := self.status(self.source)) is None:
            return ""
        lost = "" if self.metadata.settings.accept_missing else self.poll(self.source).lost_gtids
        if lost and not is_foreign(self.state, status):
            return f"{self.source} has lost transactions that it sent to the cluster (restored from a backup?): {lost}"
        if (identity := source_identity(self.state)) not in (None, status.identity.key):
            return f"the server at {self.source} is {status.identity.key}, but the source is {identity}"
        return f"the binlog of {self.source} does not continue the cluster's log" if self.has_other_history else ""

    @property
    def has_other_history(self) -> bool:
        """Whether the reader refuses the source's binlog. A MariaDB that has lost its disk repeats its old GTIDs."""
        return self.reader.cause is Cause.OTHER_HISTORY and self.reader.endpoint == self.source

    def why_source_doubted(self) -> str:
        """Return why the source may lack rows of commits that succeeded, although it has their GTIDs, or ''."""
        status = self.poll(self.source).status
        if status is None or not self.is_managed or not self.has_lossy_restart(self.source, status):
            return ""
        return f"{self.source} may have lost rows, because it has restarted while {FLUSH_AT_COMMIT} was not 1"

    def why_not_opened(self) -> str:
        """Return why Kingbus does not make the source writable once it is fenced, as after a restart, or ''."""
        status = self.status(self.source)
        if status is None or (upstream := status.upstream) is None or str(self.source) in self.metadata.next_sources:
            return ""
        return f"{self.source} {describe_leftover_channel(status.dialect, upstream.name, upstream.address)}"

    def recent_restarts(self) -> list[int]:
        poll = self.poll(self.source)
        if poll.status is None:
            return []
        return recent_restarts(self.source, self.metadata, poll.status.boot + poll.status.uptime + poll.age)

    def possible_loss(self) -> str | None:
        """Describe what replacing the source now could lose; None if all commits that clients saw are safe."""
        status = self.poll(self.source).current
        if status is not None and status.binlog_filters:
            return f"{self.source} {FILTERED}: the filtered writes are on no other server"
        if self.is_protected or (status is not None and not self.is_stalled and not self.why_not_source()):
            return None  # it is up and will be made read-only first, or all its visible commits are in the log
        return self.describe_loss()

    def describe_loss(self) -> str:
        fault = "has failed" if self.is_stalled or self.why_not_source() else "is unreachable"
        why = UNDRAINED if self.has_stopped_undrained else f"{fault} and was not protected when it was last seen"
        return (
            f"{self.source} {why}: transactions that it committed after {self.state.executed or 'its start'} may be "
            "lost permanently"
        )

    # A server. Its `status` must be from a poll that ended before this observation was made.

    def errant_gtids(self, status: PolledServer) -> str:
        """Return the server's errant transactions: those that are not in the log, as text."""
        return self.errant_among(status.gtids)

    def errant_among(self, gtids: ServerGtids) -> str:
        return "" if self.state.executed is None else compare(gtids, self.state).describe_errant()

    def is_this_cluster(self, upstream: Upstream | None) -> bool:
        """Return whether a replica has connected to its source, and that source is this cluster."""
        return _has_connected_here(self.config, self.state, upstream)

    def was_source(self, endpoint: Address, identity: str) -> bool:
        """Return whether this server was once the source. Another server at the same address does not count."""
        return (identity, str(endpoint)) in self.metadata.known_sources.values()

    def is_handed_over_source(self, endpoint: Address, status: PolledServer) -> bool:
        """Return whether a hand-over has fenced this server, and no other source has continued the log since."""
        identity = status.identity.key
        return self.is_standby and identity == source_identity(self.state) and self.was_source(endpoint, identity)

    def why_filtered(self, endpoint: Address, status: PolledServer) -> Text | None:
        """Return the refusal for a server that is a filtered replica, or None."""
        upstream = status.upstream
        own_id = self.config.serve.server_id
        users = [upstream.user] if upstream is not None and is_this_cluster(upstream, self.state, own_id) else []
        found = find_filtered(self.metadata, status.identity.key, users, self.filtered_users)
        if found is None:
            return None
        return found.describe(Message("Run ", rebuild_command(endpoint, self.state)))

    def sign_of_drift(self, endpoint: Address, status: PolledServer) -> Doubt | None:
        """Return what a candidate's poll shows that can make it lack rows, whatever its GTIDs say later."""
        if endpoint == self.source or status.unfinished or status.dialect.flavor is not self.state.flavor:
            return None
        executed = status.gtids.executed
        upstream = status.upstream
        is_copy = upstream is not None or self.was_source(endpoint, status.identity.key)
        if is_copy and isinstance(executed, GtidSet) and self.unlogged_gtids() - executed:
            return Doubt.IMPORT
        if self.has_lossy_restart(endpoint, status):
            return Doubt.PARALLEL_APPLY if status.may_skip_cascades else Doubt.CRASH
        if status.repeated_gtid not in ("", self.metadata.repeated_gtids.get(str(endpoint))):
            return Doubt.REPEATED_TRANSACTION
        if status.quick_skip not in ("", self.metadata.quick_skips.get(str(endpoint))):
            return Doubt.SKIPPED_TRANSACTION
        if upstream is None:
            return None
        if upstream.has_filters:
            return Doubt.FILTER
        if status.ignores_errors:
            return Doubt.IGNORED_ERRORS
        if self.unsafe_apply(endpoint, status):
            return Doubt.PARALLEL_APPLY
        if not status.has_applier_error or self.errant_gtids(status):
            return None  # errant transactions explain an error, and a rewind compares. `doubts` notices a skip
        return Doubt.DATA_ERROR if upstream.has_data_error else Doubt.FAILED_TRANSACTION

    def unsafe_apply(self, endpoint: Address, status: PolledServer) -> Hazard | None:
        """Return why the workers of a replica can leave it with other rows than the source's, or None."""
        if not self.is_managed or endpoint == self.source:
            return None
        return unsafe_apply(endpoint, status, self.poll(self.source).status, self.metadata)

    def has_lossy_restart(self, endpoint: Address, status: PolledServer) -> bool:
        """Return whether a server with data has restarted since the log recorded that it would not survive a crash."""
        recorded = self.metadata.lossy_boots.get(str(endpoint))
        return recorded not in (None, status.boot) and bool(status.gtids.executed)

    def unlogged_gtids(self) -> GtidSet:
        """Return the GTIDs that a MySQL source has in no binlog. Its last poll shows them before the log does."""
        unlogged = self.state.unlogged
        source = self.poll(self.source).status
        # Without semi-sync, the source may have purged transactions that are still on their way to the log.
        if (
            source is not None
            and source.purged
            and self.is_protected
            and source.identity.key == self.metadata.source.key
        ):
            unlogged = unlogged | source.purged
        return unlogged.beyond(self.state.executed)

    def verdict(self, endpoint: Address, status: PolledServer) -> Verdict:
        """Return whether a server is a faithful copy of the source: see `failover.proof`."""
        identity = status.identity.key
        doubt = self._why_rows_unproved(endpoint, status)
        obstacles = [self.why_filtered(endpoint, status), why_marked(endpoint, status, self.state)]
        source = self.metadata.behaviour
        poll = self.poll(endpoint).behaviour
        is_excused = is_inherited(self.metadata, endpoint, identity)
        accepted = self.config.source.failover.accept_differences
        if source is not None and poll is not None:
            obstacles += why_behaves_otherwise(
                source, poll.behaviour, poll.refusals, accepted, excuses_unknown=is_excused
            )
        elif doubt is None and self.is_managed and not (is_excused or status.unfinished):
            if source is None and self.is_standby and self.metadata.source.clusters:
                doubt = why_behaviour_unstated(self.source, accepted)
            else:
                whose = "the source's" if source is None else "its"
                doubt = f"may behave otherwise than the source, because the leader has not read {whose} settings yet"
        return Verdict(doubt, [*filter(None, obstacles)])

    def is_in_doubt(self, endpoint: Address) -> bool:
        """Return whether a server was not known to have all rows when it was last seen."""
        status = self.poll(endpoint).status
        return status is not None and self._why_rows_unproved(endpoint, status) is not None

    def _why_rows_unproved(self, endpoint: Address, status: PolledServer) -> Text | None:
        doubt = self.why_doubted(endpoint, status)
        # The remedies of a mark end in a comparison. Without failover, Kingbus keeps no proofs and promotes no server.
        if doubt or status.marks or status.unfinished or not self.is_managed:
            return doubt
        return why_uncompared(self.state, endpoint, status.identity.key, self.attempt(endpoint))

    def why_doubted(self, endpoint: Address, status: PolledServer | None) -> Text | None:
        """Return the sign that a replica lacks rows, with the remedy, or None."""
        if status is None:
            return None
        doubt = find_doubt(self.metadata, status.identity.key) or self.sign_of_drift(endpoint, status)
        if doubt is None:
            return self._why_unrewound(endpoint, status)
        if self.why_source_doubted():  # each remedy relies on the source's rows
            return doubt.reason
        if doubt is Doubt.DIFFERS and (names := self.metadata.differences.get(str(endpoint))):
            accept = ". If that is deliberate, add the name to source.failover.accept_differences"
            return Message(f"{doubt.reason} in {', '.join(names)}. ", doubt.advice(endpoint, self.source), accept)
        return doubt.describe(endpoint, self.source)

    def _why_unrewound(self, endpoint: Address, status: PolledServer) -> Text | None:
        """Return the doubt about a server that may have discarded transactions, unless its GTIDs show them."""
        if str(endpoint) not in self.metadata.unrewound.servers or status.unfinished or self.errant_gtids(status):
            return None
        verify = suggest("replicas verify", endpoint, *against_options(self.state))
        return Message("may have transactions that a hand-over has discarded. To compare it, run ", verify)

    def awaits_xa(self, endpoint: Address) -> bool:
        """Return whether a former source must stay fenced because of its prepared XA branches. MySQL lets a client
        commit those in spite of super_read_only, and a transaction manager may still use this address.
        """
        poll = self.poll(endpoint)
        return poll.has_old_xa and endpoint != self.source and self.was_source(endpoint, str(poll.identity_key))

    def has_applied_newest(self, endpoint: Address) -> bool:
        """Return whether a server that has the whole log got the end of it as a replica, while it was being polled."""
        first_gtids = self.poll(endpoint).first_gtids
        log_gtids = self.state.executed
        return first_gtids is not None and log_gtids is not None and bool(first_gtids.lacks(log_gtids))

    def is_detached(self, status: PolledServer) -> bool:
        return status.upstream is None or bool(self.errant_gtids(status))

    def needs_fencing(self, endpoint: Address, status: PolledServer) -> bool:
        """Return whether a server is an old source that has not become a consistent replica."""
        return self.was_source(endpoint, status.identity.key) and self.is_detached(status)

    def replicates_here(self, status: PolledServer) -> bool:
        return status.upstream is not None and self.is_this_cluster(status.upstream) and not status.upstream.problem

    def points_here(self, endpoint: Address, upstream: Upstream) -> bool:
        """Return whether a replica is configured for this cluster. One that has not connected since it was restarted or
        repointed does not know its source, so its address decides.
        """
        if upstream.uuid or upstream.server_id:
            return self.is_this_cluster(upstream)
        own = own_upstream(self.metadata, endpoint)
        return upstream.address in self.nodes or (own is not None and own.address == upstream.address)

    def is_stranded(self, endpoint: Address, status: PolledServer) -> bool:
        """Return whether a replica of this cluster should be receiving its log, but has no working node."""
        upstream = status.upstream
        if upstream is None or upstream.channels > 1 or not self.is_managed or endpoint == self.source:
            return False
        if upstream.is_damaged or _has_foreign_position(self.state, status):
            return False
        if is_repointing(endpoint, self.state):
            return is_this_cluster(upstream, self.state, self.config.serve.server_id)  # or not known yet
        # A replica takes a minute (replica_net_timeout) to notice a node that hangs or has lost power.
        is_unaware = upstream.receiver is Receiver.CONNECTED and self.nodes.get(upstream.address) is False
        return (upstream.receiver is Receiver.SEARCHING or is_unaware) and self.points_here(endpoint, upstream)

    def upstream_for(self, endpoint: Address, current: Upstream | None, *, has_list: bool | None) -> Upstream | None:
        """Return the settings that make a server a replica of this cluster: its `current` ones, else those that it had,
        else another server's. Those whose user has a table filter by now do not count. None if there are no others.
        """
        filtered = self.filtered_users
        if current and not current.is_damaged and current.user not in filtered and self.points_here(endpoint, current):
            return replace(current, options={})
        upstream = own_upstream(self.metadata, endpoint)
        if upstream is None or upstream.user in filtered:
            # Without `current`, the server's polled channel may be one that a rebuild is about to delete.
            polled = (poll.current.upstream for at, poll in self.polls.items() if poll.current and at != endpoint)
            others = (shared_upstream(self.metadata), *filter(self.is_this_cluster, polled))
            upstream = next((borrowed(other) for other in others if other and other.user not in filtered), None)
        return None if upstream is None else usable(upstream, has_list=has_list)

    # All servers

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

    def candidates(self) -> list[Candidate]:
        return [self._candidate(endpoint, poll) for endpoint, poll in self.polls.items() if endpoint != self.source]

    def _candidate(self, endpoint: Address, poll: LastPoll) -> Candidate:
        access_mode = None if poll.current is None else poll.current.access.mode.value
        reasons = self._why_not_promotable(endpoint, poll)
        return Candidate(
            str(endpoint), not reasons, reasons, access_mode, self.priority(endpoint), self.is_manual_only(endpoint)
        )

    def obstacles(self) -> dict[Address, list[Text]]:
        """Return the reasons why each candidate cannot be promoted. Those of `candidates` are the same."""
        return {at: self._why_not_promotable(at, poll) for at, poll in self.polls.items() if at != self.source}

    def _why_not_promotable(self, endpoint: Address, poll: LastPoll) -> list[Text]:
        """Return a candidate's obstacles, beginning with the one to remove first."""
        if self.is_reads_only(endpoint):
            return [Reason.READS_ONLY]
        reasons: list[Text]
        if poll.current is not None and poll.outdated:
            reasons = ["has not been polled since it was last changed: try again"]
        else:
            reasons = list(candidate_problems(endpoint, poll, self.state, self.config.serve.server_id))
        if (status := poll.status) is not None:
            if filtered := self.why_filtered(endpoint, status):
                reasons.insert(0, filtered)
            if hazard := self.unsafe_apply(endpoint, status):
                reasons.append(describe_unsafe_apply(status.dialect, hazard))
            if poll.current is not None and self.state.flavor in (None, status.dialect.flavor):
                verdict = self.verdict(endpoint, status)
                reasons += [one for one in verdict.obstacles if one not in reasons]
                if verdict.doubt:
                    # Other problems must be fixed before a comparison, but a missed import causes them.
                    is_cause = self.sign_of_drift(endpoint, status) is Doubt.IMPORT and not status.is_drained
                    reasons.insert(0 if is_cause else len(reasons), verdict.doubt)
            others = [other.status.identity.key for at, other in self.polls.items() if at != endpoint and other.status]
            source = None if self.is_handed_over_source(endpoint, status) else source_identity(self.state)
            if status.identity.key in (*others, source):
                reasons.insert(0, "has the same server_uuid or server_id as another server, perhaps from a copied disk")
        return reasons

    def promotable(self) -> list[Address]:
        """Return the candidates that can be promoted, in the configured order."""
        return [Address.parse(candidate.server) for candidate in self.candidates() if candidate.able]

    def promotable_unnamed(self) -> list[Address]:
        """Return the candidates that can be promoted, and that an administrator need not name."""
        return [at for at in self.promotable() if not self.is_manual_only(at)]

    def first_promotable(self) -> Address | None:
        """Return the candidate that can be promoted, and that the configuration puts first."""
        others = (at for at in self.polls if at != self.source)
        ordered = sorted(others, key=lambda at: (self.is_manual_only(at), -self.priority(at)))
        return next((at for at in ordered if self._candidate(at, self.poll(at)).able), None)

    def missing_count(self, endpoint: Address) -> int:
        """Return how many of the log's transactions a server of its flavor has not applied; 0 if that is unknown."""
        status = self.status(endpoint)
        log_gtids = self.state.executed
        if status is None or log_gtids is None:
            return 0
        return log_gtids.count_beyond(status.gtids.executed)

    def awaits_repointing(self) -> bool:
        """Return whether no candidate can be promoted now, but one is about to be repointed. A manual-only candidate
        does not stand in for one that is not.
        """
        stranded = [
            endpoint
            for endpoint, poll in self.polls.items()
            if endpoint not in self.repoint_failures
            and (status := poll.current) is not None
            and self.is_stranded(endpoint, status)
            and not (self.why_filtered(endpoint, status) or self.is_reads_only(endpoint))
        ]
        if all(map(self.is_manual_only, stranded)):
            return bool(stranded) and not self.promotable()
        return not self.promotable_unnamed()


def may_change(config: Config, state: LogState, endpoint: Address, status: PolledServer) -> bool:
    """Return whether Kingbus may change a server. One that is listed by mistake may belong to another topology."""
    if config.source.failover.mode == "off" or state.metadata.awaits_source:
        return False
    if endpoint == first_endpoint(config, state.metadata):
        return not is_foreign(state, status)
    return _has_connected_here(config, state, status.upstream) and not _has_foreign_position(state, status)


def is_foreign(state: LogState, status: PolledServer) -> bool:
    """Return whether a server at the source's address has another identity and another history. It may be another
    cluster's source, so Kingbus must not even fence it.
    """
    if source_identity(state) in (None, status.identity.key) or state.executed is None:
        return False
    if status.dialect.flavor is not state.flavor:
        return True
    return bool(status.gtids.executed) and not compare(status.gtids, state).shares_history()


def _has_connected_here(config: Config, state: LogState, upstream: Upstream | None) -> bool:
    if upstream is None or not (upstream.uuid or upstream.server_id):
        return False
    return is_this_cluster(upstream, state, config.serve.server_id)


def _has_foreign_position(state: LogState, status: PolledServer) -> bool:
    """Return whether a replica is of the other flavor, or is a MariaDB that has applied only GTIDs that the log lacks.
    MariaDB knows its source by the server_id alone, which another Kingbus cluster may have too.
    """
    if state.executed is None:
        return False
    return status.dialect.flavor is not state.flavor or compare(status.gtids, state).has_foreign_position()


def looks_errant(state: LogState, status: PolledServer) -> bool:
    """Return whether a replica has transactions that `state` lacks. It may have got them from a later state."""
    if status.upstream is None or status.dialect.flavor is not state.flavor:
        return False
    return bool(compare(status.gtids, state).errant())
