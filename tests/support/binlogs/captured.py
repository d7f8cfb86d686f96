"""Small binlog files that real servers wrote, and their events as a replica receives them.

All files have CRC32 checksums, except those numbered 3. They contain:

mysql-9.7.4-000001      DDL, InnoDB, MyISAM, savepoints, XA (committed, rolled back, one phase), CREATE TABLE ... AS
                        SELECT, statements (INTVAR, USER_VAR), compressed and empty transactions, tagged GTIDs
mysql-9.7.4-000009      anonymous GTIDs, partial JSON updates
mysql-9.7.4-000013      a tagged GTID, LOAD DATA as a statement; ends with STOP
mariadb-10.11.19-000001 the same kinds of things, several domains and servers, compressed events, two-phase ALTER
mariadb-10.11.19-000005 a BINLOG_CHECKPOINT between transactions, a procedure
"""

from collections.abc import Iterator
from pathlib import Path

from kingbus_node.binlog.constants import GTID_EVENTS, Flavor
from support.binlogs.packets import packetize

_DATA = Path(__file__).parent / "data"

MYSQL = ("mysql-9.7.4-000001", "mysql-9.7.4-000003", "mysql-9.7.4-000009", "mysql-9.7.4-000013")
MARIADB = ("mariadb-10.11.19-000001", "mariadb-10.11.19-000003", "mariadb-10.11.19-000005")
FILES = tuple((Flavor.MYSQL, name) for name in MYSQL) + tuple((Flavor.MARIADB, name) for name in MARIADB)


def events(name: str) -> list[bytes]:
    """Return the events of a captured file, in order."""
    return list(split_file((_DATA / name).read_bytes()))


def split_file(data: bytes) -> Iterator[bytes]:
    """Yield the events in the content of a binlog file."""
    assert data[:4] == b"\xfebin", data[:4]
    at = 4
    while at < len(data):
        size = int.from_bytes(data[at + 9 : at + 13], "little")
        yield data[at : at + size]
        at += size


def packets(name: str) -> bytearray:
    """Return the events of a captured file as packets."""
    return bytearray(b"".join(packetize(event) for event in events(name)))


def transactions_in(file):
    """Split a binlog file at its GTID events. Returns each transaction's start position and events."""
    found, position = [], 4
    for event in split_file(file.read_bytes()):
        if event[4] in GTID_EVENTS:
            found.append((position, []))
        if found:
            found[-1][1].append(event)
        position += len(event)
    return found
