"""A log, and the supervisor with real serve processes that serve it."""

import os
from pathlib import Path

from support.binlogs.captured import events
from support.nodes.keys import install_keys
from unit.serve.binlogs import Importer
from unit.serve.clients import PASSWORD, USERS, Client

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.waiting import wait_until
from kingbus_node.serve.connections import ReplicaReport
from kingbus_node.serve.settings import ServeOptions
from kingbus_node.serve.supervisor import NoSource, Supervisor
from kingbus_node.store.log import Log

UUID = "11111111-2222-3333-4444-555555555555"
REPLICA = "aaaaaaaa-2222-3333-4444-555555555555"
TIMEOUT = 90.0


class Backend(NoSource):
    """A source with a fixed status, and a log that needs neither repairs nor an archive."""

    def source_status(self) -> dict[str, str | int | None]:
        return {"io_running": "Yes", "lag_seconds": None, "position": 7}


class Node:
    """A log with one captured file, and its supervisor."""

    def __init__(self, directory: Path) -> None:
        self.log = Log.open(directory / "log", segment_bytes=1 << 20)
        self._importer = Importer(
            self.log, Flavor.MYSQL, metadata={"source": {"version": "9.7.4-2", "server_id": 1}, "cluster_uuid": UUID}
        )
        self._events = events("mysql-9.7.4-000001")
        self._importer.events("binlog.000001", self._events[:-1])
        (directory / "users.yaml").write_text(USERS)
        install_keys(directory / "keys")
        self.options = ServeOptions(
            directory / "log", directory / "keys", directory / "users.yaml", "127.0.0.1", 0, workers=2, server_id=101
        )
        self.supervisor = Supervisor(self.options)
        self.backend = Backend()

    def start(self) -> Node:
        self.supervisor.start(self.backend, self.backend)
        wait_until(lambda: self.supervisor.workers_ready() == 2, TIMEOUT, "the workers", interval=0.01)
        return self

    def stop(self) -> None:
        self.supervisor.stop()
        self.log.close()

    def grow(self) -> None:
        """Commit the file's last event."""
        self._importer.append_events(self._events[-1:])
        self.supervisor.wake()

    def connect(self, user: str = "repl") -> Client:
        return Client(self.supervisor.address[1], user, PASSWORD, tls=False)

    def dump(self, *, uuid: str = REPLICA, server_id: int = 2) -> Client:
        """Connect a replica and read all committed events."""
        client = self.connect("copier")
        client.query("SET @source_binlog_checksum = 'CRC32'" + (f", @replica_uuid = '{uuid}'" if uuid else ""))
        client.command(0x15, server_id.to_bytes(4, "little") + b"\x06my-own\0\0\x39\x30" + bytes(8))
        client.receive()
        client.command(0x12, b"\x04\0\0\0\0\0" + server_id.to_bytes(4, "little") + b"binlog.000001")
        for _ in range(1 + len(self._events[:-1])):  # an artificial ROTATE comes first
            assert client.receive()[0] == 0
        return client

    def replicas(self) -> list[ReplicaReport]:
        return self.supervisor.connections.replicas()


def workers(parent: int | None = None) -> list[int]:
    """Return the PIDs of the serve processes that this process, or `parent`, has started."""
    found = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdecimal():
            try:
                stat = (entry / "stat").read_text().rpartition(")")[2].split()
                command = (entry / "cmdline").read_bytes()
            except OSError:
                continue  # it has just ended
            if int(stat[1]) == (parent or os.getpid()) and stat[0] != "Z" and b"kingbus_node.serve.worker" in command:
                found.append(int(entry.name))
    return sorted(found)


def rows(client: Client, statement: str) -> list[tuple[object, ...]]:
    with client.cursor() as cursor:
        cursor.execute(statement)
        return list(cursor.fetchall())


def wait_closed(client: Client) -> bool:
    """Discard data until the server closes the connection."""
    client.sock.settimeout(TIMEOUT)
    try:
        while client.sock.recv(65536):
            pass
    except ConnectionResetError:
        pass
    return True
