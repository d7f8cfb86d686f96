"""Reconciles the managed servers while no promotion is running. `failover.controller` has the rules.
Enforces each server's access mode, saves short-lived observations in the cluster metadata, and starts an automatic
failover when no node can reach the source. That also applies to a new source that is not writable yet.
"""

from __future__ import annotations

import contextlib
import logging
import time
from collections.abc import Callable
from http import HTTPStatus
from typing import Final

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.cluster import rpc
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.failover.promotion import Progress, Promoting
from kingbus_node.failover.protection import KEY_SKIPPED, listed, why_open
from kingbus_node.failover.server.status import AccessMode, ServerStatus
from kingbus_node.failover.state import KEY_NEXT_SOURCES, Promotion, events_of
from kingbus_node.failover.topology import Servers
from kingbus_node.ingest.manager import LeaderWork
from kingbus_node.source.errors import Refused, SourceError
from kingbus_node.source.metadata import known_identity
from kingbus_node.source.reader import SourceState
from kingbus_node.source.settings import accepted_missing, is_stopped
from kingbus_node.store.entry import Json
from kingbus_node.store.state import KEY_PROTECTED, KEY_WRITABLE
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected

logger = logging.getLogger(__name__)

_SENT: Final = 0.02
"""Seconds that this node may need to learn of the commit of a transaction that a replica has already received."""
_HANDOVER: Final = 10.0
_REACH: Final = "reach"
_REACH_SECONDS: Final = 5.0


class TopologyReconciler:
    """The reconciler of the managed servers. One thread calls its methods in a loop."""

    def __init__(
        self,
        servers: Servers,
        cluster: Cluster,
        ingest: LeaderWork,
        promoting: Promoting,
        request_promotion: Callable[[LeaderTerm, Promotion], object],
    ) -> None:
        self._servers = servers
        self._cluster = cluster
        self._ingest = ingest
        self._promoting = promoting
        self._request_promotion = request_promotion
        self._unacknowledged = "", 0  # the source, and its count of unacknowledged commits at the last poll
        self._full: set[Address] = set()  # servers that were fenced, but may still have clients
        rpc.register(cluster, _REACH, self._reaches)

    def reconcile_source(self, leader_term: LeaderTerm) -> None:
        """Reconcile the source. After a restart it is fenced: make it writable once the log has caught up with it."""
        source = self._servers.source()
        status = self._servers.status(source)
        if status is None:
            return
        self._servers.record_startup(leader_term, source, status)
        opened = self._servers.state.metadata.get(KEY_WRITABLE)
        if opened is False and is_stopped(self._servers.state.metadata):
            text = f"applications are not routed to {source} while replication from it is stopped"
            raise CommandRejected(HTTPStatus.CONFLICT, f"{text}. If it is still the source, run `kingbus source start`")
        is_known = opened == {"server": str(source)}  # and not marked as closing by a switchover
        if lost := self._lost_by(source, status):
            if status.access_mode is not AccessMode.CLOSED:
                self._servers.record(leader_term, {KEY_WRITABLE: False})
                with self._servers.changing(source) as connection:
                    connection.shut(self._servers.deadline())
                    connection.stop_writes(self._servers.deadline())
            text = f"{source} has lost transactions that it sent to the cluster (restored from a backup?): {lost}"
            raise CommandRejected(HTTPStatus.CONFLICT, f"{text}. It is fenced: run `kingbus source promote`")
        if status.access_mode is AccessMode.OPEN:
            known: dict[str, Json] = {KEY_WRITABLE: {"server": str(source)}, **self._servers.known_by(status)}
            self._servers.record(leader_term, known | events_of(status))
            if not status.demands and self._ingest.status().state is SourceState.CONNECTED:
                logger.info("enabling semi-sync on %s: its commits will wait for this cluster", source)
                others: list[Json] = [name for name in self._servers.protected() if name != str(source)]
                unprotected: dict[str, Json] = {KEY_PROTECTED: others or None}
                self._servers.record(leader_term, unprotected)  # until the log has the earlier, unacknowledged commits
                with self._servers.changing(source) as connection:
                    connection.demand_acknowledgements(self._servers.deadline())
                self._ingest.resume()  # reconnect as a semi-sync replica
        elif status.upstream is not None and str(source) not in listed(self._servers.state, KEY_NEXT_SOURCES):
            raise CommandRejected(
                HTTPStatus.CONFLICT, f"not making the source {source} writable, because it is configured as a replica"
            )
        elif is_known and status.touched:
            raise CommandRejected(
                HTTPStatus.CONFLICT, f"{source} was fenced or made read-only outside Kingbus: undo that, or restart it"
            )
        else:
            logger.info("%s is not writable; making it writable once the cluster has all its transactions", source)
            self._promoting.open(leader_term, source, Progress())

    def _lost_by(self, source: Address, status: ServerStatus) -> str:
        """Return the GTIDs that were in the log before the source's last poll but are missing on it, as text."""
        poll = self._servers.polls.get(source)
        held = None if poll is None else self._servers.held_before(poll.at)
        accepted = accepted_missing(self._servers.state.metadata)
        if held is None or accepted:  # an administrator has accepted the missing transactions
            return ""
        return status.lost(held)

    def reconcile_replicas(self, leader_term: LeaderTerm) -> None:
        """Keep the other servers read-only, and fence former sources that are not consistent replicas."""
        source, problems = self._servers.source(), []
        for endpoint, poll in self._servers.polls.items():
            status = poll.present
            if endpoint != source and status is not None and not self._fits(endpoint, status):
                try:
                    self._fence_or_restore(leader_term, endpoint)
                except SourceError as error:  # continue with the remaining servers
                    problems.append(f"{endpoint}: {error}")
        if problems:
            raise CommandRejected(HTTPStatus.CONFLICT, "; ".join(problems))

    def _fence_or_restore(self, leader_term: LeaderTerm, endpoint: Address) -> None:
        with self._servers.changing(endpoint) as server:
            status = server.poll()
            self._servers.record_startup(leader_term, endpoint, status)
            time.sleep(_SENT)  # a replica may have a transaction that is about to commit here
            leader_term.check()
            if self._fits(endpoint, status):
                return
            if self._is_left_over(endpoint, status):
                logger.info("restoring %s as a replica after an unfinished promotion", endpoint)
                server.demand_nothing(self._servers.deadline())
                if str(endpoint) in self._servers.protected():
                    server.resume_replication(self._servers.deadline())
            if self._servers.needs_fencing(endpoint, status):
                if status.access_mode is not AccessMode.CLOSED or endpoint in self._full:
                    logger.warning("fencing %s: it is neither the source nor a replica of the cluster", endpoint)
                    self._full.add(endpoint)
                    server.shut(self._servers.deadline())
                    self._full.discard(endpoint)
                server.stop_writes(self._servers.deadline())
                return
            self._full.discard(endpoint)
            server.refuse_writes(self._servers.deadline())
            server.let_read(self._servers.deadline())

    def _fits(self, endpoint: Address, status: ServerStatus) -> bool:
        if endpoint in self._full:
            return False
        if status.identity == known_identity(self._servers.state):
            return True  # it may be the source under another name
        if self._servers.needs_fencing(endpoint, status):
            return status.access_mode is AccessMode.CLOSED and not status.events and (status.read_only or status.waits)
        if status.upstream is None or not self._servers.may_change(endpoint, status):
            return True
        if self._is_left_over(endpoint, status):
            return False
        waits = self._servers.is_detached(status) or bool(status.upstream.problem)
        return status.access_mode is AccessMode.READABLE or (status.access_mode is AccessMode.CLOSED and waits)

    def _is_left_over(self, endpoint: Address, status: ServerStatus) -> bool:
        """Return whether a replica is left over from an unfinished promotion, rather than stopped by hand."""
        if status.upstream is None:
            return False
        return status.semi_sync or (not status.upstream.runs and str(endpoint) in self._servers.protected())

    def record_polls(self, leader_term: LeaderTerm) -> None:
        """Save in the cluster metadata the observations that later polls could not repeat."""
        source, state = self._servers.source(), self._servers.state
        lack = listed(state, KEY_SKIPPED)
        written = self._servers.status(source)
        for endpoint, poll in self._servers.polls.items():
            status = poll.present
            if status is None:
                continue
            self._servers.record_startup(leader_term, endpoint, status)
            if (
                status.flavor is Flavor.MARIADB
                and endpoint != source
                and status.upstream is not None
                and written is not None
                and status.server_id == written.server_id
                and str(endpoint) not in lack
            ):
                lack.append(str(endpoint))
        self._servers.record(leader_term, {KEY_SKIPPED: [*lack] or None})
        self._servers.record_upstream(leader_term)

    def record_protection(self, leader_term: LeaderTerm) -> None:
        source = self._servers.source()
        status = self._servers.status(source)
        known = self._servers.protected()
        if status is None:
            return  # keep the state from when it was last reachable
        former, last_count = self._unacknowledged
        self._unacknowledged = str(source), status.unacknowledged
        has_lapsed = former == str(source) and status.unacknowledged > last_count  # between two polls
        sure = str(source) in known and not has_lapsed
        opens = why_open(source, status, self._servers.state)
        safe = (
            not status.lapses
            and not opens
            and (sure or (self._servers.reads(source) and not self._servers.own(status)))
        )
        kept = [name for name in known if name != str(source) and self._is_stopped(Address.parse(name))]
        self._servers.record(leader_term, {KEY_PROTECTED: [*([str(source)] if safe else []), *kept] or None})

    def _is_stopped(self, endpoint: Address) -> bool:
        """Return whether a candidate's replication may still be stopped by an unfinished promotion."""
        status = self._servers.status(endpoint)
        return status is None or (status.upstream is not None and not status.upstream.runs)

    def fail_over_if_down(self, leader_term: LeaderTerm) -> None:
        """Start an automatic failover if neither the nodes nor the best candidate can reach the source."""
        source, failover = self._servers.source(), self._servers.config.source.failover
        poll = self._servers.polls.get(source)
        if poll is None or poll.age < failover.after or self._ingest.status().state is SourceState.CONNECTED:
            return
        gone = f"{source} has been unreachable for {poll.age:.0f} s"
        if self._servers.state.flavor is not Flavor.MYSQL:
            raise CommandRejected(
                HTTPStatus.CONFLICT, f"{gone}. Automatic failover needs MySQL: run `kingbus source promote`"
            )
        if not self._servers.is_protected():
            text = f"{gone}, and was not protected: to fail over anyway, run `kingbus source promote --accept-loss`"
            raise CommandRejected(HTTPStatus.CONFLICT, text)
        target = self._best()
        if target is None:
            raise CommandRejected(HTTPStatus.CONFLICT, f"{gone}, and no candidate can be promoted")
        reached, unanswered = self._ask_voters(source)
        if reached is not None:
            logger.warning("%s, but node %s reaches it: transferring the leadership there", gone, reached)
            self._cluster.transfer(reached, time.monotonic() + _HANDOVER)
            return
        if unanswered:
            raise CommandRejected(HTTPStatus.CONFLICT, f"{gone}, but no other node confirms that: not failing over")
        with self._servers.connect(target) as server:
            if server.reaches(source):
                raise CommandRejected(
                    HTTPStatus.CONFLICT, f"{gone} from the cluster, but {target} reaches it: check the network"
                )
        logger.warning("%s from all nodes and from %s: starting automatic failover to that candidate", gone, target)
        self._request_promotion(leader_term, Promotion(0, str(target), str(source), automatic=True))

    def _best(self) -> Address | None:
        """Return the promotable candidate that has applied the most of the log."""
        able = [Address.parse(c.server) for c in self._servers.candidates() if c.able]
        held = self._servers.state.executed

        def lacks(endpoint: Address) -> int:
            status = self._servers.status(endpoint)
            if status is None or not isinstance(held, GtidSet) or not isinstance(status.executed, GtidSet):
                return 0
            return (held - status.executed).count

        return min(able, key=lacks, default=None)

    def _ask_voters(self, source: Address) -> tuple[str | None, bool]:
        """Ask the other voters whether they reach the source. Return the name of one that does, if any, and whether
        none of them answered. Raises CommandRejected if the server responds but refuses the login.
        """
        unanswered, own = True, self._cluster.address
        for member in (m for m in self._cluster.members() if m.address != own and m.role == "voter"):
            with contextlib.suppress(rpc.RpcError):
                response = rpc.call(self._cluster, member, _REACH, str(source), _REACH_SECONDS)
                if response is True:
                    return member.name, False
                if isinstance(response, str):
                    text = f"{source} refuses the login: {response}. If it was replaced, run `kingbus source promote`"
                    raise CommandRejected(HTTPStatus.CONFLICT, text)
                unanswered = unanswered and response is not False
        return None, unanswered

    def _reaches(self, request: object) -> object:
        """Return whether a managed server responds with the source's identity, or the error if it refuses the login."""
        servers = {str(address): address for address in self._servers.settings().servers}
        endpoint = servers.get(str(request))
        if endpoint is None:
            return None
        try:
            with self._servers.connect(endpoint) as server:
                return server.poll().identity == known_identity(self._servers.state)
        except Refused as error:
            return str(error)
        except SourceError:
            return False
