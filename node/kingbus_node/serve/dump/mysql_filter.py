"""Skips the transactions that are in a MySQL replica's GTID set.

The rules follow MySQL 9.7.4:

1. A transaction whose GTID is in the replica's set is skipped, from its GTID event up to the next GTID or ROTATE event.
   So a STOP event after a skipped transaction is skipped too.
2. After skipping, a heartbeat updates the replica's position, which would otherwise lag. It is sent before the next
   event, or at the end of the log. At the end of a file none is needed, because the next ROTATE gives the position.
3. During a long skip, a heartbeat is sent every heartbeat period.
4. An anonymous transaction in a GTID dump is an error.

The replica's set is checked only while it has GTIDs that the dump has not passed. For a replica that got all its
transactions from this log, none remain once it has caught up.
"""

import numpy as np

from kingbus_node.binlog.constants import EventType
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.serve.dump.artificial import ArtificialEvents
from kingbus_node.serve.dump.filters import BlockPlan
from kingbus_node.serve.dump.live_block import LiveBlock
from kingbus_node.serve.dump.refusals import anonymous_transaction
from kingbus_node.store.blockview import BlockView, Bools


class MysqlFilter:
    """Skips the transactions that a MySQL replica already has, in a dump by GTID set (COM_BINLOG_DUMP_GTID)."""

    done = False  # rule 4 always applies
    omits_annotations = False

    def __init__(self, to_skip: GtidSet, artificial: ArtificialEvents, *, clears_created: bool) -> None:
        """`to_skip`: the replica's GTIDs that may still appear. `clears_created` (see `Filter`) applies to all
        files.
        """
        self._to_skip = to_skip
        self._artificial = artificial
        self.clears_created = clears_created
        self._skipping = False  # the last event was skipped
        self._skipped_to = 0  # the end position of that event
        self._position_sent = True  # the replica has been sent that position

    @property
    def shareable(self) -> bool:
        return self._position_sent and not self._skipping

    def admit(self, block: LiveBlock) -> bool:
        if block.has_anonymous_gtid:
            return False
        if self._to_skip:
            for gtid in block.mysql_gtids:
                if self._to_skip.has(*gtid):
                    return False
        return True

    def start_file(self) -> None:
        self._skipping = False
        self._position_sent = True

    def plan(self, view: BlockView) -> BlockPlan | None:
        anonymous = view.types == EventType.ANONYMOUS_GTID
        if anonymous.any():
            row = int(np.argmax(anonymous))
            position = view.end_position(row - 1) if row else int(view.block.records[0]["start_pos"])
            plan = self._plan(view) or BlockPlan.for_all(view)
            plan.error = row, anonymous_transaction(self._artificial.file, position)
            return plan
        if not self._to_skip and not self._skipping and self._position_sent:
            return None
        return self._plan(view)

    def _plan(self, view: BlockView) -> BlockPlan | None:
        begins = (view.types == EventType.GTID) | (view.types == EventType.GTID_TAGGED)
        rows = np.flatnonzero(begins | (view.types == EventType.ROTATE))
        skip = np.zeros(len(rows) + 1, np.bool_)
        skip[0] = self._skipping
        gtids = begins[rows]
        if self._to_skip and gtids.any():
            groups = view.mysql_groups(rows[gtids], self._artificial.checksum)
            found = groups.contained_in(self._to_skip)
            if found.any():
                skip[1:][gtids] = found
                self._to_skip -= groups.take(np.flatnonzero(found)).gtids()
        if not skip.any() and self._position_sent:
            return None
        # A row decides for the events up to the next row, skip[0] for those before the first.
        skipped = np.repeat(skip, np.diff(rows, prepend=0, append=len(view)))
        plan = BlockPlan(~skipped, carried=not self._skipping)
        if len(view):
            self._insert_heartbeats(plan, view, skipped)
        return plan

    def _insert_heartbeats(self, plan: BlockPlan, view: BlockView, skipped: Bools) -> None:
        """Insert a heartbeat with the new position after each skipped range. Record whether the block ends in one."""
        if not self._position_sent and not skipped[0]:
            plan.inserts.append((0, self._artificial.heartbeat(self._skipped_to)))
        for row in (np.flatnonzero(skipped[:-1] & ~skipped[1:]) + 1).tolist():
            plan.inserts.append((row, self._artificial.heartbeat(view.end_position(row - 1))))
        self._skipping = bool(skipped[-1])
        self._position_sent = not self._skipping
        if self._skipping:
            self._skipped_to = view.end_position(len(view) - 1)

    def at_end(self) -> bytes | None:
        event = self._artificial.heartbeat(self._skipped_to) if self._skipping else None
        # Stop skipping: a later event outside any transaction, such as STOP, is sent.
        self.start_file()
        return event

    def overdue_event(self) -> bytes | None:
        if self._position_sent:
            return None
        self._position_sent = True
        return self._artificial.heartbeat(self._skipped_to)
