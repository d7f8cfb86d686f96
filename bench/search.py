"""``make bench-search``: ``kingbus binlogs search``, compared with ``mysqlbinlog -v | grep`` on the same binlogs.

A real MySQL writes one binlog file of a shop: about half of its bytes are small transactions, and half are large ones.
Copies of that file with new GTIDs are appended to a node's log, and the node archives them in a directory. In the first
gigabyte, each small transaction has its own entry, as when a node keeps up with its source: the slowest form to read.
Beyond that, they are batched as when it catches up, which is much faster to write.
"""

import argparse
import json
import os
import shlex
import struct
from collections.abc import Iterator, Sequence
from contextlib import closing
from itertools import accumulate, chain, groupby, pairwise
from typing import NamedTuple

import numpy as np
from bench.figures import figure
from support.binlogs.captured import split_file
from support.binlogs.packets import packetize
from support.commands import KINGBUS
from support.jobs.archives import wait_archived
from support.nodes.processes import NodeProcess
from support.nodes.usage import Usage, measure
from support.testbeds.chain import SOURCE, Chain
from support.testbeds.long_runs import progress_printer, temporary_pool
from support.workloads.workload import Workload
from unit.store.samples import write

from kingbus_node.archive.select_archive import open_archive
from kingbus_node.binlog.checksum import with_checksum
from kingbus_node.binlog.constants import FIRST_POSITION, EventType, Flavor
from kingbus_node.binlog.event import Gtid
from kingbus_node.binlog.gtid import GtidSet, format_uuid
from kingbus_node.binlog.scan import EVENT_AT
from kingbus_node.config.schema import ArchiveSettings
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.waiting import wait_until
from kingbus_node.store.entry import WHOLE, Entry, Flag, Kind, Meta, SourceFile
from kingbus_node.store.log import Log

_FRAGMENT = 128  # the events in one entry of a large transaction: about 1 MiB
_NUMBER = slice(36, 44)  # of a GTID event
_UNBATCHED = 10**9  # bytes
_BATCH = 1000  # the small transactions in one entry after that
_INTERVAL = struct.Struct("<QQ")  # of a GTID set
_QUERY = ("--table", "shop.orders", "--type", "delete")
_NOTE = "CONCAT(HEX(RANDOM_BYTES(16)), REPEAT(' as usual', 1 + RAND() * 12))"
_ORDER = f"FLOOR(RAND() * 1000), RAND() * 1000, 'new', NOW(3), IF(RAND() < 0.2, NULL, {_NOTE})"
_SHOP = (
    "CREATE DATABASE shop",
    "USE shop",
    "CREATE TABLE customers (id INT PRIMARY KEY, name VARCHAR(60), email VARCHAR(99), orders INT, seen DATETIME)",
    """CREATE TABLE orders (id BIGINT PRIMARY KEY AUTO_INCREMENT, customer INT, total DECIMAL(10,2),
        state ENUM('new', 'paid'), created DATETIME(3), note VARCHAR(300))""",
    "CREATE TABLE items (id BIGINT PRIMARY KEY AUTO_INCREMENT, orders_id BIGINT, sku CHAR(36), cents INT)",
    "CREATE TABLE visits (id BIGINT PRIMARY KEY AUTO_INCREMENT, customer INT, at TIMESTAMP, url TEXT)",
    """INSERT INTO customers WITH RECURSIVE n (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < 999)
        SELECT i, MD5(i), CONCAT(MD5(-i), '@example.com'), 0, NOW() FROM n""",
    f"""CREATE PROCEDURE small(n INT) BEGIN WHILE n > 0 DO
        START TRANSACTION;
        INSERT INTO orders VALUES (NULL, {_ORDER});
        SET @id = LAST_INSERT_ID();
        INSERT INTO items VALUES (NULL, @id, UUID(), RAND() * 1e4), (NULL, @id, UUID(), RAND() * 1e4);
        UPDATE customers SET orders = orders + 1, seen = NOW() WHERE id = n % 1000;
        COMMIT;
        INSERT INTO visits VALUES (NULL, n % 1000, NOW(), {_NOTE});
        IF n % 20 = 0 THEN DELETE FROM orders WHERE id = @id;
        ELSE UPDATE orders SET state = 'paid' WHERE id = @id; END IF;
        SET n = n - 1;
    END WHILE; END""",
)
_ROUND = (
    "USE shop",
    "CALL small(2000)",
    f"INSERT INTO orders SELECT NULL, {_ORDER} FROM customers, (SELECT 1 FROM customers LIMIT 8) AS times",
    "UPDATE orders SET state = 'paid' WHERE state = 'new'",
    "DELETE FROM orders LIMIT 5000",
)


def _write_sample(source: Server, rounds: int) -> list[list[bytes]]:
    """Write one binlog file, and return its events in groups: the header, each transaction, and the ROTATE."""
    source.sql(*_SHOP, "FLUSH BINARY LOGS")
    source.sql(*_ROUND * rounds, "FLUSH BINARY LOGS")
    events = list(split_file((source.data / source.binary_logs()[-2]).read_bytes()))
    starts = [number for number, event in enumerate(events) if event[4] in (EventType.GTID, EventType.ROTATE)]
    return [events[low:high] for low, high in pairwise([0, *starts, len(events)])]


class _Template(NamedTuple):
    """An entry of a binlog file, and the offset and bytes of each GTID event in its payload."""

    entry: Entry
    gtids: list[tuple[int, bytes]]


class _Copies:
    """Makes copies of a binlog file, each with the next GTIDs."""

    def __init__(self, groups: list[list[bytes]]) -> None:
        self._header, *transactions, _ = groups
        last = Gtid.parse(transactions[-1][0], True)
        self._uuid, self._number = format_uuid(last.uuid), last.number
        self.size = FIRST_POSITION + sum(len(event) for group in groups for event in group)
        self._written = self.size
        self._single = list(self._templates(transactions))
        batches: list[list[bytes]] = []
        for is_small, run in groupby(transactions, lambda events: len(events) < _FRAGMENT):
            alike = list(run)
            batches += (
                [[*chain(*alike[at : at + _BATCH])] for at in range(0, len(alike), _BATCH)] if is_small else alike
            )
        self._batched = list(self._templates(batches))

    def _templates(self, groups: list[list[bytes]]) -> Iterator[_Template]:
        position = FIRST_POSITION + sum(map(len, self._header))
        for events in groups:
            step = len(events) if sum(event[4] == EventType.GTID for event in events) > 1 else _FRAGMENT
            for at in range(0, len(events), step):
                part = events[at : at + step]
                flags = (Flag.FIRST if at == 0 else 0) | (Flag.LAST if at + step >= len(events) else 0)
                entry = _entry(part, flags, position)
                starts = zip((entry.packets + EVENT_AT).tolist(), part, strict=True)
                gtids = [(start, event) for start, event in starts if event[4] == EventType.GTID]
                entry.transaction_count = max(1, len(gtids)) if entry.flags & Flag.LAST else 0
                position = entry.end_pos
                yield _Template(entry, gtids)

    def entries(self, file_id: int, name: str) -> Iterator[Entry]:
        """Yield the entries of the next copy. Each is valid until the next copy is made."""
        description, previous = self._header
        previous = with_checksum(previous[:19] + GtidSet.parse(f"{self._uuid}:1-{self._number}").encode())
        first = _entry([description, previous], WHOLE | Flag.FILE_START, FIRST_POSITION)
        first.file_id, first.meta = file_id, Meta(file=SourceFile(name, name))
        yield first
        source = GtidSet.parse(f"{self._uuid}:1").encode()[: -_INTERVAL.size]
        for entry, gtids in self._single if self._written < _UNBATCHED else self._batched:
            for at, event in gtids:
                self._number += 1
                renumbered = event[: _NUMBER.start] + self._number.to_bytes(8, "little") + event[_NUMBER.stop : -4]
                memoryview(entry.payload)[at : at + len(event)] = with_checksum(renumbered)
            entry.file_id, end = file_id, self._number + 1
            if entry.transaction_count:
                entry.meta = Meta(source + _INTERVAL.pack(end - entry.transaction_count, end))
            yield entry
        self._written += self.size


def _entry(events: Sequence[bytes], flags: int, position: int) -> Entry:
    packets = [packetize(event) for event in events]
    return Entry(
        Kind.DATA,
        flags,
        timestamp=int.from_bytes(events[-1][:4], "little"),
        start_pos=position,
        end_pos=position + sum(map(len, events)),
        packets=np.array([*accumulate(map(len, packets[:-1]), initial=0)], np.uint32),
        payload=bytearray().join(packets),
        event_count=len(events),
    )


def _fill(node: NodeProcess, archive: ArchiveSettings, copies: _Copies, count: int) -> None:
    """Append `count` copies to a node's log, and wait until it has archived them."""
    node.command("POST", "/v1/source/stop")
    node.stop()
    with closing(Log.open(node.data / "log")) as log:
        for file_id in range(log.state.file_id + 1, log.state.file_id + 1 + count):
            write(log, *copies.entries(file_id, f"binlog.{file_id:06}"), term=log.state.term)
        last = log.last_index
    node.start()
    wait_until(lambda: open_archive(archive).lookup(last), 120 + 3 * count, "the copies to be archived", interval=2)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=1000, help="of binlogs; needs 2.5 times that on disk")
    parser.add_argument("--memory-only", action="store_true", help="skip mysqlbinlog, which takes most of the time")
    args, log = parser.parse_args(), progress_printer()
    with temporary_pool("search") as pool:
        source, output, bucket = pool.server(SOURCE[Flavor.MYSQL]), pool.directory / "output", pool.directory / "bucket"
        bucket.mkdir()
        copies = _Copies(_write_sample(source, rounds=3))
        node = pool.node(source, {"archive": {"url": f"file://{bucket}", "interval": "1s"}})
        Chain(pool, Workload(source), node).wait_node()
        wait_archived(node)
        source.kill()
        count = max(1, round(args.megabytes * 1e6 / copies.size))
        _fill(node, ArchiveSettings(url=f"file://{bucket}"), copies, count - 1)
        log(f"{count * copies.size / 1e6:.0f} MB of binlogs in {count} files")
        cluster = ("--admin", f"http://127.0.0.1:{node.admin_port}")
        inputs = {"a node": cluster, "the archive": ("--config", str(node.directory / "kingbus.yaml"))}

        def report(name: str, result: Usage) -> None:
            rate = count * copies.size / 1e6 / result.seconds
            log(f"{name}: {result.seconds:.1f} s, {rate:.0f} MB/s, {result.cpu_seconds:.1f} s of its own CPU time")

        reference, rows = None, set()
        if not args.memory_only:
            files = pool.directory / "files"
            measure([*KINGBUS, "binlogs", "export", "--all", "--to", str(files), *cluster], output)
            decode = [str(source.binaries.binlog), "--no-defaults", "-v", "--base64-output=decode-rows"]
            decode += sorted(map(str, files.iterdir()))
            pipe = f"{shlex.join(decode)} | grep -ac '^### DELETE FROM .shop...orders.'"
            os.sync()
            report("mysqlbinlog -v | grep", reference := measure(["sh", "-c", pipe], output))
            rows.add(int(output.read_text()))
        for name, options in inputs.items():
            os.sync()
            result = measure([*KINGBUS, "binlogs", "search", *_QUERY, "-o", "json", *options], output)
            report(f"search of {name}", result)
            rows.add(sum(change["rows"] for change in json.loads(output.read_text())))
            assert len(rows) == 1, f"the numbers of deleted rows differ: {rows}"
            if reference is not None:
                ratio = reference.seconds / result.seconds
                figure(f"search of {name}, speed", f"{result.seconds:.1f} s", ratio, 5, "x mysqlbinlog", at_least=True)
            figure(f"search of {name}, peak memory", f"{min(rows)} rows", result.megabytes, 300, "MB", at_least=False)


if __name__ == "__main__":
    main()
