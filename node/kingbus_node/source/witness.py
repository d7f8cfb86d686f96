"""A second connection to the source, beside the dump, for what no stream tells.

1. *Where its binlog ends now.* Whoever asks for a transaction that the log does not have may be ahead of it, or have
   what does not exist. When the log has reached the place where the source's binlog ended *after* the question,
   everything that was written before is in it, and what is missing then never comes. Clocks, silence and heartbeats
   prove nothing of the kind.
2. *What it knows, or has forgotten, without a word in its binlogs.* MySQL: ``SET GLOBAL gtid_purged = '+…'``, as
   loading a dump does, makes transactions count as executed that are in none of its files, now or later (nor in their
   PREVIOUS_GTIDS, 9.7.4). MariaDB: ``FLUSH BINARY LOGS DELETE_DOMAIN_ID`` removes a domain from its state; and a server
   that was built from a backup never logged those that have been quiet since.
3. *What time it is there.* A clock may be set while a dump goes on for weeks.

It connects when somebody asks, that is when a replica begins a dump or binlogs seem old enough to go, and stays
connected.
"""

from __future__ import annotations

import contextlib
import logging
import math
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Final, TypeVar

from kingbus_node.binlog.constants import FIRST_POSITION
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.config import Address, SourceSettings
from kingbus_node.source.checks import clock_offset_of, gtid_position
from kingbus_node.source.connection import Line, QueryError, SourceConnection
from kingbus_node.source.errors import Refused, SourceError
from kingbus_node.source.names import split
from kingbus_node.source.reader import SourceReader, SourceState, SourceStatus
from kingbus_node.source.resume import ReadableLog, known_identity
from kingbus_node.source.settings import accepted_missing
from kingbus_node.store.entry import Json
from kingbus_node.store.state import FACT_SOURCE, FACT_UNTOLD, LogState
from kingbus_node.util.wakeup import Wakeup

T = TypeVar("T")

logger = logging.getLogger(__name__)

_STEP: Final = 0.01
"""Seconds between two looks at how far the log is."""

_VARIABLES: Final = {"uuid": "server_uuid", "server_id": "server_id"}
"""What `SourceFacts.identity` is made of."""

Place = tuple[str, int]
"""A file at the source, and a position in it."""


class Witness:
    """What the source of one reader says beside its dump. Any thread; `close` once."""

    def __init__(self, settings: SourceSettings, reader: SourceReader, log: ReadableLog) -> None:
        """`reader`: reads by `settings` into `log`. Nothing is connected before the first question."""
        self._settings = settings
        self._reader = reader
        self._log = log
        self._lock = threading.Lock()
        self._closing = Wakeup()
        self._closed = False
        self._line = Line()
        self._connection: SourceConnection | None = None
        self._whom: tuple[Address, str | None] | None = None  # it leads to
        self._turn = threading.Lock()
        self._untold: tuple[float, Json] = -math.inf, None  # the last answer, and when it was asked for

    def close(self) -> None:
        """Answer no more. Quick, also while the source hangs."""
        self._closed = True
        self._closing.set()
        self._line.end()
        self._leave()

    def _leave(self) -> None:
        """End the connection when nobody wants it any more: whoever uses it now does that when he is done."""
        if self._closed and self._lock.acquire(blocking=False):
            try:
                self._hang_up()
            finally:
                self._lock.release()

    def level(self, seconds: float) -> int | None:
        """The number of a committed entry with which the log holds all that the source's binlog held when this was
        called. None: that is not known, and was not found out within `seconds`.
        """
        deadline = time.monotonic() + seconds
        reader = self._reader
        now, connection = reader.status(), reader.connections
        end = self._ask(now, _end, seconds)
        if end is None:
            return None
        received: Place | None = None
        while time.monotonic() < deadline and reader.connections == connection:
            if received is None and _reaches(reader.passed, end):
                received = reader.place
            state = self._log.state
            if state.file is not None and received is not None and known_identity(state) == now.identity:
                held = state.file.source_name, state.end_pos
                if _reaches(held, received):
                    return state.visible_index
            time.sleep(_STEP)
        return None

    def untold(self, seconds: float) -> Json:
        """The value for the fact ``untold``; None when it is not known.

        MySQL: the GTIDs that count as executed and are in no binlog, as text. MariaDB: for each domain that the log
        knows and the source does not (any more) its last GTID in the log, and from where on everybody has it who does
        not name it: a position, or '' and the number of the source file that begins there. At the end, whether a forced
        switch has given that domain up: then the source's data lack it, too, and another source's may have it.
        """
        asked = time.monotonic()
        deadline = asked + seconds
        if not self._turn.acquire(timeout=seconds):
            return None
        try:
            if self._untold[0] < asked:  # else somebody has asked meanwhile: after a failover all replicas come at once
                begun = time.monotonic()
                self._untold = begun, self._ask_untold(deadline)
            return self._untold[1]
        finally:
            self._turn.release()

    def clock(self, seconds: float) -> float | None:
        """What the source's clock shows now, in Unix seconds. None: no answer."""
        offset = self._ask(self._reader.status(), clock_offset_of, seconds)
        if offset is None:
            return None
        self._reader.clock_offset = offset
        return time.monotonic() + offset

    def _ask_untold(self, deadline: float) -> Json:
        state, now = self._log.state, self._reader.status()
        if known_identity(state) != now.identity:
            return None  # nothing has come from it yet
        if isinstance(state.executed, MariadbState):
            return self._ask(now, partial(_forgotten, state), deadline - time.monotonic())
        return self._never_logged(now, deadline)

    def _never_logged(self, now: SourceStatus, deadline: float) -> str | None:
        purged = self._ask(now, _purged, deadline - time.monotonic())
        if purged is None:
            return None
        if self._lacking(purged) and self.level(deadline - time.monotonic()) is None:
            return None  # some of it may be on its way into the log
        return str(self._lacking(purged))

    def _lacking(self, gtids: GtidSet) -> GtidSet:
        executed = self._log.state.executed
        return gtids - executed if isinstance(executed, GtidSet) else gtids

    def _ask(self, now: SourceStatus, question: Callable[[SourceConnection], T], seconds: float) -> T | None:
        """The source's answer; None if it is not read from `now`, or does not answer."""
        if now.state is not SourceState.CONNECTED or not self._lock.acquire(timeout=max(0.0, seconds)):
            return None
        deadline, rested = time.monotonic() + seconds, self._connection is not None
        impatience = threading.Timer(seconds, self._line.cut)
        try:
            impatience.start()
            try:
                return question(self._connected(now))
            except SourceError:
                if not rested or time.monotonic() >= deadline:
                    raise
                self._hang_up()  # a source ends connections that rest for long
                return question(self._connected(now))
        except Exception as error:  # noqa: BLE001 - whatever it answers: dumps begin without it, too
            logger.debug("the source does not answer beside its dump: %s", error)
            self._hang_up()
            return None
        finally:
            impatience.cancel()
            self._lock.release()
            self._leave()

    def _connected(self, now: SourceStatus) -> SourceConnection:
        """SourceError, also when another server answers at the same address."""
        whom = now.endpoint, now.identity
        if self._connection is None or self._whom != whom:
            self._hang_up()
            self._connection = SourceConnection.open(now.endpoint, self._settings, self._closing, self._line.opened)
            kind, _, _ = (now.identity or "").partition(":")
            found = self._connection.query(f"SELECT LOWER(@@GLOBAL.{_VARIABLES[kind]})")[0][0]
            if now.identity != f"{kind}:{found}":
                raise Refused(f"{now.endpoint} leads to several servers: expected {now.identity}, found {kind}:{found}")
            self._whom = whom
        return self._connection

    def _hang_up(self) -> None:
        if self._connection is not None:
            with contextlib.suppress(SourceError):
                self._connection.close()
            self._connection = None
        self._line.hang_up()


def _end(connection: SourceConnection) -> Place:
    """Where the binlog ends."""
    try:
        rows = connection.query("SHOW BINARY LOG STATUS")
    except QueryError:  # MariaDB, and MySQL before 8.2
        rows = connection.query("SHOW MASTER STATUS")
    if not rows:
        raise Refused("the source says that it writes no binlog")
    name, position, *_ = rows[0]
    return str(name), int(position or 0)


def _purged(connection: SourceConnection) -> GtidSet:
    return GtidSet.parse(connection.query("SELECT @@GLOBAL.gtid_purged")[0][0] or "")


def _forgotten(state: LogState, connection: SourceConnection) -> Json:
    """The fact as it is, with what is new. Nothing is taken back here: who did not need to name a domain once need not
    name it later, whoever the source is by then; but see `resume.still_untold`.
    """
    known, fact = state.facts.get(FACT_UNTOLD), state.facts.get(FACT_SOURCE)
    forgotten = dict(known) if isinstance(known, dict) else {}
    theirs = MariadbState.parse(connection.query("SELECT @@GLOBAL.gtid_binlog_state")[0][0] or "")
    ours = state.executed.position() if isinstance(state.executed, MariadbState) else {}
    lost = {domain: gtid for domain, gtid in ours.items() if theirs.newest(domain) is None}
    new = [gtid for domain, gtid in lost.items() if _last(forgotten.get(str(domain))) != str(gtid)]
    if new:
        # The source has written nothing in these domains since its oldest file. That may begin with no position at all:
        # then it is the first file that we have from this source.
        files = connection.query("SHOW BINARY LOGS")
        oldest = gtid_position(connection, str(files[0][0]), FIRST_POSITION) if files else None
        since = () if oldest is None else (gtid for gtid in oldest.position().values() if gtid.domain not in lost)
        file = fact.get("since_file") if isinstance(fact, dict) else None
        place = ",".join(map(str, since))
        given_up = MariadbState.parse(accepted_missing(state.facts))
        forgotten |= {str(gtid.domain): [str(gtid), place, file, given_up.has(gtid)] for gtid in new}
    return forgotten


def _last(entry: Json) -> Json:
    return entry[0] if isinstance(entry, list) else None


def _reaches(place: Place, end: Place) -> bool:
    """Whether `place` is not before `end`; both are of one server."""
    (_, number), (_, other) = split(place[0]), split(end[0])
    return (number or 0, place[1]) >= (other or 0, end[1])
