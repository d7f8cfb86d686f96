"""Looks up host names without waiting for a DNS server that has lost power.

Kubernetes sends each lookup to one of several DNS servers, and goes on using one that has lost power for most of a
minute. The C library repeats its query to the same one, and gives up after 10 s. A new lookup may get another one.
"""

import queue
import socket
import threading
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

from kingbus_node.util.addresses import is_ip_address

Addresses = Sequence[tuple[Any, ...]]

_DELAYS: Final = (0.1, 0.1, 0.2, 0.2, 0.4, 1.0, 1.0)  # seconds without a result after which another lookup starts


def look_up(host: str, port: int | None) -> Addresses:
    """Return the result of ``socket.getaddrinfo`` for TCP, from the first of several lookups that ends.

    Raises what that lookup has raised.
    """
    if is_ip_address(host):
        return socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    outcomes = queue.SimpleQueue[Addresses | Exception]()

    def ask() -> None:
        try:
            outcomes.put(socket.getaddrinfo(host, port, type=socket.SOCK_STREAM))
        except Exception as error:  # noqa: BLE001 - raised in the caller's thread
            outcomes.put(error)

    for delay in _DELAYS:
        try:
            threading.Thread(target=ask, name="name-lookup", daemon=True).start()
        except RuntimeError:  # the limit of threads
            ask()
        with suppress(queue.Empty):
            outcome = outcomes.get(timeout=delay)
            break
    else:
        outcome = outcomes.get()
    if isinstance(outcome, Exception):
        raise outcome
    return outcome
