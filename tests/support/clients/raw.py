"""Raw bytes from a source or node: whole files through mysqlbinlog or mariadb-binlog, and the packets of a dump."""

import os
import struct
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

import pymysql

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER
from kingbus_node.demo.servers.releases import ServerBinaries

COM_BINLOG_DUMP = 0x12
COM_BINLOG_DUMP_GTID = 0x1E
NON_BLOCK = 0x01
SEND_ANNOTATE_ROWS = 0x02
"""A flag of MariaDB's dump command."""

_FULL_PACKET = 0xFFFFFF
_LOOPBACK = "127.0.0.1"


class NotServedError(AssertionError):
    """The node has briefly lost quorum contact and ended the dump. The caller should retry."""


def fetch_files(
    binaries: ServerBinaries,
    port: int,
    directory: Path,
    names: Sequence[str],
    *,
    gtid: bool = False,
    host: str = _LOOPBACK,
) -> None:
    """Download the named binlogs into `directory` with the --raw option of the flavour's own tool.

    With `gtid`, MySQL's tool sends COM_BINLOG_DUMP_GTID with an empty set instead of COM_BINLOG_DUMP. Raises
    AssertionError on failure, or its subclass NotServedError if a retry may succeed.
    """
    directory.mkdir(parents=True)
    command = [*remote(binaries, port, gtid=gtid, host=host), "--raw", f"--result-file={directory}/", *names]
    done = subprocess.run(
        command, env=environment(), capture_output=True, text=True, errors="replace", timeout=300, check=False
    )
    output = f"{' '.join(names)} from port {port}: {done.stderr or done.stdout}"
    if done.returncode and "Server shutdown in progress" in output:
        raise NotServedError(output)
    assert done.returncode == 0, output


def remote(binaries: ServerBinaries, port: int, *, gtid: bool = False, host: str = _LOOPBACK) -> list[str]:
    """Return a mysqlbinlog or mariadb-binlog command that reads from a server, without the file names."""
    command = [
        str(binaries.binlog),
        "--no-defaults",
        f"--host={host}",
        f"--port={port}",
        f"--user={REPLICATION_USER}",
    ]
    if binaries.flavor is Flavor.MARIADB:
        return [*command, "--skip-ssl", "--read-from-remote-server"]
    kind = "BINLOG-DUMP-GTIDS" if gtid else "BINLOG-DUMP-NON-GTIDS"
    if binaries.release.is_mysql_5:
        return [*command, "--ssl-mode=DISABLED", f"--read-from-remote-master={kind}"]
    return [*command, "--ssl-mode=DISABLED", "--get-server-public-key", f"--read-from-remote-source={kind}"]


def environment() -> dict[str, str]:
    """Return the environment that gives such a command its password."""
    return {**os.environ, "MYSQL_PWD": REPLICATION_PASSWORD}


class Socket(Protocol):
    """The part of PyMySQL's socket that is used here."""

    def sendall(self, data: bytes) -> None: ...

    def recv_into(self, buffer: memoryview, size: int) -> int: ...


@dataclass(frozen=True, slots=True)
class Packet:
    """A logical packet: parts of 0xffffff bytes are joined with their continuations."""

    sequences: tuple[int, ...]
    payload: bytes


@dataclass(frozen=True, slots=True)
class Dump:
    """The complete response to a dump command."""

    events: tuple[Packet, ...]
    """Payloads without the leading zero byte."""
    end: Packet | None
    """The EOF or ERR packet; None if the connection closed without one."""


def gtid_command(gtids: bytes, flags: int = NON_BLOCK, file: str = "", position: int = 4, server_id: int = 0) -> bytes:
    """Build COM_BINLOG_DUMP_GTID; `gtids` is an encoded set."""
    name = file.encode()
    header = struct.pack("<BHII", COM_BINLOG_DUMP_GTID, flags, server_id, len(name))
    return header + name + struct.pack("<QI", position, len(gtids)) + gtids


def file_command(file: str, position: int = 4, flags: int = NON_BLOCK, server_id: int = 0) -> bytes:
    """Build COM_BINLOG_DUMP."""
    return struct.pack("<BIHI", COM_BINLOG_DUMP, position, flags, server_id) + file.encode()


@contextmanager
def dumping(
    port: int,
    command: bytes,
    statements: Sequence[str] = (),
    *,
    host: str = "127.0.0.1",
    user: str = REPLICATION_USER,
    password: str = REPLICATION_PASSWORD,
    behind_proxy: bool = False,
) -> Iterator[Socket]:
    """Log in, run statements, send a dump command, and yield the socket for `read_packet`."""
    connection = pymysql.connect(
        host=host,
        port=port,
        user=user,
        password=password,
        autocommit=True,
        read_timeout=300,
        write_timeout=300,
        ssl_disabled=True,
        defer_connect=True,
    )
    # Under PyMySQL's name, a node would take this client for python-mysql-replication, and give ROTATE events a time.
    connection._connect_attrs["_client_name"] = "libmariadb" if behind_proxy else "raw"
    connection.connect()
    with closing(connection):
        with connection.cursor() as cursor:
            for statement in statements:
                cursor.execute(statement)
        sock: Socket = connection._sock  # type: ignore[attr-defined]
        if behind_proxy:  # it registers, as a replica does
            sock.sendall(b"\x12\0\0\0\x15\x07" + bytes(16))
            assert read_packet(sock).payload[0] == 0
        sock.sendall(len(command).to_bytes(3, "little") + b"\0" + command)
        yield sock


def dump(
    port: int, command: bytes, statements: Sequence[str] = (), *, host: str = "127.0.0.1", user: str = REPLICATION_USER
) -> Dump:
    """Log in, run statements, send a dump command, and read until the server ends it."""
    with dumping(port, command, statements, host=host, user=user) as sock:
        events: list[Packet] = []
        while (packet := read_packet(sock)) is not None:
            if packet.payload[0] != 0:
                return Dump(tuple(events), packet)
            events.append(Packet(packet.sequences, packet.payload[1:]))
        return Dump(tuple(events), None)


def read_packet(sock: Socket) -> Packet | None:
    """Return the next logical packet, or None if the connection has closed."""
    sequences: list[int] = []
    parts: list[bytes] = []
    while True:
        header = _read_exactly(sock, 4)
        if header is None:
            return None
        size = int.from_bytes(header[:3], "little")
        part = _read_exactly(sock, size)
        if part is None:
            return None
        sequences.append(header[3])
        parts.append(part)
        if size < _FULL_PACKET:
            return Packet(tuple(sequences), b"".join(parts))


def _read_exactly(sock: Socket, size: int) -> bytes | None:
    buffer = memoryview(bytearray(size))
    done = 0
    while done < size:
        count = sock.recv_into(buffer[done:], size - done)
        if count == 0:
            return None
        done += count
    return bytes(buffer)
