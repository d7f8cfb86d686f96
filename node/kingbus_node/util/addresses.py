"""Parses TCP addresses, and names the default ports."""

import ipaddress
import os
import re
import socket
from dataclasses import dataclass
from typing import Final, Self

MYSQL_PORT: Final = 3306
RAFT_PORT: Final = 7401
ADMIN_PORT: Final = 8080

_ADDRESS: Final = re.compile(r"(?:\[(?P<ipv6>[0-9a-fA-F:.%a-z]+)\]|(?P<host>[^\s:\[\]/@]+))(?::(?P<port>\d{1,5}))?")
_HOST_NAME: Final = re.compile(r"(?:[\w-]+\.)*(?!\d+\.?$)[\w-]+\.?")  # the last label is not a number


@dataclass(frozen=True, slots=True)
class Address:
    """A TCP address. ``host`` is a name or an IP address without brackets. Port 0 lets a listener pick a free one."""

    host: str
    port: int

    @classmethod
    def parse(cls, text: str, default_port: int | None = None) -> Self:
        """Parse ``host:port`` or ``[ipv6]:port``. Raises ValueError.

        With `default_port` the port is optional. Pass it for user input, but not for stored or peer data.
        """
        match = _ADDRESS.fullmatch(text.strip())
        if match is not None and _is_valid_host(match["host"] or ""):
            host = match["ipv6"] or match["host"]
            if match["port"] is not None and int(match["port"]) <= 65535:
                return cls(host, int(match["port"]))
            # A port alone, or one that follows a dot instead of a colon, must not pass for a host.
            is_host = is_ip_address(host) or (match["host"] and _HOST_NAME.fullmatch(host))
            if match["port"] is None and default_port is not None and is_host:
                return cls(host, default_port)
        raise ValueError(f"{text!r} is not an address: expected host:port or [ipv6]:port")

    @property
    def is_loopback(self) -> bool:
        """Whether only this machine can reach it. A host name other than ``localhost`` counts as reachable."""
        try:
            return ipaddress.ip_address(self.host).is_loopback
        except ValueError:
            return self.host.lower() == "localhost"

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


@dataclass(frozen=True, slots=True)
class PinnedAddress(Address):
    """A database server's address that is dialled at ``ip``. Its certificate must still name ``host``."""

    ip: str


def with_port(text: str, default_port: int) -> str:
    """Return a user's address as ``host:port``. Invalid text is returned unchanged, for the caller to refuse."""
    try:
        return str(Address.parse(text, default_port))
    except ValueError:
        return text


def is_ip_address(text: str) -> bool:
    """Return whether the text is an IPv4 or IPv6 address, without brackets."""
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True


def _is_valid_host(host: str) -> bool:
    """Return whether ``socket.getaddrinfo`` accepts the name. It raises UnicodeError for an empty or overlong label."""
    try:
        host.encode("idna")
    except UnicodeError:
        return False
    return True


def listen(host: str, port: int, backlog: int) -> socket.socket:
    """Return a socket that listens at the first address of `host`. ``::`` takes IPv4 as well. Raises OSError."""
    family, _, _, _, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)[0]
    dual_stack = address[0] == "::" and socket.has_dualstack_ipv6()
    try:
        return socket.create_server(address, family=family, backlog=backlog, dualstack_ipv6=dual_stack)
    except OSError as error:  # its text repeats the address, as a Python tuple
        raise OSError(error.errno, os.strerror(error.errno or 0)) from error
