"""Runs a search over the runs and gaps of a cluster or an archive, and knows how much of the range it has covered."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from kingbus_node.binlog.commit_time import SECOND, CommitTime
from kingbus_node.jobs.recovery.search.columns import ColumnFilter
from kingbus_node.jobs.recovery.search.model import Criteria, Gap, Match, Note, Run
from kingbus_node.jobs.recovery.search.scanner import Scanner, Watcher
from kingbus_node.jobs.recovery.search.spool import Spool

_MAX_DISORDER: Final = 60 * SECOND
"""How far beyond the range the search reads: commit times need not ascend if the source is a replica."""


class Search:
    """One search. Its times are the commit times of transactions that were read, in Unix microseconds."""

    def __init__(
        self,
        criteria: Criteria,
        spool: Spool | None = None,
        *,
        columns: ColumnFilter | None = None,
        watch: Watcher | None = None,
        tick: Callable[[], None] = lambda: None,
    ) -> None:
        """With a `spool`, the events of each match are in it until the next result is requested."""
        self._criteria = criteria
        self._tick = tick
        self._scanner = Scanner(criteria, spool, watch, columns)
        self.first: int | None = None
        self.last: int | None = None

    @property
    def scanned(self) -> int:
        """The bytes of events read so far."""
        return self._scanner.scanned

    def run(self, binlogs: Iterable[Run | Gap]) -> Iterator[Match | Gap | Note]:
        """Yield the matches in the order of the log, and the gaps that may lie in the range."""
        since = self._criteria.since
        until = self._criteria.until
        gaps: list[Gap] = []  # held back until the next transaction shows whether they end before the range
        late = 0  # consecutive sampled times that are well beyond the range; a single one may be from SET TIMESTAMP
        for part in binlogs:
            for found in self._scanner.scan(part) if isinstance(part, Run) else [part]:
                if isinstance(found, Gap):
                    gaps += [found] if until is None or self.last is None or self.last < until else []
                elif not isinstance(found, CommitTime):
                    yield found
                else:
                    self._tick()
                    yield from (gap for gap in gaps if since is None or found.reaches(since) or not gap.is_placed)
                    gaps = []
                    is_late = until is not None and found.time >= until + _MAX_DISORDER
                    late = late + (found.time != self.last) if is_late else 0
                    self.first, self.last = found.time if self.first is None else self.first, found.time
                    if late > 2:
                        return
        yield from gaps
