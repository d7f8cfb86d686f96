"""Finds the user that owns the other end of a TCP connection within this machine."""

import ipaddress
import sys
from pathlib import Path

_LOCAL, _REMOTE, _UID, _INODE = 1, 2, 7, 9  # the columns of /proc/net/tcp


def owner_of(client: tuple[str, int], server: tuple[str, int]) -> int | None:
    """Return the user id of the socket at `client` that is connected to `server`, or None. Raises OSError."""
    for table in Path("/proc/net").glob("tcp*"):  # an IPv6 socket can connect to an IPv4 address
        for line in table.read_text().splitlines()[1:]:
            row = line.split()
            # A socket that its process has closed has no inode, and is listed as root's.
            if row[_INODE] != "0" and _is_at(row[_LOCAL], client) and _is_at(row[_REMOTE], server):
                return int(row[_UID])
    return None


def _is_at(column: str, address: tuple[str, int]) -> bool:
    """`column` has the address as 32-bit words in the machine's byte order, and the port, both in hexadecimal."""
    host, _, port = column.partition(":")
    if int(port, 16) != address[1]:
        return False
    words = (int(host[at : at + 8], 16).to_bytes(4, sys.byteorder) for at in range(0, len(host), 8))
    found, wanted = ipaddress.ip_address(b"".join(words)), ipaddress.ip_address(address[0])
    return wanted in (found, getattr(found, "ipv4_mapped", None))
