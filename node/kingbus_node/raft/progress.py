"""The leader's view of one follower's log, and flow control toward that follower.

The modes are those of etcd. In *probe* mode the leader sends one consistency check at a time, until it finds where the
logs match. In *replicate* mode it pipelines entries up to the window. In *install* mode it waits for the follower to
take a snapshot, because the entries it needs are purged. A disconnect loses what was in flight, and returns to *probe*.
"""

import enum
from collections import deque
from dataclasses import dataclass, field


class Mode(enum.Enum):
    PROBE = "probe"
    REPLICATE = "replicate"
    INSTALL = "install"


@dataclass(slots=True)
class Progress:
    """One follower, as seen by the leader of one term. Times are seconds.

    :param next: nextIndex, the next entry to send
    :param match: matchIndex, the last entry that matches the leader's log and is durable on the follower
    :param received: the last entry that matches the leader's log, durable or not
    :param contact: when the leader sent the newest message that the follower has responded to
    :param last_response: when the newest response arrived (leader's clock) and was sent (follower's clock); None if
        there was none on this connection
    :param commit_sent: the last commit index sent to the follower
    :param incarnation: the incarnation that the follower reports; 0 before its first response
    :param admitted: the follower reports that this incarnation is admitted
    :param expected_incarnation: the incarnation that the configuration records; 0 if none
    :param full: the follower reports that it is low on space, or cannot write
    :param last_attempt: when the follower was last sent an entry although it was full
    :param keeps_up: the follower could be promoted to voter without delaying commits: see ``update_keeps_up``
    :param pace: the encoded ``pace.Pace`` that the follower reports; 0 if none
    :param round_trip: the shortest time that the follower was seen to take for a response
    """

    address: str
    next: int
    contact: float
    match: int = 0
    received: int = 0
    mode: Mode = Mode.PROBE
    connected: bool = False
    probe_sent: bool = False
    commit_sent: int = 0
    incarnation: int = 0
    admitted: bool = False
    expected_incarnation: int = 0
    full: bool = False
    last_attempt: float = float("-inf")
    last_response: tuple[float, float] | None = None
    in_flight_bytes: int = 0
    _in_flight: deque[tuple[int, int]] = field(default_factory=deque)
    keeps_up: bool = False
    pace: int = 0
    round_trip: float = float("inf")
    _round_end: int = 0
    _round_start: float = 0.0

    @property
    def counts(self) -> bool:
        """Whether the follower's acknowledgements count: its incarnation is admitted, and is the recorded one."""
        return self.admitted and self.expected_incarnation in (0, self.incarnation)

    def connect(self, last_index: int) -> None:
        """Start probing on a new connection. The follower may have lost the entries that it had not synced.

        Simulation: ``keep-what-was-received``, case unsynced-lost.
        """
        self.received = self.match
        self._probe(self.match + 1 if self.match else last_index + 1)
        self.connected = True

    def disconnect(self) -> None:
        """Forget the messages in flight, which are lost with the connection."""
        self._probe(self.match + 1 if self.match else self.next)
        self.connected = False
        self.last_response = None  # a reboot would reset the follower's clock

    def sent(self, last_index: int, size: int) -> None:
        """Record that entries up to `last_index`, of `size` bytes, are in flight."""
        self.next = last_index + 1
        self._in_flight.append((last_index, size))
        self.in_flight_bytes += size

    def sent_snapshot(self) -> None:
        """Record that a snapshot is in flight. No entries are sent until it is acknowledged."""
        self.mode = Mode.INSTALL
        self._clear_in_flight()

    def acknowledge(self, match: int, received: int) -> None:
        """Record an acknowledgement. It never lowers nextIndex. Simulation: ``next-goes-back``, seed 0.

        With pipelining (10.2.2), nextIndex advances on sending, and only a rejection lowers it (3.5). Resetting it to
        matchIndex + 1 would resend all entries in flight after every acknowledgement.
        """
        self.match = max(self.match, match)
        self.received = max(self.received, received)
        while self._in_flight and self._in_flight[0][0] <= received:
            self.in_flight_bytes -= self._in_flight.popleft()[1]
        if self.mode is not Mode.REPLICATE and received >= self.next - 1:
            self.mode = Mode.REPLICATE
        self.next = max(self.next, self.received + 1)

    def reject(self, rejected: int, next_index: int) -> None:
        """Lower nextIndex after a rejection of entry `rejected` (3.5). The logs cannot match from `next_index` on.

        Only one probe is outstanding at a time. Rejections of earlier messages are ignored: they reflect other states
        of the follower's log, and would undo each other's effect. Simulation: ``never-goes-back``, seed 0.
        """
        if self.mode is Mode.INSTALL or (self.mode is Mode.PROBE and rejected != self.next - 1):
            return
        if self.mode is Mode.REPLICATE and rejected <= self.received:
            return
        self._probe(max(self.match + 1, min(rejected, next_index)))

    def retry_refused(self) -> None:
        """Resume after the last received entry, because the follower had no space for the later ones."""
        self._probe(self.received + 1)

    def reset(self, incarnation: int) -> None:
        """Forget what the previous incarnation acknowledged. Simulation: ``trust-lost-disk``, seed 9."""
        self.incarnation = incarnation
        self.admitted = False
        self.match = self.received = 0
        self._round_end = 0
        self.keeps_up = False
        self._probe(self.next)

    def update_keeps_up(self, last_index: int, now: float, timeout: float) -> None:
        """Update `keeps_up` (section 4.2.1).

        Replication is measured in rounds. A round ends when the follower has all the entries that the leader had at its
        start. If that took at most `timeout` seconds, the follower lags by no more than that.
        """
        if not self._round_end:
            self._round_end = max(last_index, 1)
            self._round_start = now
        in_time = now - self._round_start <= timeout
        if self.match >= self._round_end:
            self.keeps_up = in_time
            self._round_end = last_index
            self._round_start = now
        elif not in_time:
            self.keeps_up = False

    def _probe(self, next_index: int) -> None:
        self.mode = Mode.PROBE
        self.probe_sent = False
        self.next = next_index
        self._clear_in_flight()

    def _clear_in_flight(self) -> None:
        self._in_flight.clear()
        self.in_flight_bytes = 0
