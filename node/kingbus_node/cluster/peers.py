"""The Raft loop's links to its peers: their sockets, send queues and keepalives. Only the core's owner uses them."""

import logging
import select
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from kingbus_node.cluster.transport.frames import MAX_TAIL, Framed, Ping, Pong, encode_frame
from kingbus_node.cluster.transport.hello import Hello
from kingbus_node.cluster.transport.links import Lane, Link, LinkError
from kingbus_node.cluster.transport.transport import NewLink, Transport
from kingbus_node.raft.core import Raft
from kingbus_node.raft.errors import ProtocolError, RaftError
from kingbus_node.raft.incarnation import Greeting
from kingbus_node.raft.messages import Append, Install, Part
from kingbus_node.store.errors import CorruptLogError

logger = logging.getLogger(__name__)

_PEER_TIMEOUT: Final = 3.0


class Peers:
    """The links, registered in `poll`. `on_corruption` receives the segment of an entry that could not be sent."""

    def __init__(self, raft: Raft, transport: Transport, on_corruption: Callable[[int], None]) -> None:
        self.poll = select.poll()  # unlike epoll, it takes no system call to change what is polled
        self.links: dict[str, Link] = {}
        self.greetings: Mapping[str, Hello] = {}
        """The last greeting from each connected node, and from each member that was connected, by address.
        It is replaced and never changed, so any thread may read it.
        """
        self.lanes: dict[int, tuple[Link, Lane]] = {}  # by file descriptor
        self.unread: set[int] = set()
        """The descriptors of lanes with input that `poll` does not report."""
        self.greeted_as = raft.data_dir.identity
        """This node's identity when `reconnect_if_changed` last looked."""
        self._label = raft.data_dir.label
        self._raft = raft
        self._transport = transport
        self._on_corruption = on_corruption
        self._dialed_members: object = None
        self._closed = False

    # Connecting

    def dial_members(self) -> None:
        configuration = self._raft.configuration
        if self._dialed_members is not configuration:
            self._dialed_members = configuration
            self._transport.connect_to(member.address for member in configuration.members)

    def add(self, connected: NewLink) -> None:
        """Start using a new link, unless this node has changed since it sent its greeting."""
        self.reconnect_if_changed()
        address = connected.peer.sender
        hello = connected.peer
        now = time.monotonic()
        if self._closed or (connected.local.incarnation, connected.local.cluster) != self._label:
            connected.close()
            self._transport.link_closed(address, connected.number)
            return
        if address in self.links:
            self.drop(self.links[address], LinkError("the peer has reconnected"))
        link = self.links[address] = Link(connected, self._raft.settings.window_bytes + MAX_TAIL, now)
        self.greetings = {**self.greetings, address: hello}
        for lane in link.lanes:
            self.lanes[lane.fd] = link, lane
            self.poll.register(lane.fd, select.POLLIN)
        self._raft.connected(address, now, Greeting(hello.incarnation, hello.cluster, hello.history))
        logger.info("connected to %s (%s)", hello.name, address)

    def reconnect_if_changed(self) -> None:
        """Close all links if this node's incarnation or cluster id differs from the one in their greetings."""
        data_dir = self._raft.data_dir
        self.greeted_as = data_dir.identity
        if data_dir.label != self._label:
            self._label = data_dir.label
            for link in list(self.links.values()):
                self.drop(link, LinkError("reconnecting with this node's new cluster id or incarnation"))

    def drop(self, link: Link, error: Exception) -> None:
        """Close a link because of `error`, and tell the core."""
        level = logging.WARNING if isinstance(error, ProtocolError) else logging.INFO
        reason = str(error) or type(error).__name__
        logger.log(level, "closed the connection to %s (%s): %s", link.peer.name, link.address, reason)
        self._remove(link)
        self._raft.disconnected(link.address, time.monotonic())

    def close(self) -> None:
        """Close every link, and every later one."""
        self._closed = True
        for link in list(self.links.values()):
            self._remove(link)

    def _remove(self, link: Link) -> None:
        for lane in link.lanes:
            self.poll.unregister(lane.fd)
            self.unread.discard(lane.fd)
            del self.lanes[lane.fd]
        del self.links[link.address]
        if self._raft.configuration.get(link.address) is None:  # keep no state for arbitrary non-members
            self.greetings = {address: hello for address, hello in self.greetings.items() if address != link.address}
        link.close()
        self._transport.link_closed(link.address, link.number)

    # Messages

    def receive(self, link: Link, lane: Lane) -> list[Framed]:
        """Return the messages that have arrived on a lane, which are valid until it is read again."""
        try:
            messages = lane.receive()
        except (OSError, RaftError) as error:
            self.drop(link, error)
            return []
        if lane.unread:
            self.unread.add(lane.fd)
        return messages

    def send(self, messages: Sequence[tuple[str, Framed]]) -> None:
        """Send or queue (peer, message) pairs. Entries and snapshots take the bulk lane."""
        encoded: Framed | None = None
        frame: list[Part] = []
        for address, message in messages:
            if (link := self.links.get(address)) is None:
                continue
            if type(message) is not Append or message != encoded:  # followers that keep up get the same bytes
                encoded = message
                frame = encode_frame(message)
            is_bulk = message.entries if type(message) is Append else type(message) is Install
            lane = link.bulk if is_bulk else link.control
            if rest := lane.send_now(frame):
                self.flush(link, lane, rest)

    def flush(self, link: Link, lane: Lane, more: Sequence[Part] = ()) -> None:
        """Queue `more`, send what the socket accepts, and poll it for writing if that is not everything."""
        try:
            lane.queue(more)
            lane.flush()
        except (OSError, LinkError, CorruptLogError) as error:
            self.drop(link, error)
            if isinstance(error, CorruptLogError):
                self._on_corruption(error.segment or 0)
        else:
            self.poll.modify(lane.fd, select.POLLIN | select.POLLOUT if lane.blocked else select.POLLIN)

    # Keepalives

    def ping(self, now: float) -> None:
        """Ping every peer, and drop the links of those that are silent or whose incarnation is retired."""
        raft = self._raft
        for address in raft.take_retired_peers():
            self.drop(self.links[address], LinkError("the peer is no longer a voter; reconnecting to notify it"))
        timeout = max(_PEER_TIMEOUT, 3 * raft.settings.election_timeout)
        progress = raft.durable_progress()
        for link in list(self.links.values()):
            if now - link.last_received > timeout:
                self.drop(link, LinkError(f"the peer has not responded for {now - link.last_received:.1f} s"))
            else:
                self.send([(link.address, Ping(int(now * 1e6), progress if link.peer.newest > 1 else None))])
        self._transport.maintain()

    def on_keepalive(self, link: Link, message: Ping | Pong) -> None:
        if isinstance(message, Pong):
            link.add_round_trip(max(0.0, time.monotonic() - message.clock / 1e6))
            return
        if message.progress is not None:
            self._raft.record_progress(link.address, message.progress)
        self.send([(link.address, Pong(message.clock))])

    def discount(self, pause: float) -> None:
        """Do not count a pause of this process or its host, in seconds, toward the peers' timeouts."""
        for link in self.links.values():
            link.last_received += pause
