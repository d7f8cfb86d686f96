"""A promotion, step by step: the source is closed, another server takes its place and is opened, and the former source
replicates from the cluster. `leader.failover` has the rules.
"""

from __future__ import annotations

import contextlib
import logging
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Final

from kingbus_node.cluster.reign import Reign
from kingbus_node.config import Address
from kingbus_node.leader.promotion import (
    FACT_EVENTS,
    FACT_FINISHED,
    FACT_NEXT,
    FACT_OPENED,
    FACT_PROTECTED,
    FACT_RESTING,
    FACT_UPSTREAM,
    Promotion,
    Step,
    events_of,
)
from kingbus_node.leader.protection import listed, why_not_replica
from kingbus_node.leader.reading import LeaderWork
from kingbus_node.leader.rejoin import rejoin
from kingbus_node.leader.servers import Servers
from kingbus_node.leader.switching import Switching, explained
from kingbus_node.source.connection import QueryError
from kingbus_node.source.errors import Disconnected, SourceError
from kingbus_node.source.managed import COMMITS, LOCKED, Door, ManagedServer
from kingbus_node.source.reader import SourceState
from kingbus_node.store.entry import Json
from kingbus_node.util.declined import Declined

logger = logging.getLogger(__name__)

_GLANCE: Final = 0.005
_POLL: Final = 0.1
_READY: Final = 10.0
"""Seconds that a living source's successor may take to apply what there is. Before the source is closed, and after."""
_ACKNOWLEDGED: Final = 30.0


@dataclass(slots=True)
class Progress:
    """What has happened of a promotion. `former`: the source when its turn came, which another order may have made."""

    former: Address | None = None
    steps: list[Step] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    planned: bool = False
    closed: float | None = None
    opened: float | None = None
    refusal: Declined | None = None
    over: bool = False
    now: str = ""

    @contextlib.contextmanager
    def step(self, text: str, server: str | None = None) -> Iterator[None]:
        """Something that takes time."""
        begun, self.now = time.monotonic(), text
        logger.info("promotion: %s", text)
        yield
        self.steps.append(Step(text, round(time.monotonic() - begun, 3), server))


class Promoting:
    """See the module. Each method can be repeated, by whoever leads."""

    def __init__(self, servers: Servers, work: LeaderWork, switching: Switching) -> None:
        self._servers = servers
        self._work = work
        self._switching = switching

    def carry_out(self, reign: Reign, wanted: Promotion, progress: Progress) -> None:
        """All that is left to be done for it. When this returns, it is over: done, or refused."""
        target = Address.parse(wanted.to)
        try:
            with explained():
                if self._servers.source() != target:
                    self._move(reign, wanted, target, progress)
                self.open(reign, target, progress, wanted)
        except Declined as refusal:
            if self._servers.source() == target:
                raise  # it is the source, and will be opened: that is tried again
            logger.error("promotion: %s stays the source: %s", self._servers.source(), refusal)
            self._servers.note(reign, {}, over=wanted)
            progress.refusal = refusal
        else:
            self._tidy(reign, progress)

    def _move(self, reign: Reign, wanted: Promotion, target: Address, progress: Progress) -> None:
        """The log names the new source."""
        source = progress.former = self._servers.source()
        with (
            self._switching.turn.take(f"{target} is taking the place of {source}"),
            self._servers.changing(target) as server,
        ):
            look = server.look()
            if look.upstream is not None and not look.upstream.runs:  # a leader before may have got so far
                server.demand_nothing(self._servers.until())
                server.resume_replication(self._servers.until())
            progress.planned = self._end(reign, wanted, source, server, progress)
            with self._switching.left(reign):
                with progress.step(f"{target} applies everything"):
                    gone = source if progress.closed is None else None
                    self._await_applied(reign, wanted, server, _READY if progress.planned else None, gone)
                self._take(reign, target, server, progress)

    def _end(self, reign: Reign, wanted: Promotion, source: Address, server: ManagedServer, progress: Progress) -> bool:
        """The source takes no more writes, and the log has all of them. False: it is gone, or has some that nobody was
        told of. `server`: the next one.
        """
        seen = self._servers.seen.get(source)
        if seen is not None and not seen.failed:  # else it is not waited for again
            try:
                with self._servers.changing(source) as former:
                    with progress.step(f"{wanted.to} applies what there is"):
                        self._await_applied(reign, wanted, server, _READY)
                    return self._close(reign, wanted, source, former, progress)
            except Disconnected as error:
                logger.info("promotion: %s is gone: %s", source, error)
        if not self._servers.is_protected() and not wanted.lossy:
            raise Declined(HTTPStatus.CONFLICT, self._servers.lost(source))
        return False

    def _await_applied(
        self,
        reign: Reign,
        wanted: Promotion,
        server: ManagedServer,
        patience: float | None,
        gone: Address | None = None,
    ) -> None:
        """Until it has all that the log holds now. `patience`: seconds; None: as long as it goes on, unless the source
        that was `gone` comes back whole: nobody can write there meanwhile.
        """
        held, begun = self._servers.state.executed, time.monotonic()
        if held is None:
            raise Declined(HTTPStatus.CONFLICT, "the cluster holds nothing yet")
        while not server.await_applied(held, 1):
            reign.check()
            if Promotion.of(self._servers.state.facts) != wanted:
                raise Declined(HTTPStatus.CONFLICT, "somebody has ordered something else meanwhile")
            look = server.look()
            if look.upstream is None or look.upstream.trouble:
                why = "it does not replicate any more" if look.upstream is None else look.upstream.trouble
                lacks = f" lacks {lacking}, and" if (lacking := look.lacking(held)) else ":"
                raise Declined(HTTPStatus.CONFLICT, f"{wanted.to}{lacks} {why}")
            back = None if gone is None else self._servers.look(gone)
            if back is not None and not back.lost(held):
                patience = _READY
            if patience is not None and time.monotonic() - begun > patience:
                text = f"{wanted.to} is too far behind to take over at once: it lacks {look.lacking(held)}"
                raise Declined(HTTPStatus.CONFLICT, f"{text}. Let it catch up")

    def _close(
        self, reign: Reign, wanted: Promotion, source: Address, former: ManagedServer, progress: Progress
    ) -> bool:
        """The source takes no more writes, and the log has all of them. False: it has some that nobody was told of."""
        if (now := former.look()).door is Door.OPEN:  # else it is somebody else who has closed it
            if self._servers.reads(source):  # else all its commits hang, which is what a promotion ends
                _await_long_writes(source, former)
            self._servers.note(reign, {FACT_OPENED: {"server": str(source), "closing": True}, **events_of(now)})
        progress.closed = time.monotonic()
        try:
            with progress.step(f"{source} takes no more writes", str(source)):
                former.refuse_writes(self._servers.until())
            final = former.look()
        except QueryError as error:
            if error.code != LOCKED or self._servers.reads(source):
                why = former.read_only_blockers() if error.code == LOCKED else f"an error: {error}"
                raise Declined(HTTPStatus.CONFLICT, blocked(source, why)) from error
            former.shut(self._servers.until())
            final = former.look()
        opened = self._servers.state.facts.get(FACT_OPENED)
        if isinstance(opened, dict) and opened.get("closing"):
            self._servers.note(reign, {FACT_OPENED: False})
        with progress.step("the cluster has the last of them"):
            ends = time.monotonic() + _READY
            while (missing := self._servers.own(final)) and self._servers.reads(source) and time.monotonic() < ends:
                time.sleep(_GLANCE)
        if not missing:
            return True
        if not self._servers.is_protected() and not wanted.lossy:
            text = f"the cluster does not get what {source} has committed last, and clients may have seen: {missing}"
            raise Declined(HTTPStatus.CONFLICT, f"{text}. With --accept-loss it is given up")
        former.shut(self._servers.until())
        return False

    def _take(self, reign: Reign, target: Address, server: ManagedServer, progress: Progress) -> None:
        look = server.look()
        own, lost = self._servers.own(look), why_not_replica(look, self._servers.state)
        reasons = [
            *look.unfit,
            *look.readers,
            *filter(None, [look.backup, lost, own and f"has transactions that the cluster has not: {own}"]),
        ]
        if reasons:
            raise Declined(HTTPStatus.CONFLICT, f"{target} {'; '.join(reasons)}")
        upstream = look.upstream or self._servers.upstream()
        found: Json = None if upstream is None else [upstream.host, upstream.port, upstream.user, upstream.tls]
        protected = self._servers.protected_with(target)  # it has no clients yet
        named: list[Json] = [*dict.fromkeys([*listed(self._servers.state, FACT_NEXT), str(target)])]
        self._servers.note(reign, {FACT_PROTECTED: protected, FACT_UPSTREAM: found, FACT_NEXT: named})
        with progress.step(f"{target} replicates no more, and its commits wait for the cluster", str(target)):
            server.pause_replication(self._servers.until())
            server.demand_acknowledgements(self._servers.until())
        try:
            with progress.step(f"the cluster reads from {target}"):
                self._switching.take(reign, {"endpoints": [str(target)]})
        except (Declined, SourceError):
            server.demand_nothing(self._servers.until())
            server.resume_replication(self._servers.until())
            raise

    def open(self, reign: Reign, target: Address, progress: Progress, wanted: Promotion | None = None) -> None:
        """The log names this server: let clients write to it, when their commits wait for the cluster."""
        with self._servers.changing(target) as server:
            look = server.look()
            if look.upstream is not None:
                server.end_replication(self._servers.until())
            server.demand_acknowledgements(self._servers.until())
            with progress.step("the cluster acknowledges"):
                self._await_acknowledged(reign, target, server)
            safe = {} if look.readers else {FACT_PROTECTED: self._servers.protected_with(target)}
            self._servers.note(reign, {**safe, **self._servers.known_by(look), FACT_NEXT: None})
            with progress.step(f"{target} is opened", str(target)):
                server.open(self._servers.until(), events=self._servers.state.facts.get(FACT_EVENTS) is True)
            progress.opened = time.monotonic()
            self._servers.note(reign, {FACT_OPENED: {"server": str(target)}})
            try:
                events, errors = server.enable_events(listed(self._servers.state, FACT_RESTING))
            except SourceError as error:
                events, errors = [], [str(error)]
            if events:
                logger.info("promotion: events run at %s now: %s", target, ", ".join(events))
            if errors:
                text = f"events of the former source do not run at {target} yet: {'; '.join(errors)}"
                logger.warning("promotion: %s", text)
                progress.warnings.append(text)
            finished: dict[str, Json] = {}
            if wanted is not None:
                finished[FACT_FINISHED] = [wanted.number, wanted.to, wanted.former, int(time.time())]
            self._servers.note(reign, finished, over=wanted)  # not before: the next leader would not enable the events

    def _await_acknowledged(self, reign: Reign, target: Address, server: ManagedServer) -> None:
        ends, asked = time.monotonic() + _ACKNOWLEDGED, False
        while not self._servers.reads(target) or self._servers.own(server.look()):
            reign.check()
            now = self._work.status()
            if now.state is SourceState.CONNECTED and not now.semi_sync and not asked:
                self._work.resume()  # it has connected before the server had semi-sync on
                asked = True
            if time.monotonic() > ends:
                raise Declined(
                    HTTPStatus.CONFLICT,
                    f"{target} stays closed, for the cluster does not acknowledge its commits: "
                    f"{now.error or now.state.value}",
                )
            time.sleep(_GLANCE)

    def _tidy(self, reign: Reign, progress: Progress) -> None:
        """What became of the former source. It takes no writes, whatever goes wrong here."""
        former = progress.former
        if former is None or not progress.planned:
            return
        try:
            with (
                self._switching.turn.take(f"{former} is being made a replica"),
                progress.step(f"{former} replicates from the cluster", str(former)),
                self._servers.changing(former) as server,
            ):
                if former != self._servers.source():
                    rejoin(self._servers, reign, former, server)
        except (SourceError, Declined) as error:
            text = f"{former} does not replicate from the cluster yet: {error}"
            progress.warnings.append(f"{text}. Then: kingbus source readmit {former}")


def blocked(source: Address, sessions: str) -> str:
    """Return the message for a switchover that these sessions block."""
    return f"{source} cannot be made read-only because of {sessions}. Let that finish or KILL it, and try again"


def _await_long_writes(source: Address, server: ManagedServer) -> None:
    """Give long write statements a moment to end. Waiting for them in SET read_only would stall all other writes."""
    deadline = time.monotonic() + COMMITS
    while sessions := server.long_writes():
        if time.monotonic() > deadline:
            raise Declined(HTTPStatus.CONFLICT, blocked(source, sessions))
        time.sleep(_POLL)
