"""A promotion, step by step: the source is closed, another server takes its place and is opened, and the former source
replicates from the cluster. `leader.failover` has the rules.
"""

from __future__ import annotations

import contextlib
import logging
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Final

from kingbus_node.binlog.constants import Flavor
from kingbus_node.cluster.reign import Reign
from kingbus_node.config import Address
from kingbus_node.leader.promotion import (
    FACT_EVENTS,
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
from kingbus_node.leader.servers import Servers
from kingbus_node.leader.switching import Switching, explained
from kingbus_node.serve.users import clear_password
from kingbus_node.source.connection import QueryError
from kingbus_node.source.errors import Disconnected, SourceError
from kingbus_node.source.managed import LOCKED, SERVERS, Door, ManagedServer, Script, Upstream
from kingbus_node.source.reader import SourceState
from kingbus_node.source.resume import known_identity
from kingbus_node.store.entry import Json
from kingbus_node.util.declined import Declined

logger = logging.getLogger(__name__)

_GLANCE: Final = 0.005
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
            self._servers.note(reign, {FACT_OPENED: False, **events_of(now)})
        progress.closed = time.monotonic()
        try:
            with progress.step(f"{source} takes no more writes", str(source)):
                former.refuse_writes(self._servers.until())
            final = former.look()
        except QueryError as error:
            if error.code != LOCKED or self._servers.reads(source):
                raise Declined(
                    HTTPStatus.CONFLICT, f"{source} can't be closed, for a statement there does not end: {error}"
                ) from error
            former.shut(self._servers.until())
            final = former.look()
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
            *filter(None, [lost, own and f"has transactions that the cluster has not: {own}"]),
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
                if events := server.enable_events(listed(self._servers.state, FACT_RESTING)):
                    logger.info("promotion: events run at %s now: %s", target, ", ".join(events))
            except SourceError as error:
                text = f"events of the former source do not run at {target} yet: {error}"
                logger.warning("promotion: %s", text)
                progress.warnings.append(text)
            self._servers.note(reign, {}, over=wanted)  # not before: the next leader would not enable the events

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
                    self.readmit(reign, former, server)
        except (SourceError, Declined) as error:
            text = f"{former} does not replicate from the cluster yet: {error}"
            progress.warnings.append(f"{text}. Then: kingbus source readmit {former}")

    def readmit(self, reign: Reign, endpoint: Address, server: ManagedServer) -> None:
        """Has a server replicate from the cluster; ``Declined`` when it has what the cluster has not."""
        reign.check()
        look = server.look()
        self._servers.note_beginning(reign, endpoint, look)
        if look.identity == known_identity(self._servers.state):
            raise Declined(HTTPStatus.CONFLICT, f"{endpoint} is the source by another name, or has a copy of its disk")
        is_fit = not (why_not_replica(look, self._servers.state) or self._servers.own(look))
        if is_fit or self._servers.was_source(endpoint, look):
            server.shut(self._servers.until())
            look = server.look()
        if lost := why_not_replica(look, self._servers.state):
            raise Declined(HTTPStatus.CONFLICT, f"{endpoint} {lost}")
        if own := self._servers.own(look):
            raise Declined(
                HTTPStatus.CONFLICT,
                f"{endpoint} has transactions that nobody else has: {own}. If it was the source, and protected, no "
                "client was told of them. docs/failover.md says how to look at them, and how to make it anew",
                own=own,
            )
        try:
            server.refuse_writes(self._servers.until())
        except QueryError as error:
            if error.code != LOCKED:
                raise
            text = f"commits still wait at {endpoint} that nobody acknowledges: restart it, and try again"
            raise Declined(HTTPStatus.CONFLICT, text) from error
        server.demand_nothing(self._servers.until())
        upstream = self._servers.upstream()
        password = None if upstream is None else clear_password(self._servers.config.serve.users_file, upstream.user)
        if upstream is None or password is None:
            whom = "with which account" if upstream else "at which address"
            raise Declined(
                HTTPStatus.CONFLICT,
                f"it is not known {whom} {endpoint} can replicate from this cluster: make it a replica yourself",
            )
        server.replicate(upstream, password, self._servers.until())
        server.let_read(self._servers.until())

    def rehearse(self, target: Address, former: Address) -> list[Step]:
        """What would be done, and how long what can be tried takes now."""
        flavor, begun = self._servers.state.flavor or Flavor.MYSQL, time.monotonic()
        with self._servers.connect(target) as server:
            server.look()
            trip = time.monotonic() - begun
            executed = self._servers.state.executed
            applied = executed is None or server.await_applied(executed, 4)
            applies = time.monotonic() - begun - trip if applied else None

        def written(write: Callable[[ManagedServer], object]) -> list[str]:
            script = Script()
            write(SERVERS[flavor](script))
            return script.lines

        def replicates(server: ManagedServer) -> None:
            server.shut()
            server.demand_nothing()
            upstream = self._servers.upstream() or Upstream("THIS CLUSTER", 3306, "REPLICATION USER")
            server.replicate(upstream, "PASSWORD")
            server.let_read()

        old, new = str(former), str(target)
        lag = self._work.status().lag_seconds
        seen = self._servers.seen.get(former)
        is_gone = seen is not None and seen.failed
        closing = [
            Step(f"{old} takes no more writes", trip, old, written(lambda one: one.refuse_writes())),
            Step("the cluster gets the last of them", lag),
        ]
        joining = Step(f"{old} ends its connections, and replicates from the cluster", trip, old, written(replicates))
        return [
            *([] if is_gone else closing),
            Step(f"{new} applies everything", applies, new),
            Step(f"{new} replicates no more", trip, new, written(lambda one: one.pause_replication())),
            Step("its commits wait for the cluster", trip, new, written(lambda one: one.demand_acknowledgements())),
            Step(f"the cluster reads from {new}", None),
            Step(f"{new} forgets whose replica it was", trip, new, written(lambda one: one.end_replication())),
            Step(f"{new} is opened", trip, new, written(lambda one: one.open())),
            *([] if is_gone else [joining]),
        ]
