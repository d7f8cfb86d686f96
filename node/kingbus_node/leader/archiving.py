"""What the log has to say of its archive, and the binlogs that are there alone.

The log names the parts of its archive: each counts from an entry on, and the newest is written to. A cluster that went
on from the log of another one begins a part of its own. What is stored goes from the disks as retention says; for the
log, and for replicas, it is still there. Where something is missing there, all before it is purged: no reader is led
over a hole. The objects before it stay, for restores.
"""

from __future__ import annotations

import contextlib
import logging
import secrets
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from dataclasses import astuple
from itertools import islice
from typing import Final

from kingbus_node.archive.archive import Archive
from kingbus_node.archive.parcels import Part, unlisted
from kingbus_node.archive.writing import CHECK
from kingbus_node.cluster import asking
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.leader.facts import Facts
from kingbus_node.raft.errors import ConsensusError
from kingbus_node.source.reader import SourceState, SourceStatus
from kingbus_node.store.catalogue import CatalogueReader, FileInfo
from kingbus_node.store.entry import Flag, Json, Kind
from kingbus_node.store.errors import LaterError, StoreError
from kingbus_node.store.log import Log
from kingbus_node.store.state import FACT_ARCHIVE

logger = logging.getLogger(__name__)

FACT_HOLE: Final = "archive_hole"
"""``[Unix seconds, text]``: when binlogs were last given up that should be in the archive, and which."""
_TOLD_FOR: Final = 86400.0
_MISSING: Final = "archive-missing"
_LISTED: Final = "archive-files"
_FILES: Final = 10_000
"""That are taken into the catalogue at once."""
_LEVELS: Final = 3600
"""That are kept while nothing is stored."""
_SILENCE: Final = 60.0
"""Seconds for which a leader may not know how far the archive is: a file system may hang for ever."""
_INTERVAL: Final = 1.0
_PATIENCE: Final = 10.0


def _foreign(url: str | None) -> str:
    """Said only when the log has it: who moved the archive before that would take the conflict along."""
    return (
        f"{url} holds other binlogs than this log: another cluster, made from a copy of this one, writes there. "
        "Nothing is stored any more. Give this cluster another archive.url (docs/archive.md#a-copy-of-a-cluster)"
    )


class Archiving:
    """`start` once, `stop` once, before the archive."""

    def __init__(
        self,
        log: Log,
        cluster: Cluster,
        facts: Facts,
        archive: Archive,
        purge: Callable[[str], None],
        interval: float,
        source: Callable[[], SourceStatus],
    ) -> None:
        """`purge`: makes the file of that name the oldest, whoever reads. `interval`: ``archive.interval``."""
        self._purge = purge
        self._source = source
        self._known = time.monotonic()  # when it was known how far the archive is, or did not have to be
        self._levels: deque[tuple[int, float]] = deque(maxlen=_LEVELS)  # an entry, and how far it gets in the source
        self._level = 0.0  # the last of those moments
        self.recoverable: float | None = None
        """On the leader: the moment up to which all that the source has committed is stored, in Unix seconds."""
        self._patience = CHECK * interval
        self._look_for_lost = time.monotonic() + self._patience
        self._lost: set[int] = set()  # entries that were not there at the last look
        self._skipped: int | None = None  # of which people were told
        self._missed: int | None = None  # what a reader of any node has not found
        self._log = log
        self._cluster = cluster
        self._facts = facts
        self._archive = archive
        self._stopping = threading.Event()
        self._threads = [
            threading.Thread(target=self._run, args=(work,), name=name, daemon=True)
            for name, work in (("archiving", self._look), ("archive-survey", self._survey))
        ]
        asking.answer(cluster, _MISSING, self._hear)
        asking.answer(cluster, _LISTED, self._listed)

    def start(self) -> None:
        """From now on do what there is to do."""
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        """Do nothing more. Who waits for the store is not waited for."""
        self._stopping.set()
        for thread in self._threads:
            if thread.ident is not None:
                thread.join(_INTERVAL)

    @property
    def trouble(self) -> str:
        """Why nothing is stored, whoever has found that out; empty while all is well."""
        fact, url = self._log.state.facts.get(FACT_ARCHIVE), self._archive.url
        is_foreign = isinstance(fact, dict) and fact.get("foreign") == url
        silence = f"{url} does not answer: see the node's log" if time.monotonic() - self._known > _SILENCE else ""
        return _foreign(url) if is_foreign else self._archive.state.trouble or silence

    @property
    def hole(self) -> str:
        """What was given up within the last day; empty if nothing was."""
        match self._log.state.facts.get(FACT_HOLE):
            case [int(at), str(text)] if time.time() - at < _TOLD_FOR:
                return text
            case _:
                return ""

    def note_hole(self, text: str) -> None:
        """Has people told, whoever leads then. ConsensusError."""
        logger.error("%s", text)
        fact: dict[str, Json] = {FACT_HOLE: [int(time.time()), text]}
        self._facts.change(self._cluster.reign(), lambda _: fact, time.monotonic() + _PATIENCE)

    def _run(self, work: Callable[[], None]) -> None:
        trouble = ""
        while not self._stopping.wait(_INTERVAL):
            try:
                work()
                trouble = ""
            except (ConsensusError, StoreError, OSError) as error:
                if str(error) != trouble:
                    logger.info("the archive has to wait: %s", error)
                trouble = str(error)

    def _look(self) -> None:
        leads = self._cluster.is_leader
        if not leads or self._archive.state.stored is not None:
            self._known = time.monotonic()
        if leads:
            self._note_level()
        if leads and self._missing(self._log.state.facts):
            self._facts.change(self._cluster.reign(), self._missing, time.monotonic() + _PATIENCE)
        facts, told, url = self._log.state.facts, self._archive.state, self._archive.url
        fact = facts.get(FACT_ARCHIVE)
        if isinstance(fact, dict):
            parts = Part.all_of(fact.get("parts"))
            writes = leads and fact.get("cluster") == self._cluster.cluster_id and "foreign" not in fact
            if writes and told.foreign == parts[-1].name:
                found: dict[str, Json] = {FACT_ARCHIVE: {**fact, "foreign": url}}
                self._facts.change(self._cluster.reign(), lambda _: found, time.monotonic() + _PATIENCE)
                logger.error("%s", _foreign(url))
            self._archive.follow(parts, writes=writes)
        if leads and told.skipped not in (None, self._skipped):
            self.note_hole(self.hole or "binlogs were purged before they were stored")
            self._skipped = told.skipped
        if (damaged := self._archive.state.damaged) is not None:
            self._cluster.mender.look(damaged)

    def _note_level(self) -> None:
        """When an entry came does not say how far it gets: the cluster may have been hours behind its source then."""
        now, source = time.time(), self._source()
        state, stored = self._log.state, self._archive.state.stored
        if source.state is SourceState.CONNECTED and source.lag_seconds is not None:
            self._level = now - source.lag_seconds
        else:
            self._level = min(max(self._level, state.timestamp), now - (source.lag_seconds or 0.0))
        if self._levels and self._levels[-1][0] == state.visible_index:
            self._levels.pop()
        self._levels.append((state.visible_index, self._level))
        while self._levels and self._levels[0][0] <= (stored or 0):
            self.recoverable = self._levels.popleft()[1] or None
        if stored is not None and self._log.first_index <= stored < state.visible_index:  # also if nothing was noted
            written = float(self._log.records_from(stored, stored)[0]["timestamp"])
            self.recoverable = max(self.recoverable or 0.0, min(written, self._level)) or None

    def _survey(self) -> None:
        """What has to wait for the store."""
        state = self._log.state
        if FACT_ARCHIVE not in state.facts:
            return
        if state.file is not None and state.file.start_index < self._log.first_index:
            return  # a new disk, which is still to learn where that file ends
        if files := unlisted(self._log.directory, state, self._files_before):
            self._log.add_files(files)
            logger.info("binlogs %s to %s are in the archive alone", files[0].name, files[-1].name)
        elif time.monotonic() >= self._look_for_lost:
            self._look_for_lost = time.monotonic() + self._patience
            missed = None
            with contextlib.suppress(LaterError):  # what is damaged is told by who reads it
                missed = self._missed_here()
            if self._cluster.is_leader:
                self._hear(missed)
                self._give_up_lost()
                self._check_current()
            elif missed is not None:
                asking.ask_leader(self._cluster, _MISSING, missed, _PATIENCE)

    def _files_before(self, index: int, oldest: int) -> Iterable[FileInfo]:
        """See `Parcels.files_before`; some of them. The leader tells them at once, and while the store is away."""
        if not self._cluster.is_leader:
            with contextlib.suppress(asking.UnansweredError):
                told = asking.ask_leader(self._cluster, _LISTED, index, _PATIENCE)
                if isinstance(told, list) and (files := [FileInfo(*one) for one in told if one[0] >= oldest]):
                    return files
        return islice(self._archive.files_before(index, oldest), _FILES)

    def _listed(self, index: object) -> object:
        """The answer to that, as far as this node knows them."""
        with contextlib.suppress(StoreError):
            known = CatalogueReader(self._log.directory)
            file = known.starting_from(index, known.first_id, known.last_id) if isinstance(index, int) else None
            if file is not None and file.start_index == index:
                return [astuple(one) for one in known.range(file.id - _FILES, file.id - 1)][::-1]
        return None

    def _check_current(self) -> None:
        """A quiet source may write to one file for longer than the bucket keeps its beginning."""
        file = self._log.state.file
        if file is not None and not self.hole and (self._archive.oldest(file.start_index) or 0) > file.start_index:
            self.note_hole(f"the beginning of {file.name} is gone from the archive (FLUSH BINARY LOGS begins another)")

    def _missed_here(self) -> int | None:
        """An entry that this node needs, and does not find: to learn of older files, or for a reader."""
        state, known = self._log.state, CatalogueReader(self._log.directory)
        index = self._archive.state.missing or 0
        if state.oldest_file < known.first_id <= known.last_id:
            index = max(index, known.get(known.first_id).start_index)
        return index if index >= state.first_index and self._archive.oldest(index) != index else None

    def _hear(self, missed: object) -> None:
        if isinstance(missed, int):
            self._missed = missed

    def _first(self) -> int:
        """The first entry here with which something begins: a part must not begin inside a transaction."""
        index = self._log.retained_index
        state = self._log.state_at(index - 1)
        while state.open_index is not None and index <= self._log.commit_index:
            record = self._log.records_from(index, index)[0]
            index += 1
            if record["kind"] == Kind.CANCEL or record["flags"] & Flag.LAST:
                break
        return index

    def _give_up_lost(self) -> None:
        """The store's own rules may delete what is old, and people anything: then the oldest file is the first one
        behind which nothing is missing, and everybody is told so. It has to be gone at two looks in a row.
        """
        state = self._log.state
        begins, oldest = state.first_index, state.oldest_file
        wanted = {one for one in (begins, self._missed or 0, *self._lost) if begins <= one < self._log.first_index}
        behind = {index: self._archive.oldest(index) or index for index in wanted}
        before, self._lost = self._lost, {index for index in wanted if behind[index] > index}
        found = max((behind[index] for index in before & self._lost), default=None)
        if found is None:
            return
        known = CatalogueReader(self._log.directory)
        here = self._log.first_index  # what the disks have stays, whatever the bucket has lost
        file = known.starting_from(min(found, here), oldest, min(state.file_id, known.last_id))
        if file is None or (file.id == known.first_id and found < min(file.start_index, here)):
            return  # older ones may be whole, and not known yet
        if found == behind[begins]:
            logger.info("binlogs before %s have expired in the archive: they are purged", file.name)
        else:
            self.note_hole(f"somebody has deleted objects amid the archive, so binlogs before {file.name} are purged")
        self._purge(file.name)

    def _missing(self, facts: Mapping[str, Json]) -> dict[str, Json]:
        """The fact, if it is to be another one."""
        known, cluster = facts.get(FACT_ARCHIVE), self._cluster.cluster_id
        has_moved = isinstance(known, dict) and known.get("foreign") not in (None, self._archive.url)
        if isinstance(known, dict) and known.get("cluster") == cluster and not has_moved:
            return {}
        first = self._first()
        earlier: list[Json] = []
        if isinstance(known, dict) and self._log.state.first_index < first:  # there is what was before
            earlier = [[*part] for part in Part.all_of(known.get("parts")) if part.first < first]
        return {FACT_ARCHIVE: {"cluster": cluster, "parts": [*earlier, [secrets.token_hex(8), first]]}}
