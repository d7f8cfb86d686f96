"""Runs a search over the runs and gaps of a cluster or an archive, and knows how much of the range it has covered."""

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from kingbus_node.binlog.commit_time import SECOND, CommitTime
from kingbus_node.jobs.recovery.search.cascades import CascadeFinder
from kingbus_node.jobs.recovery.search.columns import ColumnFilter
from kingbus_node.jobs.recovery.search.model import Criteria, Gap, Match, Note, Run
from kingbus_node.jobs.recovery.search.scanner import Scanner, Watcher
from kingbus_node.jobs.recovery.search.spool import Spool

_MAX_DISORDER: Final = 60 * SECOND
"""How far beyond the range the search reads: commit times need not ascend if the source is a replica."""


class Search:
    """One search.

    :ivar first: the commit time of the first transaction that was read, in Unix microseconds
    :ivar last: that of the last one so far
    """

    def __init__(
        self,
        criteria: Criteria,
        spool: Spool | None = None,
        *,
        columns: ColumnFilter | None = None,
        cascades: CascadeFinder | None = None,
        watch: Watcher | None = None,
        tick: Callable[[], None] = lambda: None,
    ) -> None:
        """With a `spool`, the events of each match are in it until the next result is requested."""
        self._criteria = criteria
        self._tick = tick
        self._scanner = Scanner(criteria, spool, watch, columns, cascades)
        self.first: int | None = None
        self.last: int | None = None

    @property
    def scanned(self) -> int:
        """The bytes of events read so far."""
        return self._scanner.scanned

    def run(self, binlogs: Iterable[Run | Gap]) -> Iterator[Match | Gap | Note]:
        """Yield the matches in the order of the log, and the gaps that may lie in the range."""
        gaps: list[Gap] = []  # held back until the next transaction shows whether they end before the range
        late_times = 0  # consecutive sampled times well beyond the range; a single one may be from SET TIMESTAMP
        for part in binlogs:
            for found in self._scanner.scan_or_pass(part):
                if isinstance(found, Gap):
                    # A gap that follows a transaction from after the range is taken to hide no match.
                    if not self._has_passed_range():
                        gaps.append(found)
                elif not isinstance(found, CommitTime):
                    yield found
                else:
                    self._tick()
                    yield from self._not_before_range(gaps, following=found)
                    gaps = []
                    if not self._is_far_beyond_range(found):
                        late_times = 0
                    elif found.time != self.last:  # a block with one transaction reports the same time twice
                        late_times += 1
                    if self.first is None:
                        self.first = found.time
                    self.last = found.time
                    if late_times > 2:  # the log has left the range for good
                        return
        yield from gaps

    def _has_passed_range(self) -> bool:
        """Return whether the last transaction that was read is after the range."""
        until = self._criteria.until
        return until is not None and self.last is not None and self.last >= until

    def _is_far_beyond_range(self, commit: CommitTime) -> bool:
        until = self._criteria.until
        return until is not None and commit.time >= until + _MAX_DISORDER

    def _not_before_range(self, gaps: Iterable[Gap], following: CommitTime) -> list[Gap]:
        """Return the gaps, except those that end before the `following` transaction while that precedes the range.

        A gap that is not `is_placed` may be anywhere in the next binlog file, so it is always returned.
        """
        since = self._criteria.since
        return [gap for gap in gaps if since is None or following.reaches(since) or not gap.is_placed]
