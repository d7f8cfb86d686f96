"""Simulates a host without IPv6, on which every name resolves to both an IPv4 and an IPv6 address."""

import errno
import socket

import pytest


class _Socket(socket.socket):
    def __init__(self, family: int = -1, kind: int = -1, protocol: int = -1, fileno: int | None = None) -> None:
        if family == socket.AF_INET6:
            raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")
        super().__init__(family, kind, protocol, fileno)


def without_ipv6(monkeypatch: pytest.MonkeyPatch, port: int) -> None:
    """Start the simulation. Every name resolves to `port` on this host."""
    found = [
        (socket.AF_INET6, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", ("::1", port, 0, 0)),
        (socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", ("127.0.0.1", port)),
    ]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_args, **_kwargs: found)
    monkeypatch.setattr(socket, "socket", _Socket)
