"""What a cluster can be told to do, by HTTP or the command line: any node takes it, the leader does it.

A thin layer: it checks, proposes, waits for the commit, and turns what can go wrong into answers for people.
"""

from __future__ import annotations

import hmac
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from http import HTTPStatus
from typing import Final

from kingbus_node.cluster.cluster import Born, Cluster
from kingbus_node.cluster.reign import Reign
from kingbus_node.cluster.roster import MemberKind
from kingbus_node.config import Address, Config
from kingbus_node.leader.by_leader import ByLeader, LeaderlessError, leading
from kingbus_node.leader.failover import Failover
from kingbus_node.leader.keeper import RetentionKeeper
from kingbus_node.leader.promotion import Primary, Promoted
from kingbus_node.leader.reading import LeaderWork
from kingbus_node.leader.source_view import SourceDetails, settings_view, source_view
from kingbus_node.leader.switching import PATIENCE, Switching, explained
from kingbus_node.raft.errors import DeadlineError
from kingbus_node.serve.sql.view import PurgeOutcome
from kingbus_node.source import settings
from kingbus_node.source.reader import SourceState
from kingbus_node.source.resume import ReadableLog
from kingbus_node.store.entry import Json
from kingbus_node.store.errors import LaterError
from kingbus_node.store.state import FACT_SETTINGS
from kingbus_node.util.declined import Declined
from kingbus_node.util.tokens import TokenError, TokenFile

_ORDER_SECONDS: Final = 180.0
"""How long the leader is waited for: some orders wait for a member to catch up."""
_LOOK_SECONDS: Final = 3.0
_CLIENT_SECONDS: Final = 10.0
"""How long a client waits for a leader."""
_FIRST_WORD: Final = 5.0
_GLANCE: Final = 0.05


class Orders:
    """See the module. For any thread; `Declined` with a reason for people."""

    def __init__(
        self,
        config: Config,
        log: ReadableLog,
        cluster: Cluster,
        work: LeaderWork,
        keeper: RetentionKeeper,
        switching: Switching,
        failover: Failover,
        init_warnings: Callable[[], Sequence[str]] = tuple,
    ) -> None:
        """`init_warnings` returns what to warn of when a new, empty cluster starts on this node."""
        self._init_warnings = init_warnings
        self._config = config
        self._log = log
        self._cluster = cluster
        self._work = work
        self._keeper = keeper
        self._switching = switching
        self._failover = failover
        token = config.admin.token_file
        self._token = None if token is None else TokenFile(token)
        looks = [self._source, self._primary]
        self._look_by_leader = ByLeader(cluster, "look", _LOOK_SECONDS, looks, self._proof)
        self._purge_by_leader = ByLeader(cluster, "sql-purge", _ORDER_SECONDS, [self._purge])
        self._by_leader = ByLeader(
            cluster,
            "order",
            _ORDER_SECONDS,
            [
                *(self._set_source, self._stop_source, self._start_source, self._switch_source),
                *(self._promote, self._readmit),
                *(self._add_member, self._remove_member, self._transfer, self._purge, self._free_disk),
            ],
            self._proof,
        )

    def _proof(self) -> str:
        """That who gave an order here knows the admin token. Not the token: what crosses the network may be read."""
        if self._token is None:
            return ""
        try:
            return hmac.new(self._token.read().encode(), self._cluster.cluster_id.encode(), "sha256").hexdigest()
        except TokenError as error:
            raise Declined(HTTPStatus.SERVICE_UNAVAILABLE, str(error)) from error

    # -- for any node

    def source(self) -> SourceDetails:
        """The settings of the source, and how it goes."""
        return self._look_by_leader(self._source)

    def set_source(self, changes: Mapping[str, Json]) -> SourceDetails:
        """Changes some of the settings; a source that is being read from is left and connected to again."""
        return self._by_leader(self._set_source, changes)

    def stop_source(self) -> None:
        """Reads no more until it is started. Returns when that is so: what the source writes from then on stays out."""
        self._by_leader(self._stop_source)

    def start_source(self) -> None:
        """Reads again."""
        self._by_leader(self._start_source)

    def switch_source(
        self, changes: Mapping[str, Json], *, force: bool, accept_purged: bool = False, begin_anew: bool = False
    ) -> SourceDetails:
        """Reads from another server, once it is known to hold all that the log holds. Returns when that is so; else
        nothing is changed, and the old source is read on.
        """
        return self._by_leader(self._switch_source, changes, force, accept_purged, begin_anew)

    def primary(self) -> Primary:
        """The server that clients write to, and who could take its place."""
        return self._look_by_leader(self._primary)

    def promote(self, to: str | None, *, lossy: bool, rehearse: bool) -> Promoted:
        """Has another server take the source's place (None: the first that can), and tells how that went. `lossy`: also
        if transactions may be missing. `rehearse`: only tells what would be done.
        """
        return self._by_leader(self._promote, to, lossy, rehearse)

    def readmit(self, server: str) -> None:
        """Makes a former source a replica of this cluster."""
        self._by_leader(self._readmit, server)

    def add_member(self, name: str, address: str, role: MemberKind, priority: int) -> None:
        """Takes in a node; returns when that is committed. It catches up first, and votes then."""
        self._by_leader(self._add_member, name, address, role, priority)

    def remove_member(self, name: str) -> None:
        """Removes a member by name or address; returns when that is committed."""
        self._by_leader(self._remove_member, name)

    def transfer(self, to: str | None) -> str:
        """Hands the leadership over; the new leader's name."""
        return self._by_leader(self._transfer, to)

    def purge(self, to: str | None, before: float | None, *, dry_run: bool = False) -> PurgeOutcome | None:
        """Drops the binlogs before the one named `to`, or those that ended before a time (Unix seconds), but for what a
        connected replica reads. None: nothing went. `dry_run`: only tells what would go.
        """
        return self._by_leader(self._purge, to, before, dry_run)

    def free_disk(self, to: str | None, before: float | None, *, dry_run: bool = False) -> int:
        """Delete the local copies of the archived files that `purge` selects, and return the leader's bytes freed."""
        try:
            return self._by_leader(self._free_disk, to, before, dry_run)
        except Declined as refusal:
            if refusal.status != HTTPStatus.NOT_IMPLEMENTED:
                raise
            raise Declined(
                HTTPStatus.NOT_IMPLEMENTED,
                "the leader runs an older version without --keep-archived, so nothing was deleted: upgrade it, or "
                "move the leadership with `kingbus leader transfer`",
            ) from refusal

    def purge_for_client(self, to: str | None, before: float | None) -> PurgeOutcome | None:
        """The same for somebody who may do it in SQL, and knows no admin token."""
        deadline = time.monotonic() + _CLIENT_SECONDS
        while True:
            try:
                return self._purge_by_leader(self._purge, to, before, False)
            except LeaderlessError:
                if time.monotonic() > deadline:
                    raise
            time.sleep(_GLANCE)

    # -- the source

    def _source(self) -> SourceDetails:
        self._cluster.reign()
        return self._details()

    def _details(self) -> SourceDetails:
        """How it is now: also what an order has led to, whoever leads by then."""
        now, state = self._work.status(), self._log.state
        with explained():
            shown = settings.shown(self._config, state.facts)
        return SourceDetails(
            settings=settings_view(shown),
            status=source_view(now, state, leads=True),
            missing=now.missing,
            identity=now.identity,
            tls=now.tls,
            compression=now.compression,
            warnings=list(now.warnings),
        )

    def _set_source(self, changes: Mapping[str, Json]) -> SourceDetails:
        if "endpoints" in changes and self._config.source.failover.mode != "off":
            raise Declined(
                HTTPStatus.CONFLICT,
                "with source.failover another server becomes the source by `kingbus source promote` only, for its "
                "commits have to wait for this cluster before clients write to it",
            )
        reign = self._order(
            "other settings of the source are being made",
            lambda facts: settings.changed(self._config, facts, changes),
        )
        self._await_source(reign)
        return self._details()

    def _stop_source(self) -> None:
        reign = self._order(
            "the source is being stopped",
            lambda facts: settings.stopped(self._config, facts, value=True),
        )
        with explained():
            if not self._work.await_obeyed(reign, PATIENCE):
                raise DeadlineError(
                    "it was told to stop, but what was read before is not committed yet: has the cluster a quorum?"
                )

    def _start_source(self) -> None:
        reign = self._order(
            "the source is being started",
            lambda facts: settings.stopped(self._config, facts, value=False),
        )
        self._await_source(reign)

    def _await_source(self, reign: Reign) -> None:
        """Until it is read from, or says why not: what is told next is about the new settings. Some seconds at most."""
        deadline = time.monotonic() + _FIRST_WORD
        obeyed = self._work.await_obeyed(reign, _FIRST_WORD)
        while obeyed and time.monotonic() < deadline:
            now = self._work.status()
            if now.error is not None or now.state is not SourceState.CONNECTING:
                return
            time.sleep(_GLANCE)

    def _order(self, what: str, make: Callable[[Mapping[str, Json]], dict[str, Json]]) -> Reign:
        """Puts the settings into the log that `make` makes of those that are there, and has them gone by. Nothing is
        done when they are so already. Gives the reign in which that was so.
        """

        def changes(facts: Mapping[str, Json]) -> dict[str, Json]:
            wanted = make(facts)
            return {} if facts.get(FACT_SETTINGS) == wanted else {FACT_SETTINGS: wanted}

        with explained(), self._switching.turn.take(what):
            reign = self._cluster.reign()
            index = self._work.facts.change(reign, changes, _deadline())
            if index is not None:
                self._work.reconsider(reign, index)  # however late it is committed
                if not reign.wait_committed(index, _deadline()):
                    raise DeadlineError(
                        "it was proposed, but not committed in time; it may still be. Has the cluster a quorum?"
                    )
            return reign

    def _switch_source(
        self, changes: Mapping[str, Json], force: bool, accept_purged: bool, begin_anew: bool
    ) -> SourceDetails:
        reign = self._cluster.reign()
        if begin_anew:
            changes = {"start": "earliest", **changes}
        with explained():
            self._switching.switch(reign, changes, force=force, accept_purged=accept_purged, begin_anew=begin_anew)
        return self._details()

    def _primary(self) -> Primary:
        self._cluster.reign()
        return self._failover.view()

    def _promote(self, to: str | None, lossy: bool, rehearse: bool) -> Promoted:
        with explained():
            return self._failover.rehearse(to) if rehearse else self._failover.promote(to, lossy=lossy)

    def _readmit(self, server: str) -> None:
        with explained():
            self._failover.readmit(server)

    # -- this node

    def begin_cluster(self, cluster_id: str | None, disk: str | None, voters: int) -> Born:
        """A new cluster begins on this node's disk, which must be new."""
        with leading(), explained():
            number = None if disk is None else int(disk)
            warnings = tuple(self._init_warnings())  # before the new cluster stores anything itself
            born = self._cluster.begin_cluster(cluster_id=cluster_id, disk=number, voters=voters, deadline=_deadline())
            return replace(born, warnings=warnings)

    def begin_from_log(self) -> Born:
        """This node's log becomes that of a new cluster: the way out when the majority is gone for good."""
        with leading(), explained():
            return self._cluster.begin_from_log(_deadline())

    # -- the cluster

    def _add_member(self, name: str, address: str, role: MemberKind, priority: int) -> None:
        try:
            parsed = Address.parse(address)
        except ValueError as error:
            raise Declined(HTTPStatus.UNPROCESSABLE_ENTITY, f"address: {error}") from error
        if not parsed.port:
            raise Declined(HTTPStatus.UNPROCESSABLE_ENTITY, f"address: {address} has no port")
        with explained():
            self._cluster.add_member(
                name or str(parsed), str(parsed), role=role, priority=priority, deadline=_deadline()
            )

    def _remove_member(self, name: str) -> None:
        with explained():
            self._cluster.remove_member(name, _deadline())

    def _transfer(self, to: str | None) -> str:
        with explained():
            return self._cluster.transfer(to, _deadline())

    def _purge(self, to: str | None, before: float | None, dry_run: bool) -> PurgeOutcome | None:
        with _archive_errors(), explained():
            return self._keeper.purge(to, before, dry_run=dry_run)

    def _free_disk(self, to: str | None, before: float | None, dry_run: bool) -> int:
        if self._config.archive.url is None:
            raise Declined(HTTPStatus.CONFLICT, "--keep-archived needs an archive, and archive.url is not set")
        with _archive_errors(), explained():
            return self._keeper.free_disk(to, before, dry_run=dry_run)


@contextmanager
def _archive_errors() -> Iterator[None]:
    """Refuse a purge that needs the archive while the archive cannot be read."""
    try:
        yield
    except LaterError as error:
        raise Declined(HTTPStatus.SERVICE_UNAVAILABLE, f"nothing was deleted: {error}") from error


def _deadline() -> float:
    return time.monotonic() + PATIENCE
