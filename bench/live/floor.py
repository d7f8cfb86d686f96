"""The least work that a semi-sync commit on a majority of three nodes can take in Python.

The leader checks each event's CRC, sends to the followers, appends, syncs, waits until one follower has synced, and
acknowledges. Each process has one thread. There are no elections, no index, no TLS and no recovery. The loops are
written inline, because a function call for each event would raise the floor.

usage:
  python -m bench.live.floor follower FILE PORT
  python -m bench.live.floor leader FILE SOURCE_PORT FOLLOWER_PORT...
"""

import os
import select
import socket
import struct
import sys
import zlib
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import pymysql

from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER

_HOST: Final = "127.0.0.1"
_SERVER_ID: Final = 777
_MEGABYTE: Final = 1 << 20
_PREALLOCATED_MEGABYTES: Final = 128

_PACKET_HEADER: Final = 4
# After the packet's header come the OK byte, semi-sync's magic byte, the request for an acknowledgement, and the event.
_ACK_REQUEST_OFFSET: Final = 6
_EVENT_OFFSET: Final = 7
_TYPE_AND_END_POSITION: Final = struct.Struct("<4xB8xI")
_ROTATE_NAME_OFFSET: Final = _EVENT_OFFSET + 27
_CHECKSUM: Final = 4
_ROTATE_EVENT: Final = 4
_FORMAT_DESCRIPTION_EVENT: Final = 15
_CRC_RESIDUE: Final = 0x2144DF1C
"""The CRC-32 of any data that ends with its own CRC-32."""

_COM_BINLOG_DUMP: Final = b"\x12"
_SEMI_SYNC_MAGIC: Final = b"\xef"
_UINT32: Final = struct.Struct("<I")
_UINT64: Final = struct.Struct("<Q")


def follow(path: str, port: int) -> None:
    """Append and sync whatever the leader sends, and answer with the number of bytes that are durable."""
    log = _preallocate(path)
    with socket.create_server((_HOST, port)) as listener:
        print("listening", flush=True)
        leader, _ = listener.accept()
    leader.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    durable = 0
    while data := leader.recv(_MEGABYTE):
        zlib.crc32(data)  # The cost of checking a frame.
        os.write(log, data)
        os.fdatasync(log)
        durable += len(data)
        leader.send(_UINT64.pack(durable))


def lead(path: str, source_port: int, follower_ports: Sequence[int]) -> None:
    """Read the source's binlog, and acknowledge each commit when this process and one follower have synced it."""
    log = _preallocate(path)
    followers = [socket.create_connection((_HOST, port)) for port in follower_ports]
    for follower in followers:
        follower.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    source, file_name = _request_dump(source_port)
    buffer, sent, replicated = b"", 0, 0
    while data := source.recv(_MEGABYTE):
        buffer += data
        start, entry_size, acknowledgement = 0, 0, b""
        while start + _PACKET_HEADER <= len(buffer):
            end = start + _PACKET_HEADER + int.from_bytes(buffer[start : start + 3], "little")
            if end > len(buffer):
                break
            kind, position = _TYPE_AND_END_POSITION.unpack_from(buffer, start + _EVENT_OFFSET)
            if kind == _ROTATE_EVENT:
                file_name = buffer[start + _ROTATE_NAME_OFFSET : end - _CHECKSUM]
            elif kind != _FORMAT_DESCRIPTION_EVENT and zlib.crc32(buffer[start + _EVENT_OFFSET : end]) != _CRC_RESIDUE:
                sys.exit(f"the event that ends at {file_name.decode()}:{position} has a wrong checksum")
            if buffer[start + _ACK_REQUEST_OFFSET]:
                entry_size, acknowledgement = end, _SEMI_SYNC_MAGIC + _UINT64.pack(position) + file_name
            start = end
        if not acknowledgement:
            continue
        entry, buffer = buffer[:entry_size], buffer[entry_size:]
        sent += entry_size
        for follower in followers:
            follower.sendall(entry)
        os.write(log, entry)
        os.fdatasync(log)
        while replicated < sent:
            for follower in select.select(followers, [], [])[0]:
                replicated = max(replicated, _UINT64.unpack(follower.recv(65536)[-8:])[0])
        source.sendall(_UINT32.pack(len(acknowledgement)) + acknowledgement)


def _preallocate(path: str) -> int:
    """Open a log whose blocks are already written, so that a sync has no metadata to write."""
    log = os.open(path, os.O_CREAT | os.O_WRONLY | os.O_TRUNC, 0o600)
    for _ in range(_PREALLOCATED_MEGABYTES):
        os.write(log, bytes(_MEGABYTE))
    os.fsync(log)
    os.lseek(log, 0, os.SEEK_SET)
    return log


def _request_dump(port: int) -> tuple[socket.socket, bytes]:
    """Start a semi-sync dump at the end of the source's binlog. Return its socket and the name of the binlog file."""
    connection = pymysql.connect(
        host=_HOST, port=port, user=REPLICATION_USER, password=REPLICATION_PASSWORD, ssl_disabled=True
    )
    with connection.cursor() as cursor:
        cursor.execute("SET @source_binlog_checksum = 'CRC32', @rpl_semi_sync_replica = 1")
        cursor.execute("SHOW BINARY LOGS")
        name, position, *_ = cursor.fetchall()[-1]
    # A duplicate, because PyMySQL closes its socket when the connection is collected.
    source: socket.socket = connection._sock.dup()  # type: ignore[attr-defined]  # noqa: SLF001  # it has no accessor
    source.settimeout(None)
    command = _COM_BINLOG_DUMP + struct.pack("<IHI", position, 0, _SERVER_ID) + name.encode()
    source.sendall(_UINT32.pack(len(command)) + command)
    return source, name.encode()


if __name__ == "__main__":
    role, file, first_port, *other_ports = sys.argv[1:]
    if role == "follower":
        with suppress(ConnectionResetError):  # The benchmark kills the leader first.
            follow(file, int(first_port))
    else:
        lead(file, int(first_port), [int(port) for port in other_ports])
