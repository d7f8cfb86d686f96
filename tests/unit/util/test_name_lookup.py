"""A lookup that gets no answer does not hold up its caller."""

import itertools
import socket
import threading

import pytest

from kingbus_node.util.name_lookup import look_up


def test_later_lookup_answers_while_the_first_two_hang(monkeypatch):
    released = threading.Event()
    numbers = itertools.count(1)

    def getaddrinfo(*_, **__):
        if next(numbers) <= 2:
            released.wait()
            raise socket.gaierror(socket.EAI_AGAIN, "no answer")
        return [("address",)]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    try:
        assert look_up("db", 3306) == [("address",)]
    finally:
        released.set()


def test_unknown_name_raises_the_lookups_error(monkeypatch):
    def getaddrinfo(*_, **__):
        raise socket.gaierror(socket.EAI_NONAME, "unknown")

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    with pytest.raises(socket.gaierror) as caught:
        look_up("db", 3306)
    assert caught.value.errno == socket.EAI_NONAME
