"""Skips the events that a MariaDB replica already has or did not ask for.

The rules follow MariaDB 10.11.19 (`send_event_to_slave` in sql/sql_repl.cc):

1. The replica's position has one GTID per domain. In each domain, event groups are skipped up to and including that
   GTID. Earlier groups from other servers are skipped too, because they were executed before it.
2. When a domain's GTID is reached, an artificial GTID_LIST reports all that this dump has sent or skipped so far. It
   follows the group with that GTID. If the binlog lacks that GTID but has a higher one from the same server, it follows
   the higher one's GTID event; in strict mode, that is an error.
3. A domain that the server does not know may belong to another server, and is ignored until an event arrives in it.
   Then the log must have the replica's GTID. If not, MariaDB refuses permanently. Here the GTID may still be on its
   way, so the replica is asked to reconnect and then goes through the usual checks.
4. With START SLAVE UNTIL master_gtid_pos, groups after that position are skipped, as are domains that it does not name.
   When all its domains have reached it, the stream ends with a GTID_LIST that says so. With UNTIL SQL_BEFORE_GTIDS
   (MariaDB 11.8.9), the groups at that position are skipped too. The replica relies on this: it checks nothing itself.
5. ANNOTATE_ROWS (the statement text) is sent only to clients that ask for it or cannot handle a gap in its place. A
   replica that predates GTIDs gets substitutes for the events that it does not understand (`old_replicas`).
6. FORMAT_DESCRIPTION events keep their creation time once the replica's position has been reached.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

import numpy as np

from kingbus_node.binlog.constants import EventType
from kingbus_node.binlog.event import parse_gtid_list
from kingbus_node.binlog.groups import MariadbGroups
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.serve.dump.artificial import ArtificialEvents
from kingbus_node.serve.dump.filters import BlockPlan
from kingbus_node.serve.dump.live_block import LiveBlock
from kingbus_node.serve.dump.old_replicas import MariadbCapability, OldReplica
from kingbus_node.serve.dump.refusals import (
    IRREPLACEABLE_GTID,
    diverged_error,
    not_in_binlog,
    retryable_error,
    sequence_gap,
)
from kingbus_node.store.blockview import BlockView, Bools, Ints
from kingbus_node.wire.errors import MySQLError

_UNGROUPED: Final = (
    EventType.ROTATE,
    EventType.STOP,
    EventType.FORMAT_DESCRIPTION,
    EventType.START_ENCRYPTION,
    EventType.GTID_LIST,
    EventType.BINLOG_CHECKPOINT,
)
"""Events that belong to no group. Each ends the preceding group."""


@dataclass(slots=True)
class Position:
    """A replica's start or stop position: one GTID per domain."""

    gtids: dict[int, MariadbGtid] = field(default_factory=dict)
    unknown_domains: set[int] = field(default_factory=set)  # the domains that the server does not know

    @property
    def reached(self) -> bool:
        """Whether nothing is left to skip in any known domain."""
        return self.unknown_domains.issuperset(self.gtids)


def missing_gtid_error(gtid: MariadbGtid, executed: MariadbState) -> MySQLError | None:
    """Return the error for a replica that starts at `gtid`, or None if `executed` contains that GTID."""
    if executed.has(gtid):
        return None
    newest = executed.newest(gtid.domain)
    return diverged_error(gtid) if newest is not None and newest.sequence >= gtid.sequence else not_in_binlog(gtid)


@dataclass(frozen=True, slots=True, order=True)
class _PendingList:
    """A GTID_LIST to insert for a group of the block. Group -1 is the one continued from the previous block."""

    group: int
    until: bool = False  # the stream ends with this event


@dataclass(slots=True)
class _Groups:
    """The event groups of a block."""

    view: BlockView
    rows: Ints  # the events that begin a group or belong to none
    is_gtid: Bools  # which of `rows` begin a group
    gtids: MariadbGroups
    skip: Bools  # for each group, whether it is skipped

    @classmethod
    def of(cls, view: BlockView, checksum: bool) -> _Groups:
        begins = view.types == EventType.MARIADB_GTID
        rows = np.flatnonzero(begins | np.isin(view.types, _UNGROUPED))
        is_gtid = begins[rows]
        gtids = view.mariadb_groups(rows[is_gtid], checksum)
        return cls(view, rows, is_gtid, gtids, np.zeros(len(gtids), np.bool_))

    def first_row(self, group: int) -> int:
        """Return the row of the group's GTID event."""
        return int(self.rows[np.flatnonzero(self.is_gtid)[group]])

    def end_row(self, group: int) -> int | None:
        """Return the row after the group's last event, or None if the group continues in the next block."""
        following = 0 if group < 0 else int(np.searchsorted(self.rows, self.first_row(group))) + 1
        if following < len(self.rows):
            return int(self.rows[following])
        return None if self.view.ends_in_transaction else len(self.view)

    def skipped_events(self, carried: bool) -> Bools:
        """Return for each event whether it is skipped. `carried`: the group from the previous block is skipped."""
        decided = np.zeros(len(self.rows) + 1, np.bool_)
        decided[0] = carried
        decided[1:][self.is_gtid] = self.skip
        return np.repeat(decided, np.diff(self.rows, prepend=0, append=len(self.view)))


class MariadbFilter:
    """Skips what a MariaDB replica has or did not ask for, and inserts GTID_LIST events that update its position."""

    def __init__(
        self,
        artificial: ArtificialEvents,
        *,
        annotate: bool,
        start: Position | None = None,
        until: Position | None = None,
        stop_before: bool = False,
        strict: bool = False,
        capability: int = MariadbCapability.GTID,
        executed: Callable[[], MariadbState] = MariadbState,
    ) -> None:
        """`annotate`: the client asked for ANNOTATE_ROWS events. `start` is None for a dump by file and position.
        `stop_before`: the groups that `until` names are not sent.
        `executed` returns the log's current GTID state, to check domains that were unknown at the start (rule 3).
        """
        self._artificial = artificial
        self._annotate = annotate
        self.omits_annotations = not annotate and capability >= MariadbCapability.TOLERATE_HOLES
        self._old_replica = OldReplica(capability) if capability < MariadbCapability.GTID else None
        self._start = start if start is not None else Position()
        self._until = until
        self._stop_before = stop_before
        # The UNTIL position was reached before anything was sent.
        self._until_at_start = until is not None and not until.gtids
        self._strict = strict
        self._executed = executed
        self._passed = MariadbState()  # sent or skipped by this dump; tracked while there is a position to reach
        self._skipping = False  # the previous block ended in a skipped group
        self._pending: list[_PendingList] = []  # to insert when that group ends
        self._end = 0  # where the last block ended

    @property
    def _active(self) -> bool:
        return bool(self._start.gtids) or self._until is not None or self._skipping or bool(self._pending)

    @property
    def done(self) -> bool:
        return self._annotate and self._old_replica is None and not self._active

    @property
    def clears_created(self) -> bool:
        return not self._start.reached

    @property
    def shareable(self) -> bool:
        return self._old_replica is None and self._until is None and not self._skipping and not self._pending

    def admit(self, block: LiveBlock) -> bool:
        if waiting := self._start.gtids:
            if any(gtid.domain in waiting for gtid in block.mariadb_gtids):
                return False
            for gtid in block.mariadb_gtids:
                self._passed.update(*gtid)
            self._end = block.end_pos
        return True

    def start_file(self) -> None:
        """Do nothing: the events at the start and end of a file belong to no group."""

    def at_end(self) -> bytes | None:
        return None

    def overdue_event(self) -> bytes | None:
        return None

    def plan(self, view: BlockView) -> BlockPlan | None:
        plan = self._plan(view)
        if self._old_replica is not None:
            plan.keep &= ~self._old_replica.omitted_events(view)
            row = self._old_replica.replace(
                view, plan.keep, annotate=self._annotate, checksum=self._artificial.checksum
            )
            if row is not None:
                plan.fail_at(row, IRREPLACEABLE_GTID)
        return None if plan.sends_all else plan

    def _plan(self, view: BlockView) -> BlockPlan:
        keep = view.types != EventType.ANNOTATE_ROWS if self.omits_annotations else np.ones(len(view), np.bool_)
        if not self._active:
            return BlockPlan(keep, carried=True)
        groups = _Groups.of(view, self._artificial.checksum)
        plan = BlockPlan(keep, carried=not self._skipping)
        pending = self._pending
        pending += self._reach_start(groups, plan)
        if self._until is not None:
            pending += self._reach_until(groups, self._until)
        self._insert_gtid_lists(groups, pending, plan)
        keep &= ~groups.skipped_events(self._skipping)
        if len(groups.rows):
            self._skipping = bool(groups.is_gtid[-1] and groups.skip[-1])
        self._skipping = self._skipping and view.ends_in_transaction
        if len(view):
            self._end = view.end_position(len(view) - 1)
        return plan

    def _reach_start(self, groups: _Groups, plan: BlockPlan) -> list[_PendingList]:
        """Skip the groups up to the replica's position. Return the GTID_LISTs to insert where it is reached."""
        out: list[_PendingList] = []
        gtids = groups.gtids
        for domain, gtid in list(self._start.gtids.items()):
            in_domain = np.flatnonzero(gtids.domain == domain)
            if not len(in_domain):
                continue
            if domain in self._start.unknown_domains:
                error = missing_gtid_error(gtid, self._executed())
                if error is not None:
                    plan.fail_at(groups.first_row(int(in_domain[0])), retryable_error(error))
                    continue
                self._start.unknown_domains.discard(domain)
            reached = in_domain[(gtids.server[in_domain] == gtid.server) & (gtids.sequence[in_domain] >= gtid.sequence)]
            if not len(reached):
                groups.skip[in_domain] = True
                continue
            first = int(reached[0])
            exact = int(gtids.sequence[first]) == gtid.sequence
            groups.skip[in_domain[in_domain < first]] = True
            groups.skip[first] = exact
            if self._strict and not exact:
                plan.fail_at(groups.first_row(first), sequence_gap(gtid))
            out.append(_PendingList(first))
            del self._start.gtids[domain]
        return out

    def _reach_until(self, groups: _Groups, until: Position) -> list[_PendingList]:
        """Skip the groups after the UNTIL position. Return the final GTID_LIST once all domains have reached it."""
        view = groups.view
        gtids = groups.gtids
        for row in np.flatnonzero(view.types == EventType.GTID_LIST).tolist():
            self._passed = parse_gtid_list(view.event(row), self._artificial.checksum)
        wanted = np.zeros(len(gtids), np.bool_)
        last = -1
        for domain, gtid in list(until.gtids.items()):
            in_domain = np.flatnonzero(gtids.domain == domain)
            reached = in_domain[(gtids.server[in_domain] == gtid.server) & (gtids.sequence[in_domain] >= gtid.sequence)]
            if not len(reached):
                wanted[in_domain] = True
                continue
            first = int(reached[0])
            wanted[in_domain[in_domain < first]] = True
            wanted[first] = not self._stop_before and int(gtids.sequence[first]) == gtid.sequence
            last = max(last, first)
            del until.gtids[domain]
        groups.skip |= ~wanted
        return [_PendingList(last, until=True)] if last >= 0 and not until.gtids else []

    def _insert_gtid_lists(self, groups: _Groups, pending: list[_PendingList], plan: BlockPlan) -> None:
        """Insert the GTID_LIST events. Defer those whose group continues in the next block."""
        self._pending = []
        view = groups.view
        if self._until_at_start and len(view):
            # The UNTIL position is already reached: send only the start of the file.
            plan.stop = min(2, len(view))
            plan.inserts.append((plan.stop, self._gtid_list(view, plan.stop, until_reached=True)))
            return
        upto = -1
        for item in sorted(pending):
            self._mark_passed(groups.gtids, upto + 1, item.group + 1)
            upto = item.group
            row = groups.end_row(item.group)
            if not item.until and item.group >= 0 and not groups.skip[item.group]:
                row = groups.first_row(item.group) + 1  # rule 2: the group itself is sent
            if row is None:
                self._pending.append(_PendingList(-1, item.until))
                continue
            plan.inserts.append((row, self._gtid_list(view, row, until_reached=item.until)))
            if item.until:
                plan.stop = row
        self._mark_passed(groups.gtids, upto + 1, len(groups.gtids))

    def _gtid_list(self, view: BlockView, row: int, *, until_reached: bool) -> bytes:
        """Build the GTID_LIST event that goes before event `row`."""
        position = view.end_position(row - 1) if row else self._end
        return self._artificial.gtid_list(self._passed, position, until_reached=until_reached)

    def _mark_passed(self, gtids: MariadbGroups, first: int, stop: int) -> None:
        """Record the groups from `first` up to, but excluding, `stop` as sent or skipped."""
        for gtid in gtids.take(np.arange(first, stop)).gtids():
            self._passed.update(*gtid)
