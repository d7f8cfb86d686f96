"""What the leader does for the source's servers unasked, while none is being promoted: each has the door that it should
have, the log knows what can be seen of them only for a while, and a source that is gone for everybody is replaced.
The last also while it waits to be opened. `leader.failover` has the rules.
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
from kingbus_node.cluster import asking
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.reign import Reign
from kingbus_node.config import Address
from kingbus_node.leader.promoting import Progress, Promoting
from kingbus_node.leader.promotion import FACT_NEXT, FACT_OPENED, FACT_PROTECTED, Promotion, events_of
from kingbus_node.leader.protection import FACT_LACK, listed, why_open
from kingbus_node.leader.reading import LeaderWork
from kingbus_node.leader.servers import Servers
from kingbus_node.source.errors import Refused, SourceError
from kingbus_node.source.managed import Door, Look
from kingbus_node.source.reader import SourceState
from kingbus_node.source.resume import known_identity
from kingbus_node.source.settings import accepted_missing, is_stopped
from kingbus_node.store.entry import Json
from kingbus_node.util.declined import Declined

logger = logging.getLogger(__name__)

_SENT: Final = 0.02
"""Seconds in which this node learns that what a replica was sent is committed."""
_HANDOVER: Final = 10.0
_REACH: Final = "reach"
_REACH_SECONDS: Final = 5.0


class Minding:
    """See the module. For one thread, which calls each method again and again."""

    def __init__(
        self,
        servers: Servers,
        cluster: Cluster,
        work: LeaderWork,
        promoting: Promoting,
        begin: Callable[[Reign, Promotion], object],
    ) -> None:
        """`begin`: writes down that a server shall be promoted."""
        self._servers = servers
        self._cluster = cluster
        self._work = work
        self._promoting = promoting
        self._begin = begin
        self._unacknowledged = "", 0  # the source, and the commits that it has told clients of unacknowledged
        self._full: set[Address] = set()  # those that were closed, and may have clients still
        asking.answer(cluster, _REACH, self._reaches)

    def mind_source(self, reign: Reign) -> None:
        """A source that was restarted is closed: it is opened when the log has all that it has."""
        source = self._servers.source()
        look = self._servers.look(source)
        if look is None:
            return
        self._servers.note_beginning(reign, source, look)
        opened = self._servers.state.facts.get(FACT_OPENED)
        if opened is False and is_stopped(self._servers.state.facts):
            text = f"applications are not sent to {source} while it is not read. If it is the source still"
            raise Declined(HTTPStatus.CONFLICT, f"{text}: kingbus source start")
        is_known = opened == {"server": str(source)}  # and not marked as closing by a switchover
        if lost := self._lost_by(source, look):
            if look.door is not Door.CLOSED:
                self._servers.note(reign, {FACT_OPENED: False})
                with self._servers.changing(source) as connection:
                    connection.shut(self._servers.until())
                    connection.stop_writes(self._servers.until())
            text = f"{source} lacks transactions that the cluster has from it, as if it was restored: {lost}"
            raise Declined(HTTPStatus.CONFLICT, f"{text}. It is closed, and another server is to take its place")
        if look.door is Door.OPEN:
            known: dict[str, Json] = {FACT_OPENED: {"server": str(source)}, **self._servers.known_by(look)}
            self._servers.note(reign, known | events_of(look))
            if not look.demands and self._work.status().state is SourceState.CONNECTED:
                logger.info("from now on the commits of %s wait for this cluster", source)
                others: list[Json] = [one for one in self._servers.protected() if one != str(source)]
                unprotected: dict[str, Json] = {FACT_PROTECTED: others or None}
                self._servers.note(reign, unprotected)  # until the log has what was confirmed before
                with self._servers.changing(source) as connection:
                    connection.demand_acknowledgements(self._servers.until())
                self._work.resume()  # so that it connects as one that acknowledges
        elif look.upstream is not None and str(source) not in listed(self._servers.state, FACT_NEXT):
            raise Declined(HTTPStatus.CONFLICT, f"{source} is closed, and a replica: it is not opened")
        elif is_known and look.touched:
            raise Declined(
                HTTPStatus.CONFLICT, f"somebody has closed {source}: who did so has to open it, or restart it"
            )
        else:
            logger.info("%s was started closed, and is opened when the log has all that it has", source)
            self._promoting.open(reign, source, Progress())

    def _lost_by(self, source: Address, look: Look) -> str:
        """What it lacks of what the log held before it was looked at, as text."""
        seen = self._servers.seen.get(source)
        held = None if seen is None else self._servers.held_before(seen.at)
        accepted = accepted_missing(self._servers.state.facts)
        if held is None or accepted:  # somebody has taken it as it is
            return ""
        return look.lost(held)

    def mind_others(self, reign: Reign) -> None:
        """Nobody writes to another server, nor reads what only that has."""
        source, troubles = self._servers.source(), []
        for endpoint, seen in self._servers.seen.items():
            look = seen.present
            if endpoint != source and look is not None and not self._fits(endpoint, look):
                try:
                    self._mind_other(reign, endpoint)
                except SourceError as error:  # the servers behind it have their turn all the same
                    troubles.append(f"{endpoint}: {error}")
        if troubles:
            raise Declined(HTTPStatus.CONFLICT, "; ".join(troubles))

    def _mind_other(self, reign: Reign, endpoint: Address) -> None:
        with self._servers.changing(endpoint) as server:
            look = server.look()
            self._servers.note_beginning(reign, endpoint, look)
            time.sleep(_SENT)  # a replica may have been sent what this node is about to take for committed
            reign.check()
            if self._fits(endpoint, look):
                return
            if self._is_left_over(endpoint, look):
                logger.info("%s replicates again: it was about to be promoted by another leader", endpoint)
                server.demand_nothing(self._servers.until())
                if str(endpoint) in self._servers.protected():
                    server.resume_replication(self._servers.until())
            if self._servers.needs_fencing(endpoint, look):
                if look.door is not Door.CLOSED or endpoint in self._full:
                    logger.warning("fencing %s: it is neither the source nor a replica of the cluster", endpoint)
                    self._full.add(endpoint)
                    server.shut(self._servers.until())
                    self._full.discard(endpoint)
                server.stop_writes(self._servers.until())
                return
            self._full.discard(endpoint)
            server.refuse_writes(self._servers.until())
            server.let_read(self._servers.until())

    def _fits(self, endpoint: Address, look: Look) -> bool:
        """Whether a server that is not the source has the door that it should have."""
        if endpoint in self._full:
            return False
        if look.identity == known_identity(self._servers.state):
            return True  # it may be the source, by another name
        if self._servers.needs_fencing(endpoint, look):
            return look.door is Door.CLOSED and not look.events and (look.read_only or look.waits)
        if look.upstream is None or not self._servers.may_change(endpoint, look):
            return True
        if self._is_left_over(endpoint, look):
            return False
        waits = self._servers.is_detached(look) or bool(look.upstream.trouble)
        return look.door is Door.READABLE or (look.door is Door.CLOSED and waits)

    def _is_left_over(self, endpoint: Address, look: Look) -> bool:
        """Whether it is a replica that a leader was about to promote, and then nobody did. Not one that people have
        stopped.
        """
        if look.upstream is None:
            return False
        return look.semi_sync or (not look.upstream.runs and str(endpoint) in self._servers.protected())

    def note_servers(self, reign: Reign) -> None:
        """What can be seen of them only for a while."""
        source, state = self._servers.source(), self._servers.state
        lack = listed(state, FACT_LACK)
        written = self._servers.look(source)
        for endpoint, seen in self._servers.seen.items():
            look = seen.present
            if look is None:
                continue
            self._servers.note_beginning(reign, endpoint, look)
            if (
                look.flavor is Flavor.MARIADB
                and endpoint != source
                and look.upstream is not None
                and written is not None
                and look.server_id == written.server_id
                and str(endpoint) not in lack
            ):
                lack.append(str(endpoint))
        self._servers.note(reign, {FACT_LACK: [*lack] or None})
        self._servers.note_upstream(reign)

    def note_protection(self, reign: Reign) -> None:
        """See `FACT_PROTECTED`."""
        source = self._servers.source()
        look = self._servers.look(source)
        known = self._servers.protected()
        if look is None:
            return  # what was so when it answered
        former, told = self._unacknowledged
        self._unacknowledged = str(source), look.unacknowledged
        has_lapsed = former == str(source) and look.unacknowledged > told  # between two looks
        sure = str(source) in known and not has_lapsed
        opens = why_open(source, look, self._servers.state)
        safe = not look.lapses and not opens and (sure or (self._servers.reads(source) and not self._servers.own(look)))
        kept = [one for one in known if one != str(source) and self._is_stopped(Address.parse(one))]
        self._servers.note(reign, {FACT_PROTECTED: [*([str(source)] if safe else []), *kept] or None})

    def _is_stopped(self, endpoint: Address) -> bool:
        """Whether a server that is not the source may still be as a leader has stopped it."""
        look = self._servers.look(endpoint)
        return look is None or (look.upstream is not None and not look.upstream.runs)

    def mind_loss(self, reign: Reign) -> None:
        """Promotes another server when the source is gone for everybody."""
        source, failover = self._servers.source(), self._servers.config.source.failover
        seen = self._servers.seen.get(source)
        if seen is None or seen.silent_for < failover.after or self._work.status().state is SourceState.CONNECTED:
            return
        gone = f"{source} is away for {seen.silent_for:.0f} s"
        if self._servers.state.flavor is not Flavor.MYSQL:
            raise Declined(
                HTTPStatus.CONFLICT, f"{gone}. Only a MySQL is replaced without an order: kingbus source promote"
            )
        if not self._servers.is_protected():
            raise Declined(HTTPStatus.CONFLICT, f"{gone}, and was not protected: kingbus source promote --accept-loss")
        target = self._best()
        if target is None:
            raise Declined(HTTPStatus.CONFLICT, f"{gone}, and no other server can take its place")
        reached, silent = self._asked(source)
        if reached is not None:
            logger.warning("%s, but %s reaches it, and shall lead", gone, reached)
            self._cluster.transfer(reached, time.monotonic() + _HANDOVER)
            return
        if silent:
            raise Declined(HTTPStatus.CONFLICT, f"{gone}, but no other node says whether it reaches it")
        with self._servers.connect(target) as server:
            if server.reaches(source):
                raise Declined(
                    HTTPStatus.CONFLICT, f"{gone} for the cluster, but {target} reaches it: mend the network"
                )
        logger.warning("%s, for all nodes, and for %s, which takes its place", gone, target)
        self._begin(reign, Promotion(0, str(target), str(source), automatic=True))

    def _best(self) -> Address | None:
        """The server that has most of what the log holds, of those that can take over."""
        able = [Address.parse(one.server) for one in self._servers.candidates() if one.able]
        held = self._servers.state.executed

        def lacks(endpoint: Address) -> int:
            look = self._servers.look(endpoint)
            if look is None or not isinstance(held, GtidSet) or not isinstance(look.executed, GtidSet):
                return 0
            return (held - look.executed).count

        return min(able, key=lacks, default=None)

    def _asked(self, source: Address) -> tuple[str | None, bool]:
        """A node that reaches the source, if there is one; and whether nobody has answered. ``Declined`` when a server
        answers that lets nobody in.
        """
        silent, own = True, self._cluster.address
        for member in (one for one in self._cluster.members() if one.address != own and one.role == "voter"):
            with contextlib.suppress(asking.UnansweredError):
                told = asking.ask(self._cluster, member, _REACH, str(source), _REACH_SECONDS)
                if told is True:
                    return member.name, False
                if isinstance(told, str):
                    text = (
                        f"{source} answers, and refuses: {told}. Is it another server now? Then: kingbus source promote"
                    )
                    raise Declined(HTTPStatus.CONFLICT, text)
                silent = silent and told is not False
        return None, silent

    def _reaches(self, question: object) -> object:
        """Another node asks whether this one reaches a server: whether it is the source still, or why it lets nobody
        in. Only about those that it knows.
        """
        servers = {str(one): one for one in self._servers.settings().servers}
        endpoint = servers.get(str(question))
        if endpoint is None:
            return None
        try:
            with self._servers.connect(endpoint) as server:
                return server.look().identity == known_identity(self._servers.state)
        except Refused as error:
            return str(error)
        except SourceError:
            return False
