"""Compare the speed at which a node and the real source serve readers that catch up, in the same run.

A real server is filled once per workload, and a node (with its own processes, as in production) fetches its binlog.
Clients that only receive, each in its own process, then dump the whole binlog from each server in turn. Both send from
the page cache, and must send the same number of bytes. A dump that is not timed also compares their row events.

The default is what a cluster serves after an outage: 16 readers on a log that was fetched live, without and with TLS.
Each log begins with a few rows and a restart of the source. Only the mode "changed" starts before that restart.

workloads:
live    transactions of 5 events of about 100 bytes, fetched while the source commits and syncs them, as in production:
        most are log entries of their own
small   the same, fetched in bulk, so that a log entry holds thousands
rows    transactions of one row of 200 kB

examples:
  make bench-serve ARGS="--live 300 --modes spread"
  make bench-serve ARGS="--live 0 --small 30 --modes gtid"
  make bench-serve ARGS="--live 0 --rows 400 --modes file --readers 1 --tls off"

modes:
file    by file and position, from the start of a file
gtid    by GTID, from the same place, so nothing is skipped
spread  by file and position, from places at equal distances all over the binlog
apart   the same, from a node whose readers share nothing, as if they were far apart in a large log
changed always one reader, which passes the restart of the source and then gets other table ids from the node
held    by GTID set (MySQL): the reader already has the first half of the GTIDs, and a random half of the rest
plain   MariaDB without ANNOTATE_ROWS, as its replicas request: one event in each transaction is skipped
"""

import argparse
import multiprocessing
import os
import random
import socket
import ssl
import struct
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from itertools import product
from multiprocessing.synchronize import Barrier
from pathlib import Path

import pymysql
from bench.figures import figure
from bench.ingest import _MARIADB_OPTIONS, _OPTIONS, WORKLOADS
from bench.live.usage import cpu_seconds, peak_megabytes, process_group, pss_megabytes, read_bytes
from bench.table_ids import compare_ids, events_with_ids
from support.nodes.processes import NodeProcess

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.demo.child import Process
from kingbus_node.demo.nodes.node_process import execute
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Server, text
from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.servers.replication import executed_gtids
from kingbus_node.demo.waiting import wait_until
from kingbus_node.store.reader import LogReader
from kingbus_node.wire.commands import Command, DumpFlag

ROUNDS = 5
MODES = ("file", "gtid", "spread", "apart", "changed", "held", "plain")
_DEFAULT_MODES = ("gtid", "spread", "apart", "changed")
_TARGETS = {("small", 1): 1.0, ("small", 16): 1.0, ("live", 16): 1.0, ("rows", 1): 0.8}  # by workload and readers
_CHANGED_TARGET = 0.7
_MIN_CHANGED = 0.9  # of the row events' bytes; the rest is from before the restart
_EARLIER_TABLES = 100
_UNSHARED = Path(__file__).with_name("unshared")
_TIMEOUT_SECONDS = 120
_BUFFER = 4 << 20
_CHECKSUM = "SET @master_binlog_checksum = 'CRC32', @source_binlog_checksum = 'CRC32'"
_CAPABILITY = "SET @mariadb_slave_capability = 4"


@dataclass(frozen=True, slots=True)
class Request:
    """Dump commands (without the packet's header), of which each reader sends one, and the statements before it."""

    mode: str
    commands: tuple[bytes, ...]
    statements: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Restart:
    """The first binlog file after a restart of the source, and the GTIDs before that file."""

    file: str
    gtids: str


_NO_RESTART = Restart("", "")


@dataclass(frozen=True, slots=True)
class Load:
    """A number of readers that send their requests at the same moment."""

    request: Request
    readers: int
    tls: bool
    user: str = REPLICATION_USER

    def __str__(self) -> str:
        readers = f"{self.readers} readers" if self.readers > 1 else f"{self.readers} reader"
        return f"{self.request.mode}, {readers}{', TLS' if self.tls else ''}"


@dataclass(frozen=True, slots=True, order=True)
class Round:
    """One server's round: the time until the last reader had everything, the bytes of all, and the server's work."""

    seconds: float
    bytes: int
    cpu_seconds: float
    read_bytes: int
    cipher: str

    @property
    def speed(self) -> float:
        """The speed in MB/s."""
        return self.bytes / 1e6 / self.seconds

    def __str__(self) -> str:
        work = f"{self.cpu_seconds / self.bytes * 1e9:.2f} CPU s/GB, read {self.read_bytes / self.bytes:.2f} GB/GB"
        return f"{self.speed:5.0f} MB/s, {work} {self.cipher}".rstrip()


def file_command(flags: int = DumpFlag.NON_BLOCK, file: str = "", position: int = 4) -> bytes:
    """Build a COM_BINLOG_DUMP, which by default starts at the oldest file."""
    return struct.pack("<BIHI", Command.BINLOG_DUMP, position, flags, 0) + file.encode()


def gtid_command(held: GtidSet) -> bytes:
    """Build a COM_BINLOG_DUMP_GTID for a replica that has `held`."""
    encoded = held.encode()
    return struct.pack("<BHIIQI", Command.BINLOG_DUMP_GTID, DumpFlag.NON_BLOCK, 0, 0, 4, len(encoded)) + encoded


def write_and_restart(server: Server) -> Restart:
    """Write a row to each of many tables, and restart the server. The workload's table then gets one of their ids."""
    tables = [f"earlier.t{number}" for number in range(_EARLIER_TABLES)]
    server.sql("CREATE DATABASE earlier", *(f"CREATE TABLE {table} (id INT PRIMARY KEY)" for table in tables))
    server.stop()  # creating tables uses up ids too
    server.start()
    server.sql(*(f"INSERT INTO {table} VALUES (1)" for table in tables))
    server.stop()
    server.start()
    return Restart(server.binary_logs()[-1], executed_gtids(server))


def places(node: NodeProcess, first_file: str) -> list[tuple[str, int]]:
    """Return a file and a position about every 64 KiB of the node's log, from `first_file` on."""
    with closing(LogReader(node.data / "log")) as reader, closing(reader.cursor(1)) as cursor:
        blocks = iter(lambda: cursor.read(65536), None)
        found = [(reader.file(block.file_id).name, block.position) for block in blocks if not block.payload_start]
    return [(file, position) for file, position in found if file >= first_file]


def requests(
    server: Server, starts: Sequence[tuple[str, int]] = (), restart: Restart = _NO_RESTART
) -> Iterator[Request]:
    """Yield the requests to measure for this server's flavour. `starts` are the places for spread readers.

    The mode "changed" is the first, or its reader would find the runs that earlier readers have shared. The mode
    "apart" is the last, because it needs a restart of the node.
    """
    is_mysql = server.flavor is Flavor.MYSQL
    flags = DumpFlag.NON_BLOCK if is_mysql else DumpFlag.NON_BLOCK | DumpFlag.MARIADB_ANNOTATE_ROWS
    statements = (_CHECKSUM,) if is_mysql else ("SET @master_binlog_checksum = 'CRC32'", _CAPABILITY)
    yield Request("changed", (file_command(flags),), statements)
    if is_mysql:
        yield Request("gtid", (gtid_command(GtidSet.parse(restart.gtids)),), statements)
        yield Request("held", (gtid_command(_half(GtidSet.parse(executed_gtids(server)))),), statements)
    else:
        yield Request("gtid", (file_command(flags),), (*statements, f"SET @slave_connect_state = '{restart.gtids}'"))
        yield Request("plain", (file_command(file=restart.file),), statements)
    yield Request("file", (file_command(flags, restart.file),), statements)
    spread = Request("spread", tuple(file_command(flags, *start) for start in starts), statements)
    yield spread
    yield replace(spread, mode="apart")


def _half(everything: GtidSet) -> GtidSet:
    """Return the first half of the GTIDs, and random runs that make up half of the rest."""
    rng = random.Random(1)
    out = GtidSet()
    for (uuid, tag), intervals in everything.sources():
        last = max((end - 1 for _, end in intervals), default=0)
        out.add_range(uuid, 1, last // 2, tag)
        at = last // 2 + 1
        while at < last:
            length = rng.randint(1, 1000)
            if rng.random() < 0.5:
                out.add_range(uuid, at, min(at + length, last + 1), tag)
            at += length
    return out


_all_logged_in: Barrier  # in a reader's process


def _set_barrier(barrier: Barrier) -> None:
    global _all_logged_in  # a barrier reaches a pool's process only through its initializer
    _all_logged_in = barrier


@contextmanager
def _logged_in(port: int, load: Load) -> Iterator[socket.socket]:
    """Log in, run the request's statements, and provide the connection's socket."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE  # both servers sign their own certificates
    connection = pymysql.connect(
        host="127.0.0.1",
        port=port,
        user=load.user,
        password=REPLICATION_PASSWORD,
        ssl=context if load.tls else None,
        ssl_disabled=not load.tls,
    )
    with closing(connection):
        with connection.cursor() as cursor:
            for statement in load.request.statements:
                cursor.execute(statement)
        yield connection._sock  # type: ignore[attr-defined]  # noqa: SLF001  # PyMySQL shows no other way


def _send(sock: socket.socket, command: bytes) -> None:
    sock.sendall(len(command).to_bytes(3, "little") + b"\0" + command)


def _read(port: int, load: Load, number: int) -> tuple[float, float, int, str]:
    """Request a dump together with the other readers, and receive it. Return start, end, bytes and TLS cipher."""
    with _logged_in(port, load) as sock:
        cipher = sock.cipher() if isinstance(sock, ssl.SSLSocket) else None
        if load.tls and cipher is None:
            raise SystemExit(f"the server on port {port} does not offer TLS")
        buffer, commands, total = memoryview(bytearray(_BUFFER)), load.request.commands, 0
        _all_logged_in.wait(_TIMEOUT_SECONDS)
        start = time.monotonic()
        _send(sock, commands[number * len(commands) // load.readers])
        while (got := sock.recv_into(buffer)) > 0:
            total += got
        return start, time.monotonic(), total, cipher[0] if cipher else ""


def check_table_ids(request: Request, node: NodeProcess, server: Server) -> None:
    """Exit unless the node changes the table ids of nearly all rows in the mode "changed", and of none in any other."""
    load = Load(request, 1, tls=False)
    with _logged_in(node.port, load) as ours, _logged_in(server.port, load) as theirs:
        for sock in (ours, theirs):
            _send(sock, request.commands[0])
        ids = compare_ids(events_with_ids(ours), events_with_ids(theirs))
    as_expected = ids.changed > _MIN_CHANGED * ids.total if request.mode == "changed" else not ids.changed
    if not as_expected:
        raise SystemExit(f"{request.mode}: the node changed the table ids in {ids.changed} of {ids.total} bytes")


@contextmanager
def readers_at_once(count: int) -> Iterator[Callable[[NodeProcess | Server, Load], Round]]:
    """Start `count` reader processes, and provide the function that lets them all read one server's binlog."""
    context = multiprocessing.get_context("fork")
    with ProcessPoolExecutor(count, context, _set_barrier, (context.Barrier(count),)) as pool:

        def read(server: NodeProcess | Server, load: Load) -> Round:
            pids = [server.pid] if isinstance(server, Server) else process_group(server.pid)
            cpu_before, read_before = cpu_seconds(pids), read_bytes(pids)
            results = pool.map(partial(_read, server.port, load), range(count))
            starts, ends, sizes, ciphers = zip(*results, strict=True)
            work = cpu_seconds(pids) - cpu_before, read_bytes(pids) - read_before
            return Round(max(ends) - min(starts), sum(sizes), *work, ciphers[0])

        yield read


def compare(load: Load, node: NodeProcess, server: Server, rounds: int) -> tuple[Round, Round]:
    """Read from the node and the source in turn, and return the fastest round of each."""
    with readers_at_once(load.readers) as read:
        pairs = [(read(node, load), read(server, load)) for _ in range(rounds)]
    for ours, theirs in pairs:
        if ours.bytes != theirs.bytes:
            raise SystemExit(f"{load}: the node sent {ours.bytes} bytes, and the source {theirs.bytes}")
        if load.request.mode in ("apart", "changed") and ours.read_bytes < ours.bytes:
            raise SystemExit(f"{load}: the node shared blocks: it read only {ours.read_bytes} bytes")
    return min(ours for ours, _ in pairs), min(theirs for _, theirs in pairs)


def measure(workload: str, megabytes: int, options: argparse.Namespace) -> None:
    """Fill a server, let a node fetch its binlog, read from both, and print the results."""
    with tempfile.TemporaryDirectory(dir=options.folder) as work:
        settings = _OPTIONS if options.release.startswith("mysql") else _MARIADB_OPTIONS
        with Server(ensure(options.release), Path(work) / "server", server_id=1, options=settings) as server:
            restart = write_and_restart(server)
            if workload != "live":
                WORKLOADS[workload](server, megabytes)
            # Use the same server id, so that artificial events are equal too.
            with NodeProcess(server, Path(work) / "node", settings={"serve": {"server_id": 1}}) as node:
                if workload == "live":
                    server.sql("SET GLOBAL sync_binlog = 1", "SET GLOBAL innodb_flush_log_at_trx_commit = 1")
                    WORKLOADS["small"](server, megabytes)
                wait_until(lambda: holds_all(node, server), 600, "the node to fetch everything", found=node.log_tail)
                offered = requests(server, places(node, restart.file), restart)
                for request in (request for request in offered if request.mode in options.modes):
                    if request.mode == "apart":
                        restart_unshared(node, server)
                    measure_request(workload, request, node, server, options)


def measure_request(
    workload: str, request: Request, node: NodeProcess, server: Server, options: argparse.Namespace
) -> None:
    """Print a mode's result for each number of readers, without and with TLS, and then the node's memory."""
    check_table_ids(request, node, server)
    changed = request.mode == "changed"
    for readers, tls in product([1] if changed else options.readers, options.tls):
        load = Load(request, readers, tls == "on")
        ours, theirs = compare(load, node, server, options.rounds)
        ratio = ours.speed / theirs.speed
        print(f"{workload}, {load}: node {ours}; source {theirs}; {ratio:.2f} x", flush=True)
        if target := _CHANGED_TARGET if changed else _TARGETS.get((workload, readers)):
            name = f"serving {workload}, {load}, beside the source"
            figure(name, f"{ours.speed:.0f} MB/s", ratio, target, "x", at_least=True)
    print(f"{workload}, {request.mode}, the node's memory: {memory(node)}", flush=True)


def restart_unshared(node: NodeProcess, server: Server) -> None:
    """Restart the node without the memory through which its readers share verified runs."""

    def execute_unshared(command: list[str], environment: Mapping[str, str], log: Path) -> Process:
        path = os.pathsep.join(filter(None, (str(_UNSHARED), environment.get("PYTHONPATH"))))
        return execute(command, {**environment, "PYTHONPATH": path}, log)

    node.stop()
    node.execute = execute_unshared
    node.start()
    wait_until(lambda: holds_all(node, server), _TIMEOUT_SECONDS, "the node to resume", found=node.log_tail)


def memory(node: NodeProcess) -> str:
    """Describe the memory of all the node's processes."""
    pids = process_group(node.pid)
    return f"{peak_megabytes(pids):.0f} MB at the peak (RSS), {pss_megabytes(pids):.0f} MB at the end (PSS)"


def holds_all(node: NodeProcess, server: Server) -> bool:
    source = node.status()["source"]
    last = server.table("SHOW BINARY LOGS")[-1]
    return isinstance(source, dict) and (source["file"], source["position"]) == (
        text(last["Log_name"]),
        int(text(last["File_size"])),
    )


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--release", default="mysql-9.7", help="the server to compare with")
    parser.add_argument("--live", type=int, default=30, metavar="MB", help="binlog fetched live (default: 30)")
    parser.add_argument("--small", type=int, default=0, metavar="MB", help="binlog fetched in bulk (default: none)")
    parser.add_argument("--rows", type=int, default=0, metavar="MB", help="binlog of big rows (default: none)")
    parser.add_argument("--modes", nargs="+", choices=MODES, default=_DEFAULT_MODES, help="default: %(default)s")
    parser.add_argument("--readers", nargs="+", type=int, default=[16], metavar="N", help="at once (default: 16)")
    parser.add_argument("--tls", nargs="+", choices=("off", "on"), default=["off", "on"], help="default: both")
    parser.add_argument("--rounds", type=int, default=ROUNDS, metavar="N", help="keep the fastest of N (default: 5)")
    parser.add_argument("--folder", type=Path, default=None, help="where to put everything")
    options = parser.parse_args(arguments)
    for workload in ("live", "small", "rows"):
        megabytes: int = getattr(options, workload)
        if megabytes:
            measure(workload, megabytes, options)
    return 0


if __name__ == "__main__":
    sys.exit(main())
