"""The steps of a switchover (the source is up) or a failover (it is not). `failover.controller` has the rules."""

from __future__ import annotations

import contextlib
import logging
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Final

from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.failover.protection import listed, why_not_replica
from kingbus_node.failover.rejoin import rejoin
from kingbus_node.failover.server.base import COMMITS, LOCKED, ManagedServer
from kingbus_node.failover.server.status import AccessMode
from kingbus_node.failover.state import (
    KEY_DISABLED_EVENTS,
    KEY_EVENT_SCHEDULER,
    KEY_LAST_PROMOTION,
    KEY_NEXT_SOURCES,
    KEY_UPSTREAM,
    Promotion,
    Step,
    events_of,
)
from kingbus_node.failover.topology import Servers
from kingbus_node.ingest.manager import LeaderWork
from kingbus_node.ingest.switch import Switching, explained
from kingbus_node.source.connection import QueryError
from kingbus_node.source.errors import Disconnected, SourceError
from kingbus_node.source.reader import SourceState
from kingbus_node.store.entry import Json
from kingbus_node.store.state import KEY_PROTECTED, KEY_WRITABLE
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected

logger = logging.getLogger(__name__)

_POLL_INTERVAL: Final = 0.005
_POLL: Final = 0.1
_READY: Final = 10.0
"""Seconds that the candidate gets to catch up in a switchover, both before and after the source becomes read-only."""
_ACKNOWLEDGED: Final = 30.0


@dataclass(slots=True)
class Progress:
    former: Address | None = None  # the source when the promotion began; an earlier request may have changed it
    steps: list[Step] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    planned: bool = False
    closed: float | None = None
    opened: float | None = None
    error: CommandRejected | None = None
    over: bool = False
    now: str = ""

    @contextlib.contextmanager
    def step(self, text: str, server: str | None = None) -> Iterator[None]:
        started, self.now = time.monotonic(), text
        logger.info("promotion: %s", text)
        yield
        self.steps.append(Step(text, round(time.monotonic() - started, 3), server))


class Promoting:
    """The runner of promotions. Every method is idempotent, so any leader can repeat it."""

    def __init__(self, servers: Servers, ingest: LeaderWork, switcher: Switching) -> None:
        self._servers = servers
        self._ingest = ingest
        self._switcher = switcher

    def carry_out(self, leader_term: LeaderTerm, wanted: Promotion, progress: Progress) -> None:
        """Run the remaining steps of a promotion. On return it has either succeeded or been refused."""
        target = Address.parse(wanted.to)
        try:
            with explained():
                if self._servers.source() != target:
                    self._move(leader_term, wanted, target, progress)
                self.open(leader_term, target, progress, wanted)
        except CommandRejected as error:
            if self._servers.source() == target:
                raise  # it is already the source, so making it writable will be retried
            logger.error("promotion failed, %s remains the source: %s", self._servers.source(), error)
            self._servers.record(leader_term, {}, over=wanted)
            progress.error = error
        else:
            self._tidy(leader_term, progress)

    def _move(self, leader_term: LeaderTerm, wanted: Promotion, target: Address, progress: Progress) -> None:
        """Run the steps up to recording `target` as the source in the cluster metadata."""
        source = progress.former = self._servers.source()
        with (
            self._switcher.turn.take(f"{target} is being promoted to replace {source}"),
            self._servers.changing(target) as server,
        ):
            status = server.poll()
            if status.upstream is not None and not status.upstream.runs:  # a previous leader may have stopped it
                server.demand_nothing(self._servers.deadline())
                server.resume_replication(self._servers.deadline())
            progress.planned = self._end(leader_term, wanted, source, server, progress)
            with self._switcher.left(leader_term):
                with progress.step(f"wait for {target} to apply the whole log"):
                    gone = source if progress.closed is None else None
                    self._await_applied(leader_term, wanted, server, _READY if progress.planned else None, gone)
                self._take(leader_term, target, server, progress)

    def _end(
        self, leader_term: LeaderTerm, wanted: Promotion, source: Address, server: ManagedServer, progress: Progress
    ) -> bool:
        """Stop writes on the source for a switchover, and wait until the log has them all. `server` is the candidate.
        Return False, for a failover, if the source is unreachable or has transactions that did not reach the log.
        """
        poll = self._servers.polls.get(source)
        if poll is not None and not poll.failed:  # do not wait again for an unreachable source
            try:
                with self._servers.changing(source) as former:
                    with progress.step(f"wait for {wanted.to} to catch up"):
                        self._await_applied(leader_term, wanted, server, _READY)
                    return self._close(leader_term, wanted, source, former, progress)
            except Disconnected as error:
                logger.info("promotion: %s is unreachable: %s", source, error)
        if not self._servers.is_protected() and not wanted.accept_loss:
            raise CommandRejected(HTTPStatus.CONFLICT, self._servers.lost(source))
        return False

    def _await_applied(
        self,
        leader_term: LeaderTerm,
        wanted: Promotion,
        server: ManagedServer,
        timeout: float | None,
        gone: Address | None = None,
    ) -> None:
        """Wait up to `timeout` seconds until the candidate has applied the current log. None sets no timeout, unless
        the failed source `gone` returns intact: then waiting would keep a usable source from taking writes.
        """
        held, started = self._servers.state.executed, time.monotonic()
        if held is None:
            raise CommandRejected(HTTPStatus.CONFLICT, "the cluster has no transactions yet")
        while not server.await_applied(held, 1):
            leader_term.check()
            if Promotion.of(self._servers.state.metadata) != wanted:
                raise CommandRejected(HTTPStatus.CONFLICT, "a later promotion request has superseded this one")
            status = server.poll()
            if status.upstream is None or status.upstream.problem:
                why = "is no longer a replica" if status.upstream is None else status.upstream.problem
                lacks = f" lacks {lacking}, and" if (lacking := status.lacking(held)) else ":"
                raise CommandRejected(HTTPStatus.CONFLICT, f"{wanted.to}{lacks} {why}")
            back = None if gone is None else self._servers.status(gone)
            if back is not None and not back.lost(held):
                timeout = _READY
            if timeout is not None and time.monotonic() - started > timeout:
                text = f"{wanted.to} is too far behind for a switchover: it lacks {status.lacking(held)}"
                raise CommandRejected(HTTPStatus.CONFLICT, f"{text}. Let it catch up and try again")

    def _close(
        self, leader_term: LeaderTerm, wanted: Promotion, source: Address, former: ManagedServer, progress: Progress
    ) -> bool:
        """Make the source read-only and wait for its last transactions. Return whether they all reached the log."""
        if (status := former.poll()).access_mode is AccessMode.OPEN:  # otherwise it is already fenced or read-only
            if self._servers.reads(source):  # otherwise its commits hang until the promotion
                _await_long_writes(source, former)
            self._servers.record(
                leader_term, {KEY_WRITABLE: {"server": str(source), "closing": True}, **events_of(status)}
            )
        progress.closed = time.monotonic()
        try:
            with progress.step(f"make {source} read-only", str(source)):
                former.refuse_writes(self._servers.deadline())
            final = former.poll()
        except QueryError as error:
            if error.code != LOCKED or self._servers.reads(source):
                why = former.read_only_blockers() if error.code == LOCKED else f"an error: {error}"
                raise CommandRejected(HTTPStatus.CONFLICT, blocked(source, why)) from error
            former.shut(self._servers.deadline())
            final = former.poll()
        opened = self._servers.state.metadata.get(KEY_WRITABLE)
        if isinstance(opened, dict) and opened.get("closing"):
            self._servers.record(leader_term, {KEY_WRITABLE: False})
        with progress.step("wait for its last transactions to reach the cluster"):
            deadline = time.monotonic() + _READY
            while (missing := self._servers.own(final)) and self._servers.reads(source) and time.monotonic() < deadline:
                time.sleep(_POLL_INTERVAL)
        if not missing:
            return True
        if not self._servers.is_protected() and not wanted.accept_loss:
            text = f"the last commits on {source} did not reach the cluster, and clients may have seen them: {missing}"
            raise CommandRejected(HTTPStatus.CONFLICT, f"{text}. To promote without them, use --accept-loss")
        former.shut(self._servers.deadline())
        return False

    def _take(self, leader_term: LeaderTerm, target: Address, server: ManagedServer, progress: Progress) -> None:
        status = server.poll()
        own, lost = self._servers.own(status), why_not_replica(status, self._servers.state)
        reasons = [
            *status.unfit,
            *status.readers,
            *filter(None, [status.backup, lost, own and f"has errant transactions: {own}"]),
        ]
        if reasons:
            raise CommandRejected(HTTPStatus.CONFLICT, f"{target} {'; '.join(reasons)}")
        upstream = status.upstream or self._servers.upstream()
        stored: Json = None if upstream is None else [upstream.host, upstream.port, upstream.user, upstream.tls]
        protected = self._servers.protected_with(target)  # safe, because it has taken no writes yet
        named: list[Json] = [*dict.fromkeys([*listed(self._servers.state, KEY_NEXT_SOURCES), str(target)])]
        self._servers.record(leader_term, {KEY_PROTECTED: protected, KEY_UPSTREAM: stored, KEY_NEXT_SOURCES: named})
        with progress.step(f"stop replication and enable semi-sync on {target}", str(target)):
            server.pause_replication(self._servers.deadline())
            server.demand_acknowledgements(self._servers.deadline())
        try:
            with progress.step(f"switch the cluster to {target}"):
                self._switcher.take(leader_term, {"endpoints": [str(target)]})
        except (CommandRejected, SourceError):
            server.demand_nothing(self._servers.deadline())
            server.resume_replication(self._servers.deadline())
            raise

    def open(
        self, leader_term: LeaderTerm, target: Address, progress: Progress, wanted: Promotion | None = None
    ) -> None:
        """Make the recorded source writable, once the cluster acknowledges its commits."""
        with self._servers.changing(target) as server:
            status = server.poll()
            if status.upstream is not None:
                server.end_replication(self._servers.deadline())
            server.demand_acknowledgements(self._servers.deadline())
            with progress.step("wait for the cluster to connect with semi-sync"):
                self._await_acknowledged(leader_term, target, server)
            safe = {} if status.readers else {KEY_PROTECTED: self._servers.protected_with(target)}
            self._servers.record(leader_term, {**safe, **self._servers.known_by(status), KEY_NEXT_SOURCES: None})
            with progress.step(f"make {target} writable", str(target)):
                server.open(
                    self._servers.deadline(), events=self._servers.state.metadata.get(KEY_EVENT_SCHEDULER) is True
                )
            progress.opened = time.monotonic()
            self._servers.record(leader_term, {KEY_WRITABLE: {"server": str(target)}})
            try:
                events, errors = server.enable_events(listed(self._servers.state, KEY_DISABLED_EVENTS))
            except SourceError as error:
                events, errors = [], [str(error)]
            if events:
                logger.info("promotion: enabled scheduled events on %s: %s", target, ", ".join(events))
            if errors:
                text = f"could not enable scheduled events on {target}: {'; '.join(errors)}"
                logger.warning("promotion: %s", text)
                progress.warnings.append(text)
            finished: dict[str, Json] = {}
            if wanted is not None:
                finished[KEY_LAST_PROMOTION] = [wanted.number, wanted.to, wanted.former, int(time.time())]
            self._servers.record(leader_term, finished, over=wanted)  # last: a new leader must enable events

    def _await_acknowledged(self, leader_term: LeaderTerm, target: Address, server: ManagedServer) -> None:
        deadline, reconnected = time.monotonic() + _ACKNOWLEDGED, False
        while not self._servers.reads(target) or self._servers.own(server.poll()):
            leader_term.check()
            status = self._ingest.status()
            if status.state is SourceState.CONNECTED and not status.semi_sync and not reconnected:
                self._ingest.resume()  # the reader connected before semi-sync was enabled
                reconnected = True
            if time.monotonic() > deadline:
                raise CommandRejected(
                    HTTPStatus.CONFLICT,
                    f"not making {target} writable, because the cluster does not acknowledge its commits: "
                    f"{status.error or status.state.value}",
                )
            time.sleep(_POLL_INTERVAL)

    def _tidy(self, leader_term: LeaderTerm, progress: Progress) -> None:
        """Make the old source a replica after a switchover. It takes no writes even if this fails."""
        former = progress.former
        if former is None or not progress.planned:
            return
        try:
            with (
                self._switcher.turn.take(f"{former} is being made a replica"),
                progress.step(f"make {former} a replica of the cluster", str(former)),
                self._servers.changing(former) as server,
            ):
                if former != self._servers.source():
                    rejoin(self._servers, leader_term, former, server)
        except (SourceError, CommandRejected) as error:
            text = f"{former} does not replicate from the cluster yet: {error}"
            progress.warnings.append(f"{text}. Then run `kingbus source rejoin {former}`")


def blocked(source: Address, sessions: str) -> str:
    return f"{source} cannot be made read-only because of {sessions}. Let that finish or KILL it, and try again"


def _await_long_writes(source: Address, server: ManagedServer) -> None:
    """Give long write statements a moment to end. Waiting for them in SET read_only would stall all other writes."""
    deadline = time.monotonic() + COMMITS
    while sessions := server.long_writes():
        if time.monotonic() > deadline:
            raise CommandRejected(HTTPStatus.CONFLICT, blocked(source, sessions))
        time.sleep(_POLL)
