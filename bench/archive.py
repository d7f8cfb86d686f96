"""``make bench-archive``: the cost of archiving, compared with the same work without it, and of backups and restores.

Uses a real MySQL and a real S3 server. Arguments select measurements, for example ``restore crowd``, or
``memory --gigabytes 10``.
"""

import argparse
import os
import shutil
import statistics
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from unittest import mock

from bench import clones, copies, loading, recovery
from bench.failover import Failover, usage
from bench.figures import settle
from bench.promotion import commits
from support.clients.raw import Socket, dumping, file_command
from support.jobs.archives import TINY_STORAGE, archive_status, wait_archived, wait_purged_locally
from support.nodes.processes import NodeProcess
from support.nodes.usage import children, command_line, cpu_seconds
from support.object_stores.object_store import ObjectStore
from support.object_stores.s3_proxy import S3Proxy
from support.servers import semi_sync
from support.testbeds.chain import SOURCE, Chain
from support.testbeds.fixtures import Pool
from support.testbeds.long_runs import Report, progress_printer, temporary_pool
from support.workloads.workload import Workload
from unit.store.samples import Source, write

from kingbus_node.archive import uploader
from kingbus_node.archive.select_archive import open_archive
from kingbus_node.binlog.constants import Flavor
from kingbus_node.config.schema import ArchiveSettings
from kingbus_node.demo.nodes.node_process import Settings
from kingbus_node.demo.servers.instance import Server, text
from kingbus_node.demo.servers.managed import accounts
from kingbus_node.demo.servers.replication import Upstream, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.ledger import Ledger
from kingbus_node.store.log import Log
from kingbus_node.store.watermark import Watermark

_MYSQL = SOURCE[Flavor.MYSQL]
_CLIENTS = 8
_ROUNDS = 3
_FILES = 100_000
_MINUTE = 60


def _filled(pool: Pool, transactions: int, rows: int) -> Server:
    """Start a source and write `transactions` to it, each with `rows` rows of about 200 bytes."""
    source = pool.server(_MYSQL)
    recovery.write_transactions(source, transactions, rows)
    return source


def _settings(store: ObjectStore, port: int = 0) -> Settings:
    return {"archive": store.settings(port, url=f"s3://binlogs/{os.urandom(4).hex()}", interval="10s")}


def _print_medians(samples: dict[str, list[float]], log: Report) -> None:
    for name, values in sorted(samples.items()):
        log(f"{name}: median {statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})")


def ingest(pool: Pool, store: ObjectStore, log: Report) -> None:
    """Time the catch-up of one node, with and without an archive."""
    source = _filled(pool, 4_000, 400)
    size = sum(int(text(row[1])) for row in source.sql("SHOW BINARY LOGS"))
    samples: dict[str, list[float]] = defaultdict(list)
    with closing(S3Proxy(store.port)) as gate:
        for name in ("without", "with") * _ROUNDS:
            settle()
            gate.requests.clear()
            source.sql("SET GLOBAL offline_mode = ON")  # until all processes of the node have started
            fast_retry = {"source": {"retry": {"initial": "20ms", "max": "20ms"}}}
            node = pool.node(
                source, {**fast_retry, **_settings(store, gate.port)} if name == "with" else fast_retry, ready=False
            )
            if name == "with":
                wait_until(lambda: len(gate.requests) > 4, 60, "the store to be tried")
            source.sql("SET GLOBAL offline_mode = OFF")
            started = time.monotonic()
            Chain(pool, Workload(source), node).wait_node()
            samples[f"ingest {name}, MB/s"].append(size / 1e6 / (time.monotonic() - started))
            if name == "with":
                wait_archived(node)
                (pid,) = (item for item in children(node.pid) if b"archive.process" in command_line(item))
                samples["processor seconds a GB"].append(cpu_seconds(pid) / size * 1e9)
                samples["stored, of the binlog's bytes"].append(int(str(archive_status(node)["bytes"])) / size)
                log(f"{size / 1e6:.0f} MB in {archive_status(node)['parcels']} objects by {_kinds(gate)}")
            node.kill()
            shutil.rmtree(node.data)
    _print_medians(samples, log)


def requests(pool: Pool, store: ObjectStore, log: Report) -> None:
    """Extrapolate a day's S3 requests from one minute. The idle case uses a shorter interval and is scaled to match."""
    source = pool.server(_MYSQL)
    source.sql("CREATE DATABASE sink", "CREATE TABLE sink.t (data MEDIUMBLOB) ENGINE=BLACKHOLE")
    with closing(S3Proxy(store.port)) as gate:
        for rate, interval in ((0, 0.1), (1, 10), (20, 10)):
            url = f"s3://binlogs/rate-{rate}"
            node = pool.node(source, {"archive": store.settings(gate.port, url=url, interval=f"{interval}s")})
            Chain(pool, Workload(source), node).wait_node()
            wait_archived(node)
            gate.requests.clear()
            started = time.monotonic()
            for second in range(1, _MINUTE + 1):
                source.sql("DO 0", *["INSERT INTO sink.t VALUES (REPEAT('x', 1000000))"] * rate)
                time.sleep(max(0.0, started + second - time.monotonic()))
            took = time.monotonic() - started
            daily = {kind: round(count * 86400 / took * interval / 10) for kind, count in _kinds(gate).items()}
            log(f"{rate * _MINUTE / took:.1f} MB/s: {daily} a day")
            node.kill()


def _kinds(gate: S3Proxy) -> dict[str, int]:
    return dict(Counter("LIST" if "?" in item.path else item.method for item in gate.requests))


def cluster(pool: Pool, store: ObjectStore, log: Report) -> None:
    """Measure semi-sync commits and the loss of the leader on three nodes, with and without an archive."""
    samples: dict[str, list[float]] = defaultdict(list)
    for name in ("without", "with", "with", "without"):
        source, replica = pool.server(_MYSQL, semi_sync.OPTIONS[Flavor.MYSQL]), pool.server(_MYSQL)
        source.sql(*accounts(source.binaries))
        Ledger.create(source)
        nodes = pool.cluster(source, 3, _settings(store) if name == "with" else None)
        failover = Failover(source, replica, nodes)
        samples[f"leader killed, seconds to the next row, {name}"] += [
            failover.measure(NodeProcess.kill) for _ in range(_ROUNDS)
        ]
        replica.kill()
        semi_sync.wait_for_node(source)
        for _ in range(_ROUNDS):
            source.sql("TRUNCATE TABLE ledger.entries")
            samples[f"commits/s of {_CLIENTS} clients, {name}"].append(commits(source.port, _CLIENTS))
        nodes.kill()
        source.kill()
    _print_medians(samples, log)


def crowd(pool: Pool, store: ObjectStore, log: Report) -> None:
    """Measure a replica's lag while 200 readers read an old 30 MB file, from disk or from the archive."""
    source, replica = _filled(pool, 400, 400), pool.server(_MYSQL)
    Workload(source).create().blobs()
    source.sql("FLUSH BINARY LOGS")
    command = file_command(source.binary_logs()[0])

    def lag() -> float:
        started = time.monotonic()
        ((row,),) = source.sql("INSERT INTO shop.t () VALUES ()", "SELECT LAST_INSERT_ID()")
        wait_until(lambda: replica.sql(f"SELECT 1 FROM shop.t WHERE id = {text(row)}"), 60, "a row", interval=0.002)
        return 1000 * (time.monotonic() - started)

    def read(sock: Socket) -> None:
        buffer, left = memoryview(bytearray(1 << 20)), 30_000_000
        while left > 0:
            got = sock.recv_into(buffer, len(buffer))
            assert got
            left -= got

    samples: dict[str, list[float]] = defaultdict(list)
    for name in ("disk", "archive") * 2:
        node = pool.node(source, {**_settings(store), "storage": TINY_STORAGE} if name == "archive" else None)
        replicate(replica, Upstream(node.port))
        wait_caught_up(source, replica)
        if name == "archive":
            wait_archived(node)
            wait_purged_locally(node)
        samples["lag in ms, no readers"] += [lag() for _ in range(20)]
        with ExitStack() as stack, ThreadPoolExecutor(200) as readers:
            checksums = ["SET @source_binlog_checksum = 'CRC32'"]
            sockets = [stack.enter_context(dumping(node.port, command, checksums)) for _ in range(200)]
            reading = [readers.submit(read, sock) for sock in sockets]  # only now, so that all read at once
            while not all(item.done() for item in reading):
                samples[f"lag in ms, 200 read from the {name}"].append(lag())
            for item in reading:
                item.result()
        node.kill()
    _print_medians(samples, log)


def files(pool: Pool, _store: ObjectStore, report: Report) -> None:
    """Time a node's start with one binlog, and with 100,000 synthetic ones, each in its own object in a directory."""
    (directory := pool.directory / "bucket").mkdir()
    archive = {"url": f"file://{directory}", "interval": "100ms"}
    node = pool.node(pool.server(_MYSQL), {"archive": archive})
    wait_archived(node)
    node.command("POST", "/v1/source/stop")

    def restart(count: int) -> None:
        started = time.monotonic()
        node.start()
        ready = time.monotonic() - started
        wait_until(lambda: int(str(archive_status(node)["parcels"])) >= count, 120, "the archive's end", interval=0.02)
        known, memory = time.monotonic() - started, usage(node).resident / 2**20
        report(
            f"{count} files: ready after {ready:.1f} s, stores after {known:.1f} s, {memory:.0f} MiB in all processes"
        )
        node.stop()

    node.stop()
    restart(1)
    with closing(Log.open(node.data / "log", segment_bytes=1 << 20)) as log:
        made, watermark = Source(), Watermark.open(log.directory)
        made.file_id = log.state.file_id
        for _ in range(_FILES // 1000):
            write(log, *(made.file() for _ in range(1000)), term=log.state.term)
        objects = open_archive(ArchiveSettings.model_validate(archive))
        writer = uploader.Uploader(log.directory, watermark, objects, uploader.CommitTimes(watermark), 0)
        with mock.patch.object(uploader, "MAX_OBJECT_BYTES", 1), mock.patch.object(os, "fsync", id):
            while writer.step():
                pass
        log.drop_segments_before(log.last_index)
    restart(_FILES)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "what",
        nargs="*",
        help="backup, clone, dump, load, tables, restore, memory, ingest, requests, cluster, crowd, files",
    )
    parser.add_argument("--gigabytes", type=float, default=1, help="the size of the input for backup, clone and memory")
    parser.add_argument("--megabytes", type=int, default=600, help="the size of the tables for dump and load")
    parser.add_argument("--transactions", type=int, default=20_000, help="the number that restore replays")
    parser.add_argument("--rounds", type=int, default=_ROUNDS, help="how often backup and dump repeat what they can")
    parser.add_argument("--tables", type=int, default=10_000, help="the number that tables creates")
    args, log = parser.parse_args(), progress_printer()
    known: dict[str, Callable[[Pool, ObjectStore, Report], None]] = {
        "backup": partial(copies.backup, gigabytes=args.gigabytes, rounds=args.rounds),
        "clone": partial(clones.clone, gigabytes=args.gigabytes),
        "dump": partial(copies.dump, megabytes=args.megabytes, rounds=args.rounds),
        "load": partial(loading.load, megabytes=args.megabytes),
        "tables": partial(copies.tables, count=args.tables),
        "restore": partial(recovery.restore, transactions=args.transactions),
        "memory": partial(recovery.memory, gigabytes=args.gigabytes),
        **{item.__name__: item for item in (ingest, requests, cluster, crowd, files)},
    }
    with temporary_pool("store") as outer:
        store = ObjectStore(outer.directory, volume_megabytes=4000)
        try:
            store.start()
            for name in args.what or known:
                with temporary_pool(name) as pool:
                    known[name](pool, store, log)
        finally:
            store.stop()


if __name__ == "__main__":
    main()
