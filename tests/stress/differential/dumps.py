"""Send the same dump requests to a real source and to a node that replicates from it, and compare the responses.

Each seed generates a history in phases: transactions of many kinds, new binlog files, purges and restarts; then a
switch to a replica as the new source; then a GTID change that is in no binlog. Random requests follow each phase.

With one source the responses are equal byte for byte. After a switch they cannot be, because the new source wrote its
own binlog while the node continues the old one. They must then have the same transactions in the same order, and the
same errors. Files begun after the switch are again equal, under the node's own file names. Permitted differences:

1. The order of the domains in an artificial GTID_LIST (`requests.sort_gtid_list`).
2. Which GTID MariaDB names when it rejects a position with several wrong ones. This is also hash table order.
3. MariaDB ends a dump UNTIL a position one transaction late if the dump starts at that same position and that
   transaction ends in COMMIT instead of an XID: it looks for the COMMIT in the packet that it has just reused for a
   GTID_LIST. The extra transaction is not sent; only the final GTID_LIST counts it. If no transaction follows, the dump
   continues to the end of the binlog.
4. A node that has purged files rejects requests that a new source could still serve. The node has its own retention.
5. The ROTATE at the end of a file has the source's name for the next file. If the node's name differs, that event would
   mislead and is not sent. The artificial ROTATE at the start of the next file has the right name.
6. After a change of source, a tool gets other table ids and completed GTID sets. The comparisons therefore use a user
   with `keep_table_ids`. A user without it must get the same transactions and errors as that one.
7. After a switch, the time in a file's FORMAT_DESCRIPTION may be raised, so that it does not go back.
"""

import re
import struct
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from random import Random

import pymysql
import yaml
from support.clients.dump_requests import (
    Request,
    mariadb_by_gtid,
    mariadb_by_position,
    mysql_by_gtid,
    mysql_by_position,
    sort_gtid_list,
)
from support.clients.raw import NON_BLOCK, SEND_ANNOTATE_ROWS, Dump, dump, file_command
from support.servers.switching import promote, reset_binlogs
from support.testbeds.chain import Chain
from support.testbeds.fixtures import Pool
from support.testbeds.long_runs import Report
from support.workloads.workload import Workload

from kingbus_node.binlog.constants import CHECKSUM_LENGTH, HEADER_LENGTH, EventFlag, EventType, Flavor
from kingbus_node.binlog.event import Gtid, MariadbGtidEvent
from kingbus_node.binlog.gtid import GtidSet, format_uuid
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Server, text
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from stress.differential.findings import Findings

Projection = Callable[[Dump], object]
"""A function that extracts the part of a response that must be equal."""

_UNTIL_REACHED = 0x10
"""A flag in the highest byte of a GTID_LIST's count."""
_WRONG_GTID = re.compile(rb"(connecting slave requested to start from GTID ).*", re.DOTALL)
_TOOL = "tool"
_ELSEWHERE = "8a94f357-aab4-11df-86ab-c80aa9429562:1-100"


@dataclass
class Binlog:
    """A server's binlog: the event positions in each file, and all MariaDB GTIDs."""

    positions: dict[str, list[int]] = field(default_factory=dict)
    gtids: list[str] = field(default_factory=list)

    @classmethod
    def of(cls, port: int) -> Binlog:
        """Read them from a complete dump."""
        out, positions = cls(), [4]
        capable = ["SET @master_binlog_checksum = 'CRC32'", "SET @mariadb_slave_capability = 4"]
        for packet in dump(port, file_command("", 4, NON_BLOCK | SEND_ANNOTATE_ROWS), capable).events:
            event = packet.payload
            if not _is_artificial(event):
                positions.append(positions[-1] + len(event))
            elif event[4] == EventType.ROTATE:
                positions = out.positions[event[HEADER_LENGTH + 8 : -4].decode()] = [4]
            if event[4] == EventType.MARIADB_GTID:
                out.gtids.append(_gtid_of(event))
        return out


def _is_artificial(event: bytes) -> bool:
    (position, flags) = struct.unpack_from("<IH", event, 13)
    return bool(flags & EventFlag.ARTIFICIAL) or (event[4] == EventType.ROTATE and not position)


def _gtid_of(event: bytes) -> str:
    if event[4] == EventType.MARIADB_GTID:
        return str(MariadbGtidEvent.parse(event, checksum=True).gtid)
    gtid = Gtid.parse(event, checksum=True)
    return f"{format_uuid(gtid.uuid)}:{gtid.tag}:{gtid.number}"


def every_byte(response: Dump) -> object:
    """Return the whole response, except for permitted differences 1 to 3."""
    events = [sort_gtid_list(packet.payload) for packet in response.events]
    if events and events[-1][4] == EventType.GTID_LIST and events[-1][HEADER_LENGTH + 3] & _UNTIL_REACHED:
        events[-1] = b"until here"
    return events, _end(response)


def without_names(response: Dump) -> object:
    """Return the stored events and their positions, without file names and permitted differences 5 and 7."""
    events = [packet.payload for packet in response.events]
    events = [event for event in events if event[4] != EventType.ROTATE or _is_artificial(event)]
    events = [
        bytes(4) + event[4:-CHECKSUM_LENGTH] if event[4] == EventType.FORMAT_DESCRIPTION else event for event in events
    ]
    end = re.sub(rb"binlog\.\d+", b"", _end(response))
    return [event[4:5] + event[19:27] if _is_artificial(event) else event for event in events], end


def transactions(response: Dump) -> object:
    """Return the GTIDs in order, and the error number."""
    return _gtids(response), code_of(response)


def _gtids(response: Dump) -> list[str]:
    kinds = EventType.GTID, EventType.GTID_TAGGED, EventType.MARIADB_GTID
    return [_gtid_of(packet.payload) for packet in response.events if packet.payload[4] in kinds]


def _end(response: Dump) -> bytes:
    """Return the last packet, except for permitted difference 2."""
    return b"" if response.end is None else re.sub(_WRONG_GTID, rb"\1", response.end.payload)


def code_of(response: Dump) -> int:
    """Return the number of the error that ended a dump, or 0."""
    end = _end(response)
    return int.from_bytes(end[1:3], "little") if end[:1] == b"\xff" else 0


def _describe(one: Dump, other: Dump) -> str:
    """Describe a response: its length, its first difference from `other`, and its end."""
    events, others = ([sort_gtid_list(packet.payload) for packet in response.events] for response in (one, other))
    gtids, other_gtids = _gtids(one), _gtids(other)
    event, gtid = _first_difference(events, others), _first_difference(gtids, other_gtids)
    first = events[event].hex()[:300] if event < len(events) else "-"
    which = f"{gtids[max(0, gtid - 1) : gtid + 9]} from {gtid} of {len(gtids)}"
    return f"{which}; event {event} of {len(events)}: {first}; end: {_end(one)[:300]!r}"


def _overruns_until(request: Request, native: Dump, response: Dump) -> bool:
    """Return whether this is permitted difference 3, in the case where no transaction follows."""
    begin, end = (request.variables.get(name, b"") for name in ("slave_connect_state", "slave_until_gtid"))
    if not isinstance(begin, bytes) or not isinstance(end, bytes) or not set(begin.split(b",")) & set(end.split(b",")):
        return False
    events, others = ([sort_gtid_list(packet.payload) for packet in one.events] for one in (native, response))
    until = others.pop() if others else b""
    reached = until[4:5] == bytes([EventType.GTID_LIST]) and bool(until[HEADER_LENGTH + 3] & _UNTIL_REACHED)
    return reached and events[: len(others)] == others and _gtids(native) == _gtids(response)


def _first_difference(one: Sequence[object], other: Sequence[object]) -> int:
    """Return the index of the first difference."""
    pairs = enumerate(zip(one, other, strict=False))
    return next((number for number, (mine, its) in pairs if mine != its), min(len(one), len(other)))


class History:
    """The history and comparisons of one seed. `log` announces each phase."""

    def __init__(self, pool: Pool, release: str, seed: int, log: Report) -> None:
        self._pool = pool
        self._rng = Random(seed)
        self._log = log
        source = pool.server(release)
        workload = Workload(source).create()
        self._spare = pool.server(release)
        replicate(self._spare, Upstream(source.port))
        users = pool.directory / "dump-users.yaml"
        entries = [{"user": REPLICATION_USER, "keep_table_ids": True}, {"user": _TOOL}]
        users.write_text(yaml.safe_dump([{**entry, "password": REPLICATION_PASSWORD} for entry in entries]))
        node = pool.node(source, {"serve": {"server_id": source.server_id, "users_file": str(users)}})
        self._chain = Chain(pool, workload, node)
        self._purges = self._rng.random() < 0.5
        self._in_order = self._mysql or self._rng.random() < 0.5
        self.findings = Findings()

    @property
    def _source(self) -> Server:
        return self._chain.source

    @property
    def _mysql(self) -> bool:
        return self._source.flavor is Flavor.MYSQL

    def run(self, phases: int, requests: int) -> None:
        """Run `phases` write phases and then the switch, with `requests` requests after each phase."""
        for _ in range(phases):
            self._write()
            self._chain.wait_node()
            self._compare(requests, every_byte)
        if not self._in_order:
            return
        self._switch()
        self._compare(requests, transactions, positions=False)
        self._compare_new_files(requests)
        self._reset_binlogs()
        self._compare(requests, transactions, positions=False)
        self._compare_new_files(requests)
        self._change_unlogged_gtids()
        self._compare(requests, transactions, positions=False)

    # Changes at the source

    def _write(self) -> None:
        rng, workload = self._rng, self._chain.workload
        kinds: list[Callable[[], None]] = [
            lambda: workload.small(rng.randint(1, 9)),
            lambda: workload.random_transactions(rng.randrange(1 << 30), 3),
            workload.changes,
            workload.ddl,
            workload.flush_logs,
            workload.flush_logs,
            workload.tagged if self._mysql else workload.domains,
            workload.xa if self._in_order else self._write_out_of_order,
        ]
        writes = [rng.choice(kinds) for _ in range(12)]
        self._log("transactions and new files")
        for kind in writes:
            kind()
        if rng.random() < 0.3:
            self._log("the node is killed")
            self._chain.node.kill()
            self._chain.node.start()
        if self._purges:
            self._purge()

    def _write_out_of_order(self) -> None:
        """Write out-of-order sequence numbers, which MariaDB lets any session choose. A replica could then not switch
        servers: it would receive everything after a lower number again. So such a history has no switch.
        """
        for _ in range(5):
            domain, server, number = self._rng.randint(0, 2), self._rng.randint(11, 13), self._rng.randint(1, 500)
            self._chain.workload.numbered(domain, server, number)

    def _purge(self) -> None:
        """Purge the same files at the source and the node."""
        self._chain.wait_node()
        self._source.sql(f"PURGE BINARY LOGS TO '{self._rng.choice(self._source.binary_logs())}'")
        oldest = self._source.binary_logs()[0]
        self._log(f"purged to {oldest}")
        self._chain.node.command("POST", "/v1/binlogs/purge", {"to": oldest})

    def _switch(self) -> None:
        """Make the spare server the source, and write two files that the node receives from start to end."""
        self._log("another server becomes the source")
        old, new = self._source, self._spare
        wait_caught_up(old, new)
        if not self._mysql:  # sequence numbers may have decreased
            at = set(executed_gtids(old).split(","))
            wait_until(
                lambda: set(text(new.value("SELECT @@gtid_slave_pos")).split(",")) == at, 60, f"{new!r} to be at {at}"
            )
        promote(new)
        old.kill()
        self._chain.node.command("POST", "/v1/source/switch", {"endpoints": [f"127.0.0.1:{new.port}"]})
        self._chain = Chain(self._pool, self._chain.workload.at(new), self._chain.node)
        self._begin_two_files()

    def _reset_binlogs(self) -> None:
        """Reset the source's binlog but restore its GTIDs, so that everything earlier counts as purged."""
        self._log("the binlogs of the source and the node are reset")
        reset_binlogs(self._source)
        self._chain.node.command("POST", "/v1/source/switch", {"endpoints": [f"127.0.0.1:{self._source.port}"]})
        self._begin_two_files()
        first = list(Binlog.of(self._source.port).positions)[-3]
        served = list(Binlog.of(self._chain.node.port).positions)[-3]
        self._source.sql(f"PURGE BINARY LOGS TO '{first}'")
        self._chain.node.command("POST", "/v1/binlogs/purge", {"to": served})

    def _begin_two_files(self) -> None:
        for _ in range(2):
            self._chain.workload.small(3)
            self._chain.workload.flush_logs()
        self._chain.workload.changes()
        self._chain.wait_node()

    def _change_unlogged_gtids(self) -> None:
        if self._mysql:
            self._log("the source counts transactions as executed that it never logged")
            self._source.sql(f"SET GLOBAL gtid_purged = '+{_ELSEWHERE}'")
        else:
            self._log("the source forgets a domain")
            wait_until(self._try_delete_domain, 60, "the source to forget domain 8")
            self._chain.node.command(
                "POST", "/v1/binlogs/purge", {"to": list(Binlog.of(self._chain.node.port).positions)[-1]}
            )
        self._chain.workload.small(5)
        wait_until(self._has_all, 60, "the node to have all that was logged", found=self._chain.node.executed_gtids)

    def _has_all(self) -> bool:
        """Return whether the node has everything that the source logged. It cannot know of unlogged GTIDs."""
        theirs, ours = executed_gtids(self._source), self._chain.node.executed_gtids()
        if self._mysql:
            return GtidSet.parse(theirs) - GtidSet.parse(_ELSEWHERE) == GtidSet.parse(ours)
        return self._chain.is_quiet() and set(theirs.split(",")) <= set(ours.split(","))

    def _try_delete_domain(self) -> bool:
        self._source.sql("FLUSH BINARY LOGS", f"PURGE BINARY LOGS TO '{self._source.binary_logs()[-1]}'")
        try:
            self._source.sql("FLUSH BINARY LOGS DELETE_DOMAIN_ID = (8)")
        except pymysql.err.MySQLError:
            return False
        return ",8-" not in "," + text(self._source.value("SELECT @@gtid_binlog_state"))

    # Requests

    def _compare(self, requests: int, project: Projection, *, positions: bool = True) -> None:
        binlog = Binlog.of(self._source.port)
        made = self._by_gtid(binlog) if not positions else self._mixed_requests(binlog)
        for _ in range(requests):
            request = next(made)
            self._compare_request(request, request, project)

    def _mixed_requests(self, binlog: Binlog) -> Iterator[Request]:
        by_gtid, by_position = self._by_gtid(binlog), mysql_by_position if self._mysql else mariadb_by_position
        while True:
            yield next(by_gtid) if self._rng.random() < 0.7 else by_position(self._rng, binlog.positions)

    def _by_gtid(self, binlog: Binlog) -> Iterator[Request]:
        if not self._mysql:
            while True:
                yield mariadb_by_gtid(self._rng, binlog.gtids)
        everything = GtidSet.parse(executed_gtids(self._source))
        purged = GtidSet.parse(text(self._source.value("SELECT @@gtid_purged")))
        while True:
            yield mysql_by_gtid(self._rng, everything, purged, {"": [4]})

    def _compare_new_files(self, requests: int) -> None:
        """Compare the last two files, which the new source began after the switch."""
        theirs, ours = Binlog.of(self._source.port).positions, Binlog.of(self._chain.node.port).positions
        files = list(zip(list(theirs)[-2:], list(ours)[-2:], strict=True))
        make = mysql_by_position if self._mysql else mariadb_by_position
        for _ in range(requests):
            name, served = self._rng.choice(files)
            behind_rotate = theirs[name][-1:] if len(theirs[name]) > len(ours[served]) else []
            if theirs[name] != ours[served] + behind_rotate:
                self.findings.differences.append(
                    f"events of {name} are at {theirs[name]}, and in {served} at {ours[served]}"
                )
                return
            request = make(self._rng, {name: ours[served]})
            renamed = Request(request.command.replace(name.encode(), served.encode()), request.variables)
            self._compare_request(request, renamed, without_names)

    def _compare_request(self, theirs: Request, ours: Request, project: Projection) -> None:
        node, source = self._chain.node, self._source
        self.findings.compared += 1
        native = dump(source.port, theirs.command, theirs.statements())
        response = dump(node.port, ours.command, ours.statements())
        if project is not every_byte:
            self._compare_tool(ours, response)
        if project(native) == project(response) or (project is not every_byte and self._is_retention(native, response)):
            return
        if _overruns_until(theirs, native, response):
            return
        self.findings.differences.append(
            f"{ours}\n  source: {_describe(native, response)}\n  node:   {_describe(response, native)}"
        )

    def _compare_tool(self, request: Request, expected: Dump) -> None:
        """Check what remains equal despite permitted difference 6."""
        response = dump(self._chain.node.port, request.command, request.statements(), user=_TOOL)
        if transactions(response) != transactions(expected):
            self.findings.differences.append(
                f"{request}\n  copier: {_describe(expected, response)}\n  tool:   {_describe(response, expected)}"
            )

    def _is_retention(self, native: Dump, response: Dump) -> bool:
        """Return whether this is permitted difference 4."""
        return self._purges and b"purged" in _end(response) and b"purged" not in _end(native)


def check(pool: Pool, release: str, seed: int, log: Report, *, phases: int = 3, requests: int = 100) -> Findings:
    """Write a seed's history, and compare so many requests after each phase."""
    history = History(pool, release, seed, log)
    history.run(phases, requests)
    return history.findings
