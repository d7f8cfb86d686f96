"""Stop a node's log at each boundary between events and files, and check the heartbeats of its dumps there.

The source writes transactions of each kind, rotates, restarts and crashes, and is then replaced by its replica. An
`EventGate` passes each step to the node piece by piece. Wherever the log stops, dumps that have followed it from the
start are checked, and so are new ones that begin at its end: by position and by GTID, with both versions of the
heartbeat, as a replica and as another client.

- A server's log never ends at most of these places. A heartbeat must there be one that a replica accepts (`Follower`).
  Two real replicas, one by position and one by GTID, must also keep running.
- After each step the node has the source's whole log. Its heartbeats must then equal the source's, byte for byte.
  That ends with the switch, after which the node has its own file names.
"""

import select
import socket
import struct
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from itertools import count, product
from random import Random

from support.clients.raw import file_command, gtid_command, read_packet
from support.clients.raw_client import RawClient
from support.servers.switching import promote
from support.testbeds.chain import Chain
from support.testbeds.fixtures import Pool
from support.testbeds.long_runs import Report
from support.workloads.workload import Workload

from kingbus_node.binlog.build import rotate_event
from kingbus_node.binlog.constants import EventType, Flavor
from kingbus_node.binlog.event import EventHeader, Heartbeat, Rotate
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Server
from kingbus_node.demo.servers.replication import FilePosition, Upstream, replicate, status, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.wire.commands import Command, DumpFlag
from kingbus_node.wire.errors import ErrorCode
from stress.differential.event_gate import EventGate
from stress.differential.findings import Findings

_PERIOD_NANOSECONDS = 20_000_000
_IDLE_HEARTBEATS = 3
"""So many heartbeats in a row are taken for the end of the log. A slower node is only checked at fewer places."""
_ROTATE_BYTES = len(rotate_event("binlog.000001", server_id=1, checksum=True))
_server_ids = count(5000)


@dataclass(frozen=True, slots=True)
class Style:
    """How a client asks for its dump. A replica registers first."""

    by_gtid: bool
    version: int
    is_replica: bool


@dataclass(frozen=True, slots=True)
class Place:
    """A place in the log, as a file position and as GTIDs."""

    file: str
    position: int
    gtids: str


class Follower:
    """A dump whose client keeps its file and position as a replica does.

    A replica stops for good at a heartbeat that names another file than its last ROTATE, or a position behind its own.
    A position ahead of its own skips events, which is right in a dump by GTID. After a switch, it may also skip the
    ROTATE that a node omits from a renamed file, and for other clients than replicas the gap in a file.
    """

    def __init__(self, port: int, flavor: Flavor, style: Style, start: Place) -> None:
        self.style = style
        self.file, self.position = ("", 0) if style.by_gtid else (start.file, start.position)
        self.last_event = "nothing"
        self.heartbeat = b""
        self.error: int | None = None
        self.reported: set[str] = set()
        self._client = RawClient(port)
        assert self._client.log_in(REPLICATION_USER.encode(), REPLICATION_PASSWORD)[0] == 0
        server_id = next(_server_ids)
        settings = f"SET @master_binlog_checksum = 'CRC32', @master_heartbeat_period = {_PERIOD_NANOSECONDS}"
        if flavor is Flavor.MARIADB:
            settings += ", @mariadb_slave_capability = 4" + f", @slave_connect_state = '{start.gtids}'" * style.by_gtid
        assert self._client.query(settings.encode())[0][0] == 0
        if style.is_replica:
            assert self._client.command(struct.pack("<BI13x", Command.REGISTER_SLAVE, server_id))[0][0] == 0
        flags = DumpFlag.MYSQL_HEARTBEAT_V2 if style.version == 2 else 0
        command = file_command(start.file, start.position, flags, server_id)
        if style.by_gtid and flavor is Flavor.MYSQL:
            command = gtid_command(GtidSet.parse(start.gtids).encode(), flags, server_id=server_id)
        self._client.sock.sendall(len(command).to_bytes(3, "little") + b"\0" + command)

    def read_until_idle(self) -> set[str]:
        """Read to the end of the log or of the dump. Return what is wrong with the heartbeats on the way."""
        faults: set[str] = set()
        idle, sock = 0, self._client.sock
        while idle < _IDLE_HEARTBEATS and self.error is None:
            is_old = _is_readable(sock) and not idle
            packet = read_packet(sock)
            if packet is None or packet.payload[0]:
                self.error = 0 if packet is None else int.from_bytes(packet.payload[1:3], "little")
            elif (event := packet.payload[1:])[4] in (EventType.HEARTBEAT, EventType.HEARTBEAT_V2):
                faults.update(self._take_heartbeat(event))
                idle += not is_old
            else:
                self._take_event(event)
                idle = 0
        return faults

    def close(self) -> None:
        self._client.close()

    def _take_event(self, event: bytes) -> None:
        header = EventHeader.parse(event)
        if header.log_pos:
            self.position, self.last_event = header.log_pos, EventType(header.type).name
        if header.type == EventType.ROTATE:
            rotate = Rotate.parse(event, checksum=True)
            self.file, self.position = rotate.name, rotate.position

    def _take_heartbeat(self, event: bytes) -> Iterator[str]:
        self.heartbeat = event
        beat = Heartbeat.parse(event, checksum=True)
        if (event[4] == EventType.HEARTBEAT_V2) != (self.style.version == 2):
            yield "a heartbeat has the wrong version"
        ahead, may_skip = beat.position - self.position, self.style.by_gtid or not self.style.is_replica
        if beat.name == self.file and (ahead in (0, _ROTATE_BYTES) or (may_skip and ahead > 0)):
            self.position = beat.position
        else:
            yield f"after {self.last_event} at {self.file}:{self.position}, a heartbeat has {beat.name}:{beat.position}"


def _is_readable(sock: socket.socket) -> bool:
    return bool(select.select([sock], [], [], 0)[0])


class Boundaries:
    """A source, a node behind a gate, and a dump of each style that follows the node's log."""

    def __init__(self, pool: Pool, release: str, stack: ExitStack) -> None:
        source = pool.server(release)
        workload = Workload(source).create()
        self._spare = pool.server(release)
        replicate(self._spare, Upstream(source.port))
        self._gate = pool.add_proxy(EventGate(source.port))
        through_gate = {"endpoints": [f"127.0.0.1:{self._gate.port}"], "tls": {"mode": "disabled"}}
        node = pool.node(source, {"source": through_gate, "serve": {"server_id": source.server_id}})
        self.chain = Chain(pool, workload, node)
        self.chain.wait_node()
        self._gate.is_shut = True
        self._is_mysql_8 = source.flavor is Flavor.MYSQL and not source.binaries.release.is_mysql_5
        versions = (1, 2) if self._is_mysql_8 else (1,)
        self._styles = [Style(*one) for one in product((False, True), versions, (False, True))]
        beginning = Place(source.binary_logs()[0], 4, "")
        self._followers = [stack.enter_context(self._dump(node.port, style, beginning)) for style in self._styles]
        self._replicas = [self._start_replica(release, start) for start in (None, FilePosition(beginning.file))]
        self._checked: Place | None = None
        self.findings = Findings()
        self.endings: Counter[str] = Counter()
        """How often the log was checked, by its last event."""

    def write(self) -> None:
        self.chain.workload.small(2)

    def rotate(self) -> None:
        self.chain.workload.flush_logs()

    def restart(self) -> None:
        self.chain.source.stop()
        self._start_source()

    def crash(self) -> None:
        self.chain.source.kill()
        self._start_source()

    def switch(self) -> None:
        """Make the replica the source. Its file begins with transactions that the log already has."""
        old, pool, node = self.chain.source, self.chain.pool, self.chain.node
        wait_caught_up(old, self._spare)
        promote(self._spare)
        old.kill()
        self.chain = Chain(pool, self.chain.workload.at(self._spare), node)
        self._start_source()
        self._gate = pool.add_proxy(EventGate(self._spare.port))
        node.command("POST", "/v1/source/switch", {"endpoints": [f"127.0.0.1:{self._gate.port}"]})
        self._gate.is_shut = True  # only now, because the command itself reads the new source's binlog
        self._check_end()

    def _start_source(self) -> None:
        source = self.chain.source.start()
        source.connect(user=REPLICATION_USER, password=REPLICATION_PASSWORD).close()  # fills its authentication cache

    def pass_on(self) -> None:
        """Pass what the source has written to the node, and check each place at which the log ends."""
        wait_until(self.chain.is_quiet, 60, "the source to write its checkpoint")
        while True:
            wait_until(lambda: self._gate.is_holding or self.chain.at_end(), 90, "the node's next event", interval=0.01)
            if not self._gate.is_holding:
                break
            self._check_end()
            self._gate.release()
        self.chain.wait_node()
        end = self._check_end()
        if self.chain.source is not self._spare:
            self._compare_with_source(end)

    def _start_replica(self, release: str, start: FilePosition | None) -> Server:
        replica = self.chain.pool.server(release)
        keyword = "SOURCE" if self._is_mysql_8 else "MASTER"
        replicate(replica, self.chain.upstream, start, options=f", {keyword}_HEARTBEAT_PERIOD = 0.05")
        return replica

    def _check_replicas(self) -> None:
        for replica in list(self._replicas):
            self.findings.compared += 1
            if (current := status(replica)).broken:
                self.findings.differences.append(f"{replica!r} at {self._checked}\n  {current.broken}")
                self._replicas.remove(replica)

    def _dump(self, port: int, style: Style, start: Place) -> closing[Follower]:
        return closing(Follower(port, self.chain.source.flavor, style, start))

    def _check_end(self) -> Place:
        """Check the heartbeats at the end of the log, and return that place."""
        for follower in self._followers:
            self._check(follower, "a dump from the beginning")
        first = self._followers[0]
        end = Place(first.file, first.position, self.chain.node.executed_gtids())
        if end != self._checked:
            self._checked = end
            self.endings[first.last_event] += 1
            with ExitStack() as stack:
                for new in [stack.enter_context(self._dump(self.chain.node.port, one, end)) for one in self._styles]:
                    self._check(new, f"a dump from {end}", may_retry=True)
        self._check_replicas()
        return end

    def _check(self, follower: Follower, what: str, *, may_retry: bool = False) -> None:
        if follower.error is not None:  # it has been reported
            return
        self.findings.compared += 1
        faults = follower.read_until_idle()
        if follower.error is not None and not (may_retry and follower.error == ErrorCode.SERVER_SHUTDOWN):
            faults.add(f"after {follower.last_event} at {follower.file}, it ends with error {follower.error}")
        for fault in sorted(faults - follower.reported):
            self.findings.differences.append(f"{what}, {follower.style}\n  {fault}")
        follower.reported |= faults

    def _compare_with_source(self, end: Place) -> None:
        """Compare the heartbeats of a new dump at the source with those of a new and an old one at the node."""
        ports = self.chain.source.port, self.chain.node.port
        with ExitStack() as stack:
            pairs = [[stack.enter_context(self._dump(port, style, end)) for port in ports] for style in self._styles]
            for (theirs, new), old in zip(pairs, self._followers, strict=True):
                faults = theirs.read_until_idle()
                assert (faults, theirs.error) == (set(), None), f"the source itself fails {theirs.style}: {faults}"
                for ours in (new, old):
                    self.findings.compared += 1
                    ours.read_until_idle()
                    if ours.heartbeat != theirs.heartbeat:
                        self.findings.differences.append(
                            f"{end}, {ours.style}\n  source: {theirs.heartbeat!r}\n  node:   {ours.heartbeat!r}"
                        )


def check(pool: Pool, release: str, seed: int, log: Report, *, kinds: int = 4) -> Findings:
    """Write so many random kinds of transactions, end files in each way, switch, and check every boundary."""
    rng = Random(seed)
    with ExitStack() as stack:
        run = Boundaries(pool, release, stack)

        def take(steps: list[Callable[[], None]]) -> None:
            for step in rng.sample(steps, len(steps)):
                log(step.__name__)
                step()
                run.pass_on()

        work = run.chain.workload
        writes = [work.changes, work.plain, work.statements, work.savepoints, work.xa, work.ddl]
        is_mysql = work.source.flavor is Flavor.MYSQL
        writes += [work.compressed, work.foreign_gtids] if is_mysql else [work.domains, work.mixed_engines]
        take([run.write, run.rotate, run.rotate, run.restart, run.crash, *rng.sample(writes, kinds)])
        log("another server becomes the source")
        run.switch()
        take([run.write, run.rotate, run.rotate])
        log("the log has ended with " + ", ".join(f"{name} ({times})" for name, times in run.endings.items()))
        return run.findings
