"""Aurora logs events of its own, of types 100 and 101, and marks them as ignorable. Here a stock binlog gets some."""

import json

from clients.recipes import set_user
from support.commands import kingbus, run
from support.jobs.archives import wait_gtids_archived
from support.jobs.restoring_into import ArchivedSource

from kingbus_node.binlog.build import make_event
from kingbus_node.binlog.constants import CHECKSUM_LENGTH, FIRST_POSITION, HEADER_LENGTH, EventFlag, EventType
from kingbus_node.binlog.event import EVENT_HEADER
from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD
from kingbus_node.demo.servers.replication import Upstream, replicate, wait_caught_up

_LENGTHS_AT = 57  # in a FORMAT_DESCRIPTION's body: a byte for each event type, and then the checksum algorithm


def add_private_events(file):
    """Rewrite a closed binlog: type 101 replaces the statements' texts, and type 100 follows each commit."""
    data = file.read_bytes()
    rewritten, at = bytearray(data[:FIRST_POSITION]), FIRST_POSITION

    def append(code, body, **header):
        end = len(rewritten) + HEADER_LENGTH + len(body) + CHECKSUM_LENGTH
        rewritten.extend(make_event(code, body, checksum=True, log_pos=end, **header))

    while at < len(data):
        timestamp, code, server_id, size, _, flags = EVENT_HEADER.unpack_from(data, at)
        body, header = data[at + HEADER_LENGTH : at + size - CHECKSUM_LENGTH], {"timestamp": timestamp}
        if code == EventType.FORMAT_DESCRIPTION:  # MySQL rejects any type that this event does not list
            body = body[:-1].ljust(_LENGTHS_AT + 101, b"\0") + body[-1:]
        append(101 if code == EventType.ROWS_QUERY else code, body, server_id=server_id, flags=flags, **header)
        if code == EventType.XID:
            append(100, bytes(300), server_id=server_id, flags=EventFlag.IGNORABLE, **header)
        at += size
    file.write_bytes(rewritten)


def test_private_events_are_carried_and_stop_no_search_restore_or_filter(pool, tmp_path):
    archived = ArchivedSource(pool, "mysql-8.4", {"binlog-rows-query-log-events": "ON"})
    source, node = archived.source, archived.node
    source.sql("CREATE DATABASE shop", "CREATE TABLE shop.a (id INT PRIMARY KEY)", "CREATE TABLE shop.b LIKE shop.a")
    archived.back_up()
    archived.archive()
    node.stop()
    source.sql("FLUSH BINARY LOGS", "INSERT INTO shop.a VALUES (1)", "INSERT INTO shop.b VALUES (2)")
    source.sql("BEGIN", "INSERT INTO shop.b VALUES (3)", "INSERT INTO shop.a VALUES (4)", "COMMIT", "FLUSH BINARY LOGS")
    name = source.binary_logs()[-2]
    add_private_events(source.data / name)
    source.sql("INSERT INTO shop.a VALUES (5)")
    node.start()
    wait_gtids_archived(source, node)

    download = ["--read-from-remote-server", "--host=127.0.0.1", f"--port={node.port}", "--user=repl", "--raw", name]
    run(source.binaries.binlog, "--no-defaults", f"-p{REPLICATION_PASSWORD}", *download, cwd=tmp_path)
    assert (tmp_path / name).read_bytes() == (source.data / name).read_bytes()

    found = kingbus(node, "binlogs", "search", "--table", "shop.a", "--type", "insert", "-o", "json")
    assert len(json.loads(found.stdout)) == 3

    filtered, restored = (pool.server("mysql-8.4") for _ in range(2))
    archived.cli(restored)
    assert differences(source, restored) == []

    set_user(node, {"user": "only_a", "password_file": "password", "tables": {"include": ["shop.a"]}})
    replicate(filtered, Upstream(node.port, "only_a"))
    wait_caught_up(source, filtered)
    assert filtered.sql("SELECT id FROM shop.a") == [(1,), (4,), (5,)]
    assert filtered.sql("SHOW TABLES FROM shop") == [("a",)]
